//! Loads the initial database of a new cluster.
//!
//! Several initial members may try to load it at the same time. The load only succeeds on an empty
//! database, so at most one of them wins.

use crate::error::ServerError;
use crate::local_file::LocalFile;
use crate::options::{Seed, ServerOptions};
use crate::succession::{self, RestoredBackup};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Destination, Goal, Plan, Restored, restore_goal};
use sqlrep_core::Retry;
use sqlrep_node::Node;
use sqlrep_service::{ByteStream, LoadOptions};
use std::error::Error;
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use tempfile::NamedTempFile;

const CHUNK_BYTES: usize = 1 << 20;

/// Delay between load attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Timeout for each wait for the node to become ready. The wait is repeated indefinitely.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads a file in chunks on the blocking thread pool. Holds `None` after the end of the file.
struct FileChunks(Option<LocalFile>);

#[async_trait]
impl ByteStream for FileChunks {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        let Some(local) = self.0.take() else {
            return Ok(None);
        };
        let read = tokio::task::spawn_blocking(move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = local.file().read(&mut chunk);
            read.map(|bytes| {
                chunk.truncate(bytes);
                (local, chunk)
            })
        });
        let (local, chunk) = read
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        if chunk.is_empty() {
            return Ok(None);
        }
        self.0 = Some(local);
        Ok(Some(chunk.into()))
    }
}

/// A seed that is available as a local file. A downloaded file is deleted when this is dropped.
enum Fetched<'a> {
    File(&'a Path),
    Backup(Restored, RestoredBackup),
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

    /// Allows the cluster that loaded this file to write its own backups to the location that the
    /// file came from.
    async fn inherit_destination(&self, node: &Node, options: &ServerOptions) {
        let source = match self {
            Self::File(_) => return,
            Self::Backup(_, source) => Some(source),
            Self::Upload(_) => None,
        };
        succession::record(node.status().cluster, options, source).await;
    }
}

fn seed_error(seed: &Seed, source: impl Into<Box<dyn Error + Send + Sync>>) -> ServerError {
    let seed = match seed {
        Seed::File(file) => format!("--init-from {}", file.display()),
        Seed::Backup { .. } => "--restore-from".to_owned(),
        Seed::AutoRestore(_) => "--auto-restore".to_owned(),
    };
    let source = source.into();
    ServerError::Seed { seed, source }
}

/// Makes the seed available as a local file. A continuous backup is restored into `directory`.
/// Returns `None` if the cluster should start with an empty database.
async fn fetch<'a>(
    seed: &'a Seed,
    node: &Node,
    directory: &Path,
) -> Result<Option<Fetched<'a>>, ServerError> {
    match seed {
        Seed::File(file) => Ok(Some(Fetched::File(file))),
        Seed::Backup {
            source,
            may_be_empty,
        } => restore_newest(source, *may_be_empty, directory)
            .await
            .map_err(|error| seed_error(seed, error)),
        Seed::AutoRestore(restore) => {
            let file = restore.fetch(node).await;
            let file = file.map_err(|error| seed_error(seed, error))?;
            Ok(file.map(Fetched::Upload))
        }
    }
}

async fn restore_newest(
    source: &Destination,
    may_be_empty: bool,
    directory: &Path,
) -> Result<Option<Fetched<'static>>, BackupError> {
    let store = source.open()?;
    let plan = match Plan::find(&store, Goal::Newest).await {
        Err(BackupError::Empty { place }) if may_be_empty => {
            tracing::warn!(%place, "there is no backup yet; starting with an empty database");
            return Ok(None);
        }
        plan => plan?,
    };
    let backup = RestoredBackup::read(store.clone()).await?;
    let to = directory.join("restored.db");
    let restored = restore_goal(store, plan, Goal::Newest, to).await?;
    Ok(Some(Fetched::Backup(restored, backup)))
}

/// Loads the seed if the cluster is empty, and returns once the cluster has a database. Returns
/// immediately if there is no seed.
pub(crate) async fn load(node: &Node, options: &ServerOptions) -> Result<(), ServerError> {
    let Some(seed) = &options.seed else {
        return Ok(());
    };
    let mut fetched: Option<Fetched<'_>> = None;
    let mut may_have_loaded = false;
    loop {
        node.entered().await?;
        if node.ready(READY_TIMEOUT).await.is_err() {
            continue;
        }
        if node.status().sqlite.pages > 0 {
            if let Some(file) = fetched.as_ref().filter(|_| may_have_loaded) {
                file.inherit_destination(node, options).await;
            }
            return Ok(());
        }
        if fetched.is_none() {
            fetched = fetch(seed, node, &options.node.directory).await?;
        }
        let Some(file) = &fetched else {
            return Ok(());
        };
        let path = file.path().to_owned();
        // A container's own temporary directory may be small or read-only.
        let scratch = options.node.directory.join("tmp");
        let opened = tokio::task::spawn_blocking(move || LocalFile::open_in(&path, &scratch));
        let opened = opened.await.map_err(|error| seed_error(seed, error))?;
        let opened = opened.map_err(|error| seed_error(seed, error))?;
        let if_empty = LoadOptions {
            only_if_empty: true,
            ..LoadOptions::default()
        };
        let chunks = Box::new(FileChunks(Some(opened)));
        match node.admin().load(chunks, if_empty).await {
            Ok(loaded) => {
                let path = file.path().display();
                tracing::info!(file = %path, index = %loaded.index, "loaded the initial database");
                file.inherit_destination(node, options).await;
                return Ok(());
            }
            Err(error) if error.retry() == Retry::Useless => return Err(seed_error(seed, error)),
            // Another node may have loaded its seed first. The next iteration finds out.
            Err(error) => {
                may_have_loaded |= error.retry() == Retry::Ambiguous;
                tracing::info!(%error, "failed to load the initial database; retrying");
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
