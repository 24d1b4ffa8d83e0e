//! Empties the data directory after the node has left its cluster, so that the next start joins as
//! a new member.
//!
//! Invariant: files are deleted only after the marker file `left` has been synced, and the marker
//! is deleted last. If the cleanup is interrupted, the next start completes it. The marker is
//! created only after the cluster has removed this node.
//!
//! No member contacts a node that has left. A node without join addresses therefore saves the
//! addresses of the remaining members in the file `rejoin`. Otherwise its next start would form a
//! second cluster.

use crate::NodeError;
use sqlrep_core::ClusterId;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use sqlrep_host::duties::{SUPERSEDED, replace};
use std::path::Path;

const MARK: &str = "left";

/// The empty file that marks an open request for initial data.
pub(crate) const REQUEST_FILE: &str = "initial-data";

/// The file that records the progress of the check for stale indexes.
pub(crate) const CHECKED_INDEXES: &str = "checked-indexes";

/// All files and directories of a node, except its lock file and the `rejoin` file.
const FILES: [&str; 7] = [
    "identity",
    "identity.new",
    "applying",
    "passed-over",
    CHECKED_INDEXES,
    REQUEST_FILE,
    SUPERSEDED,
];
const DIRECTORIES: [&str; 4] = ["log", "db", "tmp", "changes"];

/// The file that lists the Raft addresses of the node's former cluster, one per line.
const REJOIN: &str = "rejoin";

/// Maximum size of the `rejoin` file: enough for the largest cluster with the longest addresses.
const REJOIN_BYTES_MAX: u64 = 256 << 10;

/// Stores the addresses through which the node rejoins on its next start. Must be called before
/// [`empty`].
pub(crate) fn save_members(disk: &dyn Disk, addresses: &[String]) -> Result<(), NodeError> {
    let lines: String = addresses.iter().flat_map(|one| [one, "\n"]).collect();
    Ok(replace(disk, REJOIN, lines.as_bytes())?)
}

/// Returns the member addresses of the node's former cluster, or an empty list if the node has not
/// left a cluster. The addresses are deleted once the node belongs to a `cluster` again.
pub(crate) fn former_members(
    disk: &dyn Disk,
    cluster: ClusterId,
) -> Result<Vec<String>, NodeError> {
    let file = match disk.open(REJOIN, OpenMode::Existing) {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };
    if cluster.0 != 0 {
        disk.remove(REJOIN)?;
        return Ok(Vec::new());
    }
    let damaged = || {
        NodeError::rejected(format!(
            "the file {REJOIN} in the data directory is damaged; start this node with --join, or \
             delete the file to form a new cluster"
        ))
    };
    let size = Some(file.size()?).filter(|size| (1..=REJOIN_BYTES_MAX).contains(size));
    let size = size.and_then(|size| usize::try_from(size).ok());
    let mut bytes = vec![0; size.ok_or_else(damaged)?];
    file.read_exact_at(0, &mut bytes)?;
    let text = String::from_utf8(bytes).map_err(|_| damaged())?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Empties the data directory.
pub(crate) fn empty(disk: &dyn Disk) -> Result<(), NodeError> {
    disk.open(MARK, OpenMode::Create)?.sync()?;
    disk.sync_dir("")?;
    finish(disk)
}

/// Completes an interrupted cleanup, if the marker file exists.
pub(crate) fn finish(disk: &dyn Disk) -> Result<(), NodeError> {
    match disk.open(MARK, OpenMode::Existing) {
        Ok(_) => {}
        Err(DiskError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    for file in FILES {
        disk.remove(file)?;
    }
    for directory in DIRECTORIES {
        clear(disk, directory)?;
    }
    disk.sync_dir("")?;
    disk.remove(MARK)?;
    disk.sync_dir("")?;
    Ok(())
}

/// Removes a directory recursively.
fn clear(disk: &dyn Disk, directory: &str) -> Result<(), DiskError> {
    let names = match disk.list(directory) {
        Ok(names) => names,
        Err(DiskError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error),
    };
    for name in names {
        let path = format!("{directory}/{name}");
        if disk.list(&path).is_ok() {
            clear(disk, &path)?;
        } else {
            // An idle client of a mount may still have a database file open.
            if Path::new(&name).extension().is_some_and(|it| it == "db") {
                sqlrep_disk::free_space_of(disk, &path)?;
            }
            disk.remove(&path)?;
        }
    }
    disk.remove_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::{Fault, SimulatedDisk};

    fn filled() -> SimulatedDisk {
        let disk = SimulatedDisk::new(1);
        for directory in ["log", "db", "db/generation-1"] {
            disk.create_dir(directory).unwrap();
            let file = format!("{directory}/file");
            disk.open(&file, OpenMode::New).unwrap().sync().unwrap();
            disk.sync_dir(directory).unwrap();
        }
        disk.open("identity", OpenMode::New)
            .unwrap()
            .sync()
            .unwrap();
        disk.sync_dir("").unwrap();
        disk
    }

    #[test]
    fn the_members_are_kept_until_the_node_has_rejoined() {
        let (disk, members) = (filled(), ["a:1".to_owned(), "b:2".to_owned()]);
        let former = |cluster| former_members(&disk, ClusterId(cluster));
        assert!(former(0).unwrap().is_empty());
        save_members(&disk, &members).unwrap();
        empty(&disk).unwrap();
        assert_eq!(former(0).unwrap(), members);
        assert!(former(7).unwrap().is_empty() && former(0).unwrap().is_empty());
        save_members(&disk, &[]).unwrap();
        assert!(former(0).unwrap_err().to_string().contains("damaged"));
    }

    #[test]
    fn interrupted_cleanup_deletes_everything_or_nothing() {
        for call in 1.. {
            let disk = filled();
            finish(&disk).unwrap();
            assert_eq!(
                disk.list("").unwrap().len(),
                3,
                "nothing may be deleted without the marker"
            );
            disk.inject(Fault::io(call));
            let done = empty(&disk);
            if disk.injected() == 0 {
                return done.unwrap();
            }
            finish(&disk).unwrap();
            let left = disk.list("").unwrap();
            assert!(left.is_empty() || left.len() == 3, "{left:?}");
        }
    }
}
