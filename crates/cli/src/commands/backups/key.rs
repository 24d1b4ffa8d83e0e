//! The flag `--backup-key` of the client commands.

use clap::Args;
use sqlrep_backup::{BackupError, BackupKey};
use std::path::{Path, PathBuf};

/// The key of encrypted backups.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyArgument {
    /// Identity file from age-keygen. Its first identity encrypts backups, and all of them decrypt.
    /// Default: no encryption
    #[arg(long, env = "SQLREP_BACKUP_KEY", value_name = "FILE")]
    backup_key: Option<PathBuf>,
}

impl KeyArgument {
    pub(crate) fn read(&self) -> Result<Option<BackupKey>, BackupError> {
        read_key(self.backup_key.as_deref())
    }
}

/// Reads the file that `--backup-key` names, if any.
pub(crate) fn read_key(path: Option<&Path>) -> Result<Option<BackupKey>, BackupError> {
    let key = path.map(BackupKey::read).transpose();
    key.map_err(|error| BackupError::Settings {
        what: format!("--backup-key: {error}"),
    })
}
