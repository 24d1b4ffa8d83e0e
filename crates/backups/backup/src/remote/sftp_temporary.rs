//! The temporary files of uploads to an SFTP server.
//!
//! After an outage, TCP can deliver the requests of an abandoned connection minutes after a retry
//! has completed. Each attempt therefore has a file of its own, which no late write can confuse
//! with the retry's. The retry first deletes that file, so that a late rename fails too.

use super::sftp_session::SftpSession;
use crate::store::{FileId, Level};
use russh_sftp::client::error::Error as SftpError;
use sqlrep_env::{Env, Lock};

/// The suffix of a backup file's temporary name.
pub(super) const FILE_SUFFIX: &str = ".tmp";

/// The suffix of a note's temporary name. Other programs may have files beside the notes.
pub(super) const NOTE_SUFFIX: &str = ".sqlrep.tmp";

/// Maximum number of files that are remembered. Others are deleted once they are old.
const LEFTOVERS_MAX: usize = 1024;

/// The paths of this process's attempts that failed or were cancelled.
#[derive(Default)]
pub(super) struct Leftovers(Lock<Vec<String>>);

/// The file of one attempt. It becomes a leftover unless it is [finished](Self::finish).
pub(super) struct TemporaryFile<'a> {
    pub(super) path: String,
    leftovers: Option<&'a Leftovers>,
}

impl Leftovers {
    /// Chooses the temporary name for an attempt to write `path`.
    pub(super) fn begin(&self, path: &str, suffix: &str) -> TemporaryFile<'_> {
        let random = Env::real().entropy.next();
        TemporaryFile {
            path: format!("{path}.{random:016x}{suffix}"),
            leftovers: Some(self),
        }
    }

    /// Deletes the files. Fails only if the connection does, and then keeps their paths.
    pub(super) async fn remove(&self, sftp: &SftpSession) -> Result<(), SftpError> {
        let paths = self.0.lock().clone();
        for path in paths {
            match sftp.raw.remove(&path).await {
                // The attempt may have failed before it created the file, or after its rename.
                Ok(_) | Err(SftpError::Status(_)) => self.0.lock().retain(|other| *other != path),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl TemporaryFile<'_> {
    /// Records that the file has been renamed.
    pub(super) fn finish(mut self) {
        self.leftovers = None;
    }
}

impl Drop for TemporaryFile<'_> {
    fn drop(&mut self) {
        let paths = self.leftovers.map(|leftovers| leftovers.0.lock());
        if let Some(mut paths) = paths.filter(|paths| paths.len() < LEFTOVERS_MAX) {
            paths.push(std::mem::take(&mut self.path));
        }
    }
}

/// Returns whether `name` is that of a temporary file in the directory of `level`, or beside the
/// notes if there is no level.
pub(super) fn is_temporary(level: Option<Level>, name: &str) -> bool {
    let Some(level) = level else {
        return name.ends_with(NOTE_SUFFIX);
    };
    name.strip_suffix(FILE_SUFFIX)
        .and_then(|name| name.rsplit_once('.'))
        .is_some_and(|(name, _)| FileId::parse(level, name).is_some())
}
