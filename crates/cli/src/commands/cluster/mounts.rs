//! The mounts of a trial cluster: `N.db` next to the data directory of node N.

use super::arguments::ClusterArguments;
use crate::commands::node::Mode;
use crate::output::terminal;
use sqlrep_server::Mount;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(super) fn path(directory: &Path, id: u32) -> PathBuf {
    directory.join(format!("{id}.db"))
}

/// Returns the flags that give a node its mount, with the settings that most applications want.
pub(super) fn flags(directory: &Path, id: u32) -> [OsString; 3] {
    let mut mount = OsString::from("--mount=");
    mount.push(path(directory, id));
    [
        mount,
        "--mount-reads=lease".into(),
        "--mount-begin=immediate".into(),
    ]
}

/// Returns whether the nodes can have mounts. The user hasn't asked for them, so they must not keep
/// an existing cluster from starting.
pub(super) fn are_possible(directory: &Path, arguments: &ClusterArguments) -> io::Result<bool> {
    // The steps that show the mounts need `sqlrep run`, which exists only on Linux.
    if !cfg!(target_os = "linux") || arguments.mode == Some(Mode::Statement) {
        return Ok(false);
    }
    for id in 1..=arguments.nodes {
        if is_in_statement_mode(&directory.join(id.to_string()))? {
            return Ok(false);
        }
        let path = path(directory, id);
        if path.try_exists()? && (!path.is_file() || Mount::database_of_marker(&path)?.is_none()) {
            let path = path.display();
            terminal::note(&format!(
                "warning: the nodes have no mounts, because {path} exists; move it away\n"
            ));
            return Ok(false);
        }
    }
    Ok(true)
}

/// Only looks for the mode, and leaves it to the node to report a damaged file.
fn is_in_statement_mode(data_dir: &Path) -> io::Result<bool> {
    match std::fs::read(data_dir.join("identity")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        read => Ok(String::from_utf8_lossy(&read?).contains("\nmode statement\n")),
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_user_is_not_mounted_over() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = ClusterArguments {
            nodes: 3,
            mode: None,
            data_dir: None,
            port: 0,
            log_level: String::new(),
        };
        assert!(are_possible(directory.path(), &arguments).unwrap());
        std::fs::write(path(directory.path(), 3), "SQLite format 3\0").unwrap();
        assert!(!are_possible(directory.path(), &arguments).unwrap());
    }
}
