//! `--init-from`, `--restore-from` and `--auto-restore`: what a new cluster begins with. Clients are served once it is there.
//!
//! Every founding node may have the flag, and each start too: the database is fetched and loaded only where nothing was ever written.

use super::automatic::AutoRestore;
use super::continuous::{self, Origin};
use super::inherit::{self, Source};
use super::run::RunError;
use super::settings::NodeSettings;
use crate::files;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::Restored;
use sqlrep_core::Retry;
use sqlrep_node::{Node, NodeError};
use sqlrep_service::{LoadOptions, Pieces};
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use tempfile::NamedTempFile;

const PIECE_BYTES: usize = 1 << 20;

const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// How long one look at the cluster may take.
const READY_MAX: Duration = Duration::from_secs(60);

/// Read piece by piece; none at its end.
struct Sent(Option<files::Local>);

#[async_trait]
impl Pieces for Sent {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        let Some(mut local) = self.0.take() else {
            return Ok(None);
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut piece = vec![0; PIECE_BYTES];
            let read = local.file.read(&mut piece);
            read.map(|read| {
                piece.truncate(read);
                (local, piece)
            })
        });
        let (local, piece) = read
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        if piece.is_empty() {
            return Ok(None);
        }
        self.0 = Some(local);
        Ok(Some(piece.into()))
    }
}

/// Where the first database is.
enum First<'a> {
    File(&'a Path),
    /// From there into this folder.
    Backup(&'a Origin, &'a Path),
    Upload(&'a AutoRestore),
}

/// Its file; one that was fetched goes with this.
enum Fetched<'a> {
    File(&'a Path),
    Backup(Restored, Source),
    Upload(NamedTempFile),
}

impl Fetched<'_> {
    fn path(&self) -> &Path {
        match self {
            Self::File(path) => path,
            Self::Backup(restored, _) => restored.path(),
            Self::Upload(file) => file.path(),
        }
    }

    /// Entitles the cluster, which has loaded this file, to continue at the file's origin.
    async fn inherit_destination(&self, node: &Node, settings: &NodeSettings) {
        let source = match self {
            Self::File(_) => return,
            Self::Backup(_, source) => Some(source),
            Self::Upload(_) => None,
        };
        inherit::record(node.status().cluster, settings, source).await;
    }
}

impl<'a> First<'a> {
    fn of(settings: &'a NodeSettings) -> Option<Self> {
        let file = settings.init_from.as_deref().map(Self::File);
        let upload = || settings.auto_restore.as_ref().map(Self::Upload);
        let into = |origin| Self::Backup(origin, &settings.directory);
        let backup = || settings.restore_from.as_ref().map(into);
        file.or_else(upload).or_else(backup)
    }

    fn refused(&self, what: impl std::fmt::Display) -> RunError {
        let what = match self {
            Self::File(file) => format!("--init-from {}: {what}", file.display()),
            Self::Backup(..) => format!("--restore-from: {what}"),
            Self::Upload(_) => format!("--auto-restore: {what}"),
        };
        RunError::Node(NodeError::Refused { what })
    }

    /// None: the cluster begins empty.
    async fn fetched(&self) -> Result<Option<Fetched<'a>>, RunError> {
        match self {
            Self::File(file) => Ok(Some(Fetched::File(file))),
            Self::Backup(origin, folder) => {
                let restored = continuous::restored(origin, folder).await;
                let restored = restored.map_err(|error| self.refused(error))?;
                Ok(restored.map(|(file, source)| Fetched::Backup(file, source)))
            }
            Self::Upload(from) => {
                let file = from.fetch().await.map_err(|what| self.refused(what))?;
                Ok(file.map(Fetched::Upload))
            }
        }
    }
}

/// Waits until the cluster has a database, from where the settings say if need be.
pub(super) async fn load(node: &Node, settings: &NodeSettings) -> Result<(), RunError> {
    let Some(first) = First::of(settings) else {
        return Ok(());
    };
    let mut fetched: Option<Fetched<'_>> = None;
    let mut may_have_loaded = false;
    loop {
        node.entered().await?;
        if node.ready(READY_MAX).await.is_err() {
            continue;
        }
        if node.status().sqlite.pages > 0 {
            if let Some(file) = fetched.as_ref().filter(|_| may_have_loaded) {
                file.inherit_destination(node, settings).await;
            }
            return Ok(());
        }
        if fetched.is_none() {
            fetched = first.fetched().await?;
        }
        let Some(file) = &fetched else {
            return Ok(());
        };
        let path = file.path().to_owned();
        let opened = tokio::task::spawn_blocking(move || files::opened(&path));
        let opened = opened.await.map_err(|error| first.refused(error))?;
        let opened = opened.map_err(|error| first.refused(error))?;
        let options = LoadOptions {
            only_if_empty: true,
            ..LoadOptions::default()
        };
        match node
            .admin()
            .load(Box::new(Sent(Some(opened))), options)
            .await
        {
            Ok(loaded) => {
                tracing::info!(file = %file.path().display(), index = %loaded.index, "the cluster begins with this database");
                file.inherit_destination(node, settings).await;
                return Ok(());
            }
            Err(error) if error.retry() == Retry::Useless => return Err(first.refused(error)),
            // Another node may have been faster.
            Err(error) => {
                may_have_loaded |= error.retry() == Retry::Ambiguous;
                tracing::info!(%error, "the first database isn't loaded yet");
            }
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
