//! What `sqlrep init` has changed for an application on this machine, so that it can be undone.

use super::choices::{Application, Attributes};
use super::database::Owner;
use crate::commands::init::files::{self, read_file};
use serde::{Deserialize, Serialize};
use sqlrep_user_file::paths::remove_if_exists;
use std::path::{Path, PathBuf};

const FILE: &str = "application.json";

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::commands::init) struct Record {
    /// It is absent for a mount without a service.
    pub(in crate::commands::init) application: Option<Application>,
    /// The first is the default database.
    pub(super) files: Vec<FormerFile>,
    /// The owner and the mode of a directory that was given to the node.
    pub(super) directory: Option<(Owner, u32)>,
}

/// A file as it was before it became a mount, or as the application would have created it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FormerFile {
    pub(super) path: PathBuf,
    pub(super) owner: Option<Owner>,
    #[serde(flatten)]
    pub(super) attributes: Attributes,
}

impl Record {
    pub(in crate::commands::init) fn read(directory: &Path) -> Result<Option<Self>, String> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let invalid = |error| format!("invalid {}: {error}", path.display());
        serde_json::from_str(&read_file(&path)?).map_err(invalid)
    }

    pub(in crate::commands::init) fn to_file(&self) -> Result<files::File, String> {
        Ok(files::File {
            name: FILE,
            reader: files::Reader::Operator,
            text: serde_json::to_string_pretty(self).map_err(|error| error.to_string())?,
        })
    }

    pub(in crate::commands::init) fn write(&self, directory: &Path) -> Result<(), String> {
        files::replace(&directory.join(FILE), &self.to_file()?.text)
    }

    /// Only the first set-up of a service has seen its files.
    pub(in crate::commands::init) fn keep_former_files(&mut self, first: Self) {
        self.files = first.files;
    }

    pub(super) fn remove(directory: &Path) -> Result<(), String> {
        remove_if_exists(&directory.join(FILE)).map_err(|error| format!("failed to delete {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The secret has the same encoding of `application`.
    #[test]
    fn encoding_is_stable() {
        let text = concat!(
            r#"{"application":{"service":"s","files":["/a"],"singleton":true,"fuse":false,"#,
            r#""port":80,"user":"u","begin":"deferred","#,
            r#""attributes":{"/a":{"mode":416,"is_wal":true}}},"#,
            r#""files":[{"path":"/a","owner":[1,2],"mode":416,"is_wal":true}],"#,
            r#""directory":[[3,4],493]}"#
        );
        let record: Record = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
    }
}
