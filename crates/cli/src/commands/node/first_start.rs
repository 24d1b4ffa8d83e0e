//! What `sqlrep init` tells a node to do once: form, rebuild or join a cluster.
//!
//! The instruction is a file in the data directory. It is lost together with the data, so a node
//! that loses its disk never repeats it and splits its cluster.

use super::arguments::NodeArguments;
use serde::{Deserialize, Serialize};
use sqlrep_backup::list_files;
use sqlrep_node::directory::is_used;
use sqlrep_server::{Seed, ServerOptions};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FirstStart {
    Form,
    /// Form a cluster from the backup at this URL.
    Restore(String),
    /// Join through these addresses, instead of those in the configuration.
    Join(Vec<String>),
    /// Form a cluster from the SQLite files at these paths of the node's mounts.
    #[serde(rename = "move-in")]
    MoveIn(Vec<PathBuf>),
}

/// The reason why a new cluster isn't formed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormError {
    /// A retry is useless.
    #[error(
        "{0} holds a backup, so a new, empty cluster can't use it. To replace a machine, run \
        sqlrep init with --join and the saved --secret. If all machines are lost, use --restore \
        and that --secret. For an unrelated cluster, choose another --backup"
    )]
    HasBackup(String),
    /// A retry is safe.
    #[error("failed to check that the destination of --backup is unused: {0}")]
    Unchecked(String),
}

impl FirstStart {
    pub(crate) const FILE: &str = "first-start";

    /// Returns whether the instruction begins a cluster that continues no other.
    pub(crate) const fn is_new_cluster(&self) -> bool {
        matches!(self, Self::Form | Self::MoveIn(_))
    }

    /// Reads the instruction in a data directory, if there is one.
    pub(crate) fn read(directory: &Path) -> Result<Option<Self>, String> {
        let path = directory.join(Self::FILE);
        // The node reports a directory that it can't read.
        if !path.exists() {
            return Ok(None);
        }
        let failed =
            |error: &dyn std::fmt::Display| format!("failed to read {}: {error}", path.display());
        let text = std::fs::read(&path).map_err(|error| failed(&error))?;
        serde_json::from_slice(&text).map_err(|error| failed(&error))
    }

    /// Reads the instruction, if there is one, and applies it to `arguments`.
    pub(super) fn apply(arguments: &mut NodeArguments) -> Result<Option<Self>, String> {
        let directory = arguments.data_dir.as_deref();
        let Some(this) = directory.map(Self::read).transpose()?.flatten() else {
            return Ok(None);
        };
        match &this {
            Self::Form => arguments.join_only = None,
            Self::MoveIn(files) => {
                arguments.join_only = None;
                arguments.init_from.clone_from(files);
            }
            Self::Restore(url) => {
                arguments.restore_from = Some(url.clone());
                (arguments.join, arguments.bootstrap_expect) = (Vec::new(), None);
                (arguments.init_from, arguments.auto_restore) = (Vec::new(), None);
            }
            Self::Join(addresses) => {
                let parsed = addresses.iter().map(|address| address.parse());
                arguments.join = parsed.collect::<Result<_, _>>()?;
                arguments.bootstrap_expect = None;
            }
        }
        Ok(Some(this))
    }

    /// Keeps the cluster from starting empty by mistake. `sqlrep init` makes the same checks, but
    /// may lack the store's credentials.
    pub(super) async fn guard(&self, options: &mut ServerOptions) -> Result<(), FormError> {
        let node = &options.node;
        let is_new =
            node.forms_alone() && node.backup_takeover.is_empty() && !is_used(&node.directory);
        match (self, &mut options.seed, &node.backup) {
            (Self::Restore(_), Some(Seed::Backup { may_be_empty, .. }), _) => *may_be_empty = false,
            (Self::Form, None, Some(backup)) | (Self::MoveIn(_), _, Some(backup)) if is_new => {
                let files = list_files(&*backup.store).await;
                if !files
                    .map_err(|error| FormError::Unchecked(error.to_string()))?
                    .is_empty()
                {
                    return Err(FormError::HasBackup(backup.store.name()));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Deletes the instruction in a data directory, if there is one.
    pub(super) fn remove(directory: &Path) -> Result<(), String> {
        let path = directory.join(Self::FILE);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("failed to delete {}: {error}", path.display()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FirstStart::{Form, Join, MoveIn, Restore};

    #[test]
    fn encoding_is_stable() {
        let all = [
            Form,
            Restore("/a".to_owned()),
            Join(vec!["b:1".to_owned()]),
            MoveIn(vec!["/c".into()]),
        ];
        assert_eq!(
            serde_json::to_string(&all).unwrap(),
            r#"["form",{"restore":"/a"},{"join":["b:1"]},{"move-in":["/c"]}]"#
        );
    }
}
