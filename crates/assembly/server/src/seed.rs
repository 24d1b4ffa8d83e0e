//! The sources of a new cluster's initial database. `sqlrep_node::initial_data` decides which node
//! loads its source, and when.
//!
//! Invariant: a download is stored in `tmp/` in the data directory, which every start empties.

use crate::error::ServerError;
use crate::local_file::LocalFile;
use crate::options::{LEAVE_TIMEOUT, Seed, ServerOptions};
use crate::seed_backup::restore_default;
use crate::seed_configuration;
use crate::succession::{self, RestoredBackup};
use async_trait::async_trait;
use sqlrep_backup::configuration::Configuration;
use sqlrep_backup::databases::Manifest;
use sqlrep_backup::{
    BackupError, BackupKey, ExistingOnly, Goal, Owner, Plan, Provenance, Restored, Store,
    create_temp_file, decrypt_if_encrypted, is_encrypted,
};
use sqlrep_core::ClusterId;
use sqlrep_mount_files::{MoveIn, admit_seed, marked_cluster};
use sqlrep_node::Node;
use sqlrep_node::initial_data::{InitialDataError, Source, SourceError};
use sqlrep_service::ByteStream;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;

/// The name from which the temporary file of a restore is derived.
const RESTORED: &str = "restored.db";

/// Interval between log messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A seed that is available as a local file. A downloaded file is deleted when this is dropped.
enum Fetched<'a> {
    File(&'a Path),
    /// An encrypted file, and its contents.
    Decrypted(&'a Path, NamedTempFile),
    Backup(Restored, Box<RestoredBackup>),
    Upload(NamedTempFile),
}

impl Fetched<'_> {
    fn path(&self) -> &Path {
        match self {
            Self::File(path) => path,
            Self::Backup(restored, _) => restored.path(),
            Self::Decrypted(_, file) | Self::Upload(file) => file.path(),
        }
    }

    /// Allows the cluster that loaded this file to write its own backups to the location that the
    /// file came from.
    async fn inherit_destination(&self, node: &Node, options: &ServerOptions) {
        let cluster = node.status().cluster;
        match self {
            Self::File(_) | Self::Decrypted(..) => {}
            Self::Backup(_, source) => succession::record(cluster, options, Some(source)).await,
            Self::Upload(_) => succession::record(cluster, options, None).await,
        }
        if let Some(uploads) = &options.auto_backup
            && let Err(error) = Box::pin(uploads.compare_initial_data(node, self.path())).await
        {
            tracing::warn!(%error, "failed to compare the initial data with the --auto-backup upload");
        }
    }
}

fn seed_error(seed: &Seed, source: impl Into<SourceError>) -> ServerError {
    let seed = match seed {
        Seed::File(file) => format!("--init-from {}", file.display()),
        Seed::Backup { .. } => "--restore-from".to_owned(),
        Seed::AutoRestore(_) => "--auto-restore".to_owned(),
    };
    let source = source.into();
    ServerError::Seed { seed, source }
}

/// Makes the seed available as a local file. A backup is downloaded into `directory`. Returns
/// `None` if the cluster should start with an empty database.
async fn fetch<'a>(
    seed: &'a Seed,
    node: &Node,
    directory: &Path,
    options: &ServerOptions,
) -> Result<Option<Fetched<'a>>, SourceError> {
    Ok(match seed {
        Seed::File(file) => {
            let (path, directory) = (file.clone(), directory.to_owned());
            let key = options.seed_key.clone();
            let plain = tokio::task::spawn_blocking(move || decrypt(&path, &directory, key));
            let plain = plain.await??;
            Some(plain.map_or(Fetched::File(file), |plain| Fetched::Decrypted(file, plain)))
        }
        Seed::Backup {
            source,
            may_be_empty,
        } => {
            let (store, to) = (source.open()?, directory.join(RESTORED));
            let restored = restore_default(store, to, *may_be_empty, options.restores_incomplete);
            (Box::pin(restored).await?)
                .map(|(file, backup)| Fetched::Backup(file, Box::new(backup)))
        }
        Seed::AutoRestore(restore) => restore.fetch(node, directory).await?.map(Fetched::Upload),
    })
}

/// Decrypts a file into `directory`. Returns `None` if the file isn't encrypted.
fn decrypt(
    path: &Path,
    directory: &Path,
    key: Option<BackupKey>,
) -> Result<Option<NamedTempFile>, SourceError> {
    // A pipe can't be read again.
    if !path.is_file() {
        return Ok(None);
    }
    let mut file = BufReader::new(File::open(path)?);
    if !is_encrypted(file.fill_buf()?) {
        return Ok(None);
    }
    let mut contents = decrypt_if_encrypted(path, file, key.as_ref())?;
    let mut plain = create_temp_file(directory, RESTORED)?;
    io::copy(&mut contents, &mut plain)?;
    Ok(Some(plain))
}

/// Returns the cluster that wrote the backup, if the seed is a cluster's backup.
async fn find_owner(seed: &Seed) -> Result<Option<ClusterId>, SourceError> {
    Ok(match seed {
        Seed::File(_) => None,
        Seed::Backup { source, .. } => match Provenance::read(&source.open()?).await?.owner {
            Some(Owner::Cluster(cluster)) => Some(ClusterId(cluster)),
            _ => None,
        },
        Seed::AutoRestore(restore) => {
            let marker = tokio::time::timeout(restore.timeout, restore.source.marker());
            marker.await??.map(|marker| ClusterId(marker.cluster))
        }
    })
}

struct SeedSource<'a> {
    seed: &'a Seed,
    node: &'a Node,
    options: &'a ServerOptions,
    fetched: Option<Fetched<'a>>,
    configuration: Option<Configuration>,
    origin: Option<ClusterId>,
    moving: &'a mut MoveIn,
}

impl SeedSource<'_> {
    /// Returns the cluster whose backup `fetched` is. A successor uploads nothing until it changes,
    /// so the backup of a marker's cluster can still have the previous owner.
    async fn find_origin(&self, fetched: &Fetched<'_>) -> Result<Option<ClusterId>, SourceError> {
        if let Fetched::File(file) | Fetched::Decrypted(file, _) = fetched {
            return Ok(sqlrep_user_file::origin::of(file).map(ClusterId));
        }
        let owner = find_owner(self.seed).await?;
        for mount in &self.options.mounts {
            let Some(named) = marked_cluster(mount)?.filter(|named| Some(*named) != owner) else {
                continue;
            };
            let is_successor = match (fetched, self.seed) {
                (Fetched::Backup(_, backup), _) => backup.has_successor(named).await?,
                (_, Seed::AutoRestore(restore)) => {
                    tokio::time::timeout(restore.timeout, restore.has_successor(named)).await??
                }
                _ => false,
            };
            if is_successor {
                return Ok(Some(named));
            }
        }
        Ok(owner)
    }
}

#[async_trait(?Send)]
impl Source for SeedSource<'_> {
    fn is_optional(&self) -> bool {
        match self.seed {
            Seed::File(_) => false,
            Seed::Backup { may_be_empty, .. } => *may_be_empty,
            Seed::AutoRestore(restore) => restore.continue_on_failure,
        }
    }

    async fn open(&mut self) -> Result<Option<Box<dyn ByteStream>>, SourceError> {
        let scratch = scratch_directory(self.options);
        if self.fetched.is_none() {
            self.fetched = tokio::select! {
                fetched = fetch(self.seed, self.node, &scratch, self.options) => fetched?,
                never = log_download(&scratch) => match never {},
            };
            self.configuration = Box::pin(seed_configuration::read(self.options)).await?;
        }
        let Some(fetched) = &self.fetched else {
            return Ok(None);
        };
        if self.origin.is_none() {
            // The credentials may allow reading the backup, but not the marker next to it.
            self.origin = self.find_origin(fetched).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to determine which cluster wrote the backup");
                None
            });
        }
        admit_seed(self.node, &self.options.for_mounts(), self.origin)?;
        let path = fetched.path().to_owned();
        let opened = tokio::task::spawn_blocking(move || LocalFile::open_in(&path, &scratch));
        Ok(Some(opened.await??.into_stream()))
    }

    fn named_databases(&self) -> Option<(&dyn Store, &Manifest)> {
        match self.fetched.as_ref()? {
            Fetched::Backup(_, backup) => backup.named_databases(),
            _ => None,
        }
    }

    fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    fn accepts_loss(&self) -> bool {
        self.options.restores_incomplete
    }

    fn origin(&self) -> Option<ClusterId> {
        self.origin
    }

    async fn on_loaded(&mut self) {
        self.moving.commit();
        if let Some(fetched) = self.fetched.take() {
            tracing::info!(file = %fetched.path().display(), "loaded the initial database");
            fetched.inherit_destination(self.node, self.options).await;
        }
    }

    async fn is_redundant(&self, cluster: ClusterId) -> Result<bool, SourceError> {
        let is_missing = match self.seed {
            Seed::Backup {
                source,
                may_be_empty: true,
            } => {
                let plan = Plan::find(&source.open()?, Goal::Newest).await;
                matches!(plan, Err(BackupError::Empty { .. }))
            }
            Seed::AutoRestore(restore) if restore.continue_on_failure => {
                let size = tokio::time::timeout(restore.timeout, restore.source.size());
                !matches!(size.await, Ok(Ok(Some(_))))
            }
            _ => false,
        };
        Ok(is_missing || find_owner(self.seed).await? == Some(cluster))
    }
}

/// Keeps the node's backup from creating the directory that the node restores from. A mistyped path
/// or an unmounted volume would otherwise pass for an empty backup at the next start.
pub(crate) fn protect_source(options: &mut ServerOptions) {
    if let (
        Some(Seed::Backup {
            may_be_empty: true, ..
        }),
        Some(backup),
    ) = (&options.seed, &mut options.node.backup)
    {
        backup.store = ExistingOnly::wrap(backup.store.clone());
    }
}

/// A container's own temporary directory may be small or read-only.
fn scratch_directory(options: &ServerOptions) -> PathBuf {
    options.node.directory.join("tmp")
}

/// Logs the progress of a download.
async fn log_download(directory: &Path) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        // A file may be deleted between the listing and the query of its size.
        let files = directory.read_dir().into_iter().flatten().flatten();
        let bytes: u64 = files
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum();
        tracing::info!(bytes, "downloading the initial database");
    }
}

async fn log_replication(node: &Node) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let metrics = node.status().metrics;
        let (done, total) = (metrics["load_replicated_pages"], metrics["load_pages"]);
        if total > 0.0 {
            tracing::info!("replicating the initial database: {done} of {total} pages");
        }
    }
}

/// Deletes the partial restores that earlier releases left outside of `tmp/`.
fn remove_partial_restores(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let path = entry?.path();
        let stem = path
            .file_stem()
            .and_then(|stem| Path::new(stem).file_stem());
        if path.extension() == Some("tmp".as_ref()) && stem == Some(RESTORED.as_ref()) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns once the cluster has its initial database. Returns immediately if there is no seed, or
/// if this node already has the cluster's data. Commits `moving` if this process supplies that
/// database.
pub(crate) async fn load(
    node: &Node,
    options: &ServerOptions,
    moving: &mut MoveIn,
) -> Result<(), ServerError> {
    let Some(seed) = &options.seed else {
        return Ok(());
    };
    if let Err(error) = remove_partial_restores(&options.node.directory) {
        tracing::warn!(%error, "failed to delete the files of an interrupted restore");
    }
    let initial = node.initial_data();
    if initial.is_new_node() {
        node.entered().await?;
    }
    let mut source = SeedSource {
        seed,
        node,
        options,
        fetched: None,
        configuration: None,
        origin: None,
        moving,
    };
    let loaded = tokio::select! {
        loaded = initial.load(&mut source) => loaded,
        Err(error) = node.entered() => return Err(error.into()),
        never = log_replication(node) => match never {},
    };
    if matches!(loaded, Err(InitialDataError::Preempted)) && initial.is_new_node() {
        // A voter that has just joined and now exits could cost a working cluster its quorum.
        node.leave(LEAVE_TIMEOUT).await;
    }
    loaded.map_err(|error| seed_error(seed, error))
}
