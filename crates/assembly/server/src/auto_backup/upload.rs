//! The uploads of `--auto-backup`: one per interval, and one when the cluster stops.

use super::AutoBackup;
use super::attempt::{UploadError, Uploaded, copy_failed, read_database, within};
use super::ownership::Claim;
use sqlrep_backup::{BackupError, Content, Marker};
use sqlrep_env::Env;
use sqlrep_node::{LastNode, Node};
use sqlrep_service::{AutoBackupStatus, Role, Task, TaskOutcome};
use std::time::Duration;
use tokio::time::sleep;

/// The last upload may take this long, plus the time to send the database at the given rate.
const FINISH_TIMEOUT: Duration = Duration::from_secs(40);
const FINISH_BYTES_PER_SECOND: u64 = 4 << 20;

/// Timeout for releasing the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

impl AutoBackup {
    /// Uploads once per interval while this node is the leader. Never returns.
    pub(crate) async fn run(&self, node: &Node) {
        let own = async {
            if !self.timestamp {
                tokio::join!(self.claim_early(node), self.keep_lease(node));
            }
        };
        tokio::join!(Box::pin(own), Box::pin(self.upload_periodically(node)));
    }

    /// Uploads the final state of a cluster that has stopped, and releases the lease.
    pub(crate) async fn finish(&self, node: &Node, last: LastNode) -> Result<(), UploadError> {
        let status = node.status();
        let bytes = u64::from(status.sqlite.pages) * u64::from(status.sqlite.page_bytes);
        let limit = FINISH_TIMEOUT + Duration::from_secs(bytes / FINISH_BYTES_PER_SECOND);
        let uploaded = within(limit, Box::pin(self.upload_final_state(node, last))).await;
        let release = async {
            Ok(self
                .lease_file(status.cluster, last.ended_term)?
                .release()
                .await?)
        };
        if !self.timestamp
            && let Err(error) = within(RELEASE_TIMEOUT, release).await
        {
            tracing::warn!(%error, "failed to release the --auto-backup lease; it will expire");
        }
        uploaded
    }

    /// No majority can confirm this node's state, so the marker's index decides which is newer.
    async fn upload_final_state(&self, node: &Node, last: LastNode) -> Result<(), UploadError> {
        let status = node.status();
        let uploaded = *self.uploaded.lock().await;
        let uploaded = uploaded.filter(|upload| upload.checksum == status.sqlite.checksum);
        if status.sqlite.pages == 0 {
            return Ok(());
        }
        if self.timestamp {
            return match (uploaded, last.was_leader) {
                (Some(_), _) => Ok(()),
                (None, true) => self.upload(node, async { Ok(()) }).await.map(drop),
                // No marker tells what was uploaded, and a follower's upload could give outdated
                // data the newest name.
                (None, false) => Err(UploadError::NotLeader),
            };
        }
        let marker = match self.claim(node).await {
            Ok(Claim::Owned(marker)) => marker,
            Ok(Claim::Unneeded) => return Ok(()),
            // An outage doesn't matter if everything was stored before it.
            Err(UploadError::Backup(BackupError::Store { .. })) if uploaded.is_some() => {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let bytes = self.destination.size().await?;
        let applied = status.log.applied.map_or(0, |applied| applied.index.0);
        if uploaded.is_some_and(|upload| (upload.marker, upload.bytes) == (Some(marker), bytes))
            || (!last.was_leader && bytes.is_some() && marker.index >= applied)
        {
            return Ok(());
        }
        let is_older = |now: Marker| {
            now.cluster == marker.cluster && (last.is_sole_voter || now.index <= applied)
        };
        let confirm = async {
            let now = self.destination.marker().await?;
            now.is_some_and(is_older)
                .then_some(())
                .ok_or(UploadError::Superseded)
        };
        let index = self.upload(node, confirm).await?;
        Ok(self
            .destination
            .set_marker(Marker { index, ..marker })
            .await?)
    }

    async fn upload_periodically(&self, node: &Node) {
        let mut status = AutoBackupStatus::default();
        // Invalid settings are reported by the first upload.
        status.destination = self.destination.location().unwrap_or_default();
        loop {
            node.report_auto_backup(status.clone());
            sleep(self.interval).await;
            // A follower looks at the key too, so that it misses no step of a rotation.
            let key = self.destination.key_id();
            let uploaded = self.uploaded.lock().await.filter(|it| it.key == key);
            let result = match node.admin().role() {
                Role::Leader => Some(self.upload_if_changed(node, uploaded).await),
                _ => None,
            };
            if result.is_some() && node.catalog().is_enabled_here() {
                tracing::warn!(
                    "--auto-backup uploads only the default database; use --backup for all"
                );
            }
            status.failing = None;
            let outcome = match result {
                None => TaskOutcome::Idle,
                Some(Ok(None)) => TaskOutcome::Skipped,
                Some(Ok(newer)) => {
                    tracing::debug!("the database was uploaded");
                    *self.uploaded.lock().await = newer;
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

    /// Uploads the database if it, the key or the file at the destination has changed. Returns
    /// `None` if there was nothing to upload.
    async fn upload_if_changed(
        &self,
        node: &Node,
        last: Option<Uploaded>,
    ) -> Result<Option<Uploaded>, UploadError> {
        let term = node.confirm_leadership().await?;
        // An upload with a timestamp in its name never replaces another file, so it needs no claim.
        let (marker, bytes) = match self.timestamp {
            true => (None, None),
            false => match self.claim(node).await? {
                Claim::Owned(marker) => (Some(marker), self.destination.size().await?),
                Claim::Unneeded => return Ok(None),
            },
        };
        let status = node.status();
        let mut current = Uploaded {
            term,
            key: self.destination.key_id(),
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
        // A newer leader or a new owner may have uploaded while this upload was in progress.
        let confirm = async {
            if node.confirm_leadership().await? != term {
                return Err(copy_failed("leadership changed during the upload"));
            }
            let is_foreign = |marker: Marker| marker.cluster != status.cluster.0;
            if !self.timestamp && self.destination.marker().await?.is_some_and(is_foreign) {
                return Err(UploadError::Superseded);
            }
            Ok(())
        };
        let index = self.upload(node, confirm).await?;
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

    /// Uploads the current state, and returns its log index. The upload is completed only if
    /// `confirm` succeeds after the last byte was sent.
    async fn upload(
        &self,
        node: &Node,
        confirm: impl Future<Output = Result<(), UploadError>>,
    ) -> Result<u64, UploadError> {
        if !self.timestamp {
            self.destination.check_key().await?;
        }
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
            confirm.await?;
            writer.end().await;
            Ok::<_, UploadError>(())
        };
        let put = async {
            match self.timestamp {
                true => self.destination.put_with_timestamp(&prefix, content).await,
                false => self.destination.put(&prefix, content).await,
            }
        };
        let (sent, stored) = tokio::join!(send, Box::pin(put));
        sent?;
        stored?;
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::Connection;
    use sqlrep_backup::{BackupKey, Destination, FullBackup, Owner, generate_age_key};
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
            compared: Default::default(),
            uploaded: Default::default(),
        }
    }

    async fn start(directory: &Path) -> Node {
        let mut options = sqlrep_node::NodeOptions::new(directory);
        options.mode = Some(Mode::Page);
        options.profile = Profile::Fast;
        options.log_segment_bytes = 1 << 20;
        let node = Box::pin(Node::start(options)).await.unwrap();
        node.ready(Duration::from_secs(120)).await.unwrap();
        node
    }

    async fn execute(node: &Node, sql: &str) {
        node.execute(Request::execute(sql)).await.unwrap();
    }

    async fn assert_rejected(backup: &AutoBackup, node: &Node, file: &Path, owner: Owner) {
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
        assert_rejected(&backup, &second, &file, owner).await;
        execute(&second, SCHEMA).await;
        execute(&second, "INSERT INTO t VALUES (1), (2), (7), (8)").await;
        assert_rejected(&backup, &second, &file, owner).await;

        let takeover = backup.clone().with_takeover(vec![owner]);
        takeover.claim(&second).await.unwrap();
        // Another leader of the same cluster doesn't need the flag.
        let replaced = backup.upload_if_changed(&second, None).await.unwrap();
        assert!(replaced.is_some());
        let owner = Owner::Cluster(second.status().cluster.0);
        assert_rejected(&takeover, &first, &file, owner).await;
        // The former owner now has every row of the upload, but lacks the deletion.
        execute(&second, "DELETE FROM t WHERE v > 1").await;
        backup.upload_if_changed(&second, None).await.unwrap();
        assert_rejected(&backup, &first, &file, owner).await;
        for node in [first, second] {
            Box::pin(node.stop()).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_encrypted_upload_is_replaced_only_with_its_key() {
        let directory = TempDir::new().unwrap();
        let (plain, file) = (
            auto_backup(directory.path()),
            directory.path().join("app.db"),
        );
        let [ours, other] = [(); 2].map(|()| {
            let key = BackupKey::parse(&generate_age_key(), "").unwrap();
            plain.clone().with_key(Some(&key))
        });
        let node = start(&directory.path().join("node")).await;
        execute(&node, SCHEMA).await;
        ours.upload_if_changed(&node, None).await.unwrap();
        let before = std::fs::read(&file).unwrap();
        assert!(sqlrep_backup::is_encrypted(&before));
        for wrong in [plain, other] {
            let error = wrong.upload_if_changed(&node, None).await.unwrap_err();
            assert!(error.to_string().contains("--backup-key"), "{error}");
        }
        assert_eq!(std::fs::read(&file).unwrap(), before);
        assert!(ours.upload_if_changed(&node, None).await.unwrap().is_some());
        Box::pin(node.stop()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_last_node_that_cannot_make_a_timestamped_upload_fails() {
        let directory = TempDir::new().unwrap();
        let mut backup = auto_backup(directory.path());
        backup.timestamp = true;
        let mut node = start(&directory.path().join("node")).await;
        execute(&node, SCHEMA).await;
        node.finish_backup().await.unwrap();
        let mut last = node.last_node().unwrap();
        backup.finish(&node, last).await.unwrap();
        last.was_leader = false;
        let error = backup.finish(&node, last).await.unwrap_err();
        assert!(error.to_string().contains("wasn't the leader"), "{error}");
        Box::pin(node.stop()).await;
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
        assert_rejected(&backup, &node, &file, Owner::Unknown).await;
        execute(&node, "INSERT INTO t VALUES (2), (3)").await;
        assert_rejected(&backup, &node, &file, Owner::Unknown).await;
        execute(&node, "DELETE FROM t WHERE v = 7").await;
        assert_eq!(backup.upload_if_changed(&node, None).await.unwrap(), None);
        execute(&node, "DELETE FROM t").await;
        let uploaded = backup.upload_if_changed(&node, None).await.unwrap();
        assert!(uploaded.is_some());
        Box::pin(node.stop()).await;
    }
}
