//! Recovery from a permanent loss of the majority.

use crate::directory::Directory;
use crate::duties::{self, IdentityFile};
use crate::{Builder, HostError};
use sqlrep_core::{LogStore, StorageError};
use sqlrep_disk::RealDisk;

impl Builder {
    /// Makes this stopped node the only member of a new cluster, which has the node's state. Call
    /// it once, on one node, after a majority is lost for good. It doesn't start the node.
    ///
    /// **Acknowledged writes that this node hadn't synced are lost**, and writes in its log whose
    /// outcome was unknown take effect. Make sure that the other nodes stay stopped: they stop by
    /// themselves only once they reach this node. Then start this node as usual, and the others
    /// with empty directories.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use or damaged, or doesn't belong to a member of a cluster.
    pub async fn recover(self) -> Result<(), HostError> {
        self.check()?;
        let invalid = |what: &str| {
            let path = self.directory.display();
            HostError::Invalid(format!("failed to recover {path}: {what}"))
        };
        // Locking would create a mistyped directory.
        let identity = IdentityFile::load(&RealDisk::read_only(&self.directory)?)?;
        match identity {
            None => return Err(invalid("it is not a data directory")),
            Some(identity) if !identity.is_hosted() => {
                return Err(invalid("it belongs to a complete node; use sqlrep recover"));
            }
            Some(_) => {}
        }
        let directory = Directory::lock(&self.directory).await?;
        let (disk, env) = (&directory.disk, &directory.env);
        let identity = IdentityFile::load(&**disk)?.filter(|it| it.cluster.0 != 0);
        let identity = identity.ok_or_else(|| invalid(duties::NOT_JOINED))?;
        let options = sqlrep_raft_log::Options::default();
        let (log, _) = duties::open_log(disk, env, options, &identity, StorageError::clone)?;
        let before = log.state();
        if before.vote.is_none() {
            duties::close_log(&log);
            return Err(invalid("its log is lost; recover another node"));
        }
        if !duties::has_genesis(&log).map_err(|error| HostError::Log(Box::new(error)))? {
            duties::close_log(&log);
            return Err(invalid(duties::NOT_JOINED));
        }
        let (node, peer) = (identity.node, self.peer(&identity));
        let cluster = duties::append_new_cluster(&log, node, peer, identity.cluster, &*env.entropy);
        duties::close_log(&log);
        let cluster = cluster.map_err(|error| HostError::Log(Box::new(error)))?;
        tracing::warn!(
            %cluster,
            former = %identity.cluster,
            last_entry = before.last.map(|last| last.index.0),
            "this node is now the only member of a new cluster"
        );
        let identity = IdentityFile {
            cluster,
            ..identity
        };
        identity.save(&**disk)?;
        Ok(duties::clear_superseded(&**disk)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimpleMachine;
    use sqlrep_core::{LogIndex, Settings};
    use sqlrep_disk::Disk;
    use sqlrep_env::Env;
    use std::io;
    use std::path::Path;
    use std::sync::Arc;

    struct Stateless;

    impl SimpleMachine for Stateless {
        fn apply(&mut self, _: &[u8]) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> io::Result<Vec<u8>> {
            Ok(Vec::new())
        }

        fn restore(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
    }

    /// A node applies an entry once a majority has synced it, so a crash can take the entry from
    /// that node's log after the node has stored the cluster's ID.
    #[tokio::test]
    async fn a_node_whose_log_ends_before_the_genesis_entry_is_not_recovered() {
        let directory = tempfile::tempdir().unwrap();
        let addresses = sqlrep_launcher::free_addresses(1).unwrap();
        let node = || {
            Builder::new(directory.path(), &addresses[0])
                .cluster(&addresses)
                .tuning(Settings::wide())
        };
        let host = node().start(Stateless).await.unwrap();
        host.write_once("first", "").await.unwrap();
        host.stop().await.unwrap();
        keep_only_the_first_entry(directory.path());
        let error = node().recover().await.unwrap_err().to_string();
        assert!(error.contains("before it had joined"), "{error}");
    }

    fn keep_only_the_first_entry(directory: &Path) {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory).unwrap());
        let identity = IdentityFile::load(&*disk).unwrap().unwrap();
        let options = sqlrep_raft_log::Options::default();
        let opened = duties::open_log(&disk, &Env::real(), options, &identity, StorageError::clone);
        let (log, _) = opened.unwrap();
        let read = duties::wait_for_log(|done| log.read(LogIndex(0)..LogIndex(1), 0, done));
        let first = read.unwrap()[0].id;
        duties::wait_for_log(|done| log.truncate_after(Some(first), done)).unwrap();
        duties::close_log(&log);
    }
}
