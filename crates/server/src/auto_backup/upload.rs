//! The uploads of `--auto-backup`, and the rules for replacing an existing file.
//!
//! A marker next to the file names the cluster that owns the file. Any node writes the marker once
//! it finds that its cluster is entitled to the destination, so the ownership applies to every
//! future leader and survives restarts.

use super::AutoBackup;
use super::overlap::Overlap;
use sqlrep_backup::{BackupError, Content, Marker, Owner};
use sqlrep_core::{ClusterId, Term};
use sqlrep_env::Env;
use sqlrep_node::{Lineage, Node};
use sqlrep_service::{
    AutoBackupStatus, Backup, BackupFormat, BackupOptions, Role, Task, TaskOutcome,
};
use std::io::Write;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::sleep;

/// Timeout for reading the local state.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks for whether the cluster has any data yet.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Delay between attempts to claim an unreachable destination.
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(
        "refusing to overwrite {location}: it is the backup of {}, and this cluster wasn't \
         restored from it. Start a new cluster with --auto-restore, choose another destination, \
         or replace the backup with --backup-takeover={owner}",
        owner.describe()
    )]
    Foreign { location: String, owner: Owner },
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("failed to copy the database: {0}")]
    Copy(String),
}

fn copy_failed(error: impl ToString) -> UploadError {
    UploadError::Copy(error.to_string())
}

/// This node's last successful upload.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Uploaded {
    term: Term,
    checksum: u64,
    marker: Option<Marker>,
    /// The size of the file at the destination.
    bytes: Option<u64>,
}

impl AutoBackup {
    /// Uploads once per interval while this node is the leader. Never returns.
    pub(crate) async fn run(&self, node: &Node) {
        tokio::join!(self.claim_early(node), self.upload_periodically(node));
    }

    /// Claims the destination as soon as the cluster has data, before later writes make the data
    /// differ from the upload that the cluster was restored from.
    async fn claim_early(&self, node: &Node) {
        if self.timestamp {
            return;
        }
        let is_due = || {
            let status = node.status();
            status.cluster != ClusterId(0) && (status.sqlite.pages > 0 || !self.takeover.is_empty())
        };
        while !is_due() {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            match self.claim(node).await {
                // If another cluster owns the destination, the leader logs that at every interval.
                Ok(_) | Err(UploadError::Foreign { .. }) => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to check the --auto-backup destination; retrying")
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn upload_periodically(&self, node: &Node) {
        let mut status = AutoBackupStatus::default();
        let mut uploaded = None;
        // Invalid settings are reported by the first upload.
        status.destination = self.destination.location().unwrap_or_default();
        loop {
            node.report_auto_backup(status.clone());
            sleep(self.interval).await;
            let result = match node.admin().role() {
                Role::Leader => Some(self.upload_if_changed(node, uploaded).await),
                _ => None,
            };
            status.failing = None;
            let outcome = match result {
                None => TaskOutcome::Idle,
                Some(Ok(None)) => TaskOutcome::Skipped,
                Some(Ok(newer)) => {
                    tracing::info!("the database was uploaded");
                    uploaded = newer;
                    status.stored_unix_ms = Some(Env::real().clock.wall().0);
                    TaskOutcome::Succeeded
                }
                Some(Err(error)) => {
                    tracing::warn!(%error, "failed to upload the database");
                    status.failing = Some(error.to_string());
                    TaskOutcome::Failed(error.to_string())
                }
            };
            node.report_task(Task::Backup, outcome);
        }
    }

    /// Uploads the database if it or the file at the destination has changed. Returns `None` if
    /// there was nothing to upload.
    async fn upload_if_changed(
        &self,
        node: &Node,
        last: Option<Uploaded>,
    ) -> Result<Option<Uploaded>, UploadError> {
        let term = node.confirm_leadership().await?;
        // An upload with a timestamp in its name never replaces another file, so it needs no claim.
        let (marker, bytes) = match self.timestamp {
            true => (None, None),
            false => (self.claim(node).await?, self.destination.size().await?),
        };
        let status = node.status();
        let mut current = Uploaded {
            term,
            checksum: status.sqlite.checksum,
            marker,
            bytes,
        };
        // Upload again if the marker or the size has changed. The marker changes if a former
        // leader's upload arrived after this node's, and the size changes if the file was deleted
        // or truncated.
        if status.sqlite.pages == 0 || last == Some(current) {
            return Ok(None);
        }
        let index = self.upload(node, term).await?;
        if !self.timestamp {
            let cluster = status.cluster.0;
            current.marker = Some(Marker { cluster, index });
            self.destination
                .set_marker(Marker { cluster, index })
                .await?;
            current.bytes = self.destination.size().await?;
        }
        Ok(Some(current))
    }

    /// Makes this cluster the owner of the destination if it is entitled to it, and returns the
    /// marker. An empty cluster leaves an unused destination unclaimed.
    async fn claim(&self, node: &Node) -> Result<Option<Marker>, UploadError> {
        let status = node.status();
        let (cluster, has_data) = (status.cluster, status.sqlite.pages > 0);
        let marker = self.destination.marker().await?;
        let owner = match marker {
            Some(marker) if marker.cluster == cluster.0 => return Ok(Some(marker)),
            Some(marker) => Owner::Cluster(marker.cluster),
            None => Owner::Unknown,
        };
        let is_survivor =
            marker.is_some_and(|marker| Lineage(cluster).is_survivor_of(ClusterId(marker.cluster)));
        if !is_survivor && !self.takeover.contains(&owner) {
            // Earlier releases uploaded an empty database as a file of zero bytes.
            let is_unused = self
                .destination
                .size()
                .await?
                .is_none_or(|bytes| bytes == 0);
            if is_unused && !has_data {
                return Ok(None);
            }
            let is_entitled = is_unused
                || (has_data
                    && descends_from(node, self.destination.fetch().await?, owner).await?);
            if !is_entitled {
                let location = self.destination.location()?;
                return Err(UploadError::Foreign { location, owner });
            }
        }
        Ok(Some(self.take_ownership(cluster).await?))
    }

    /// Records `cluster` as the owner in the marker.
    pub(crate) async fn take_ownership(&self, cluster: ClusterId) -> Result<Marker, BackupError> {
        let marker = Marker {
            cluster: cluster.0,
            index: 0,
        };
        self.destination.set_marker(marker).await?;
        Ok(marker)
    }

    /// Uploads the current state, and returns its log index.
    async fn upload(&self, node: &Node, term: Term) -> Result<u64, UploadError> {
        let mut backup = read_database(node, self.vacuum, self.compress).await?;
        let now = i64::try_from(Env::real().clock.wall().0).unwrap_or(i64::MAX);
        let prefix = match jiff::Timestamp::from_millisecond(now) {
            Ok(now) if self.timestamp => now.strftime("%Y%m%d%H%M%S_").to_string(),
            _ => String::new(),
        };
        let (index, (writer, content)) = (backup.index.0, Content::pipe());
        let sqlite = node.status().sqlite;
        let content =
            content.with_expected_bytes(u64::from(sqlite.pages) * u64::from(sqlite.page_bytes));
        // If the writer is dropped without `end`, the destination discards the partial upload.
        let send = async move {
            while let Some(chunk) = backup.pieces.next().await.map_err(copy_failed)? {
                if writer.send_chunk(chunk).await.is_err() {
                    // The upload request has failed, and `put` returns the cause.
                    return Ok(());
                }
            }
            // A newer leader may have uploaded newer data while this upload was in progress.
            if node.confirm_leadership().await? != term {
                return Err(copy_failed("leadership changed during the upload"));
            }
            writer.end().await;
            Ok(())
        };
        let (sent, stored) = tokio::join!(send, self.destination.put(&prefix, content));
        sent?;
        stored?;
        Ok(index)
    }
}

async fn read_database(node: &Node, vacuum: bool, compress: bool) -> Result<Backup, UploadError> {
    let options = BackupOptions {
        format: BackupFormat::Sqlite,
        tables: Vec::new(),
        vacuum,
        compress,
        local: true,
        wait_max: READ_TIMEOUT,
    };
    node.admin().backup(options).await.map_err(copy_failed)
}

/// Returns whether the cluster's data equals or descends from `upload`, which belongs to `owner`.
async fn descends_from(
    node: &Node,
    upload: NamedTempFile,
    owner: Owner,
) -> Result<bool, UploadError> {
    let is_unmarked = owner == Owner::Unknown;
    // If the cluster was upgraded from a release without markers, it wrote the unmarked upload
    // itself, no matter how much its data has changed since.
    let is_upgraded = is_unmarked && Lineage(node.status().cluster).is_legacy();
    let mut backup = read_database(node, false, false).await?;
    let mut copy =
        sqlrep_backup::create_temp_file(&std::env::temp_dir(), "copy").map_err(copy_failed)?;
    while let Some(chunk) = backup.pieces.next().await.map_err(copy_failed)? {
        // This future shares its thread with the server's other background work, which must not
        // wait for the disk.
        let write = tokio::task::spawn_blocking(move || copy.write_all(&chunk).map(|()| copy));
        copy = write.await.map_err(copy_failed)?.map_err(copy_failed)?;
    }
    let measure = tokio::task::spawn_blocking(move || Overlap::measure(upload.path(), copy.path()));
    Ok(match measure.await.map_err(copy_failed)? {
        Ok(overlap) => {
            overlap.is_complete()
                || (is_unmarked && overlap.is_majority())
                || (is_upgraded && overlap.shares_a_table())
        }
        Err(error) => {
            tracing::warn!(%error, "failed to compare the existing upload with the database");
            is_upgraded
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::Connection;
    use sqlrep_backup::{Destination, FullBackup};
    use sqlrep_node::{Mode, Profile};
    use sqlrep_sql::Request;
    use std::path::Path;
    use tempfile::TempDir;

    const SCHEMA: &str = "CREATE TABLE t (v)";
    const ROWS: &str = "INSERT INTO t VALUES (1), (2), (3)";

    fn auto_backup(directory: &Path) -> AutoBackup {
        let place = Destination::parse(directory.to_str().unwrap(), &|_| None).unwrap();
        AutoBackup {
            interval: Duration::from_secs(1),
            compress: true,
            timestamp: false,
            vacuum: false,
            destination: FullBackup::new(place, "app.db").unwrap(),
            takeover: Vec::new(),
        }
    }

    async fn start(directory: &Path) -> Node {
        let builder = Node::builder(directory)
            .mode(Mode::Page)
            .profile(Profile::Fast)
            .with(|options| options.log_segment_bytes = 1 << 20);
        let node = builder.start().await.unwrap();
        node.ready(Duration::from_secs(120)).await.unwrap();
        node
    }

    async fn execute(node: &Node, sql: &str) {
        node.execute(Request::execute(sql)).await.unwrap();
    }

    async fn assert_refused(backup: &AutoBackup, node: &Node, file: &Path, owner: Owner) {
        let before = std::fs::read(file).unwrap();
        let error = backup.upload_if_changed(node, None).await.err().unwrap();
        let flag = format!("--backup-takeover={owner}");
        assert!(error.to_string().contains(&flag), "{error}");
        assert_eq!(std::fs::read(file).unwrap(), before);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_owner_or_a_named_successor_replaces_an_upload() {
        let directory = TempDir::new().unwrap();
        let (backup, file) = (
            auto_backup(directory.path()),
            directory.path().join("app.db"),
        );
        let first = start(&directory.path().join("first")).await;
        let empty = backup.upload_if_changed(&first, None).await.unwrap();
        assert!(empty.is_none() && !file.exists());
        execute(&first, SCHEMA).await;
        execute(&first, ROWS).await;
        let uploaded = backup.upload_if_changed(&first, None).await.unwrap();
        assert!(uploaded.is_some());
        let unchanged = backup.upload_if_changed(&first, uploaded).await.unwrap();
        assert!(unchanged.is_none());
        let intact = std::fs::read(&file).unwrap();
        std::fs::write(&file, &intact[..10]).unwrap();
        let repaired = backup.upload_if_changed(&first, uploaded).await.unwrap();
        std::fs::remove_file(&file).unwrap();
        backup.upload_if_changed(&first, repaired).await.unwrap();
        assert!(repaired.is_some());
        assert_eq!(std::fs::read(&file).unwrap(), intact);

        let owner = Owner::Cluster(first.status().cluster.0);
        let second = start(&directory.path().join("second")).await;
        assert_refused(&backup, &second, &file, owner).await;
        execute(&second, SCHEMA).await;
        execute(&second, "INSERT INTO t VALUES (1), (2), (7), (8)").await;
        assert_refused(&backup, &second, &file, owner).await;

        let takeover = backup.clone().with_takeover(vec![owner]);
        takeover.claim(&second).await.unwrap();
        // Another leader of the same cluster doesn't need the flag.
        let replaced = backup.upload_if_changed(&second, None).await.unwrap();
        assert!(replaced.is_some());
        let owner = Owner::Cluster(second.status().cluster.0);
        assert_refused(&takeover, &first, &file, owner).await;
        for node in [first, second] {
            Box::pin(node.stop()).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_upload_of_rqlite_is_replaced_only_by_its_descendant() {
        let directory = TempDir::new().unwrap();
        let (backup, file) = (
            auto_backup(directory.path()),
            directory.path().join("app.db"),
        );
        let sqlite = Connection::open(&file).unwrap();
        sqlite.execute_batch(&format!("{SCHEMA}; {ROWS}")).unwrap();
        drop(sqlite);
        let node = start(&directory.path().join("node")).await;
        execute(&node, SCHEMA).await;
        execute(&node, "INSERT INTO t VALUES (1), (7)").await;
        assert_refused(&backup, &node, &file, Owner::Unknown).await;
        execute(&node, "INSERT INTO t VALUES (2)").await;
        let uploaded = backup.upload_if_changed(&node, None).await.unwrap();
        assert!(uploaded.is_some());
        Box::pin(node.stop()).await;
    }
}
