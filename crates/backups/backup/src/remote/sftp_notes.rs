//! Reads and replaces the notes on an SFTP server.
//!
//! Invariant: whichever request is the last to arrive, a reader gets the old text or the new one.
//! The standard rename never replaces a file. On a server without another way, the old note
//! therefore steps aside as `NAME.previous`, which counts while `NAME` is missing.

use super::sftp_session::{SftpSession, is_missing};
use bytes::Bytes;
use russh_sftp::client::error::Error as SftpError;

/// Maximum number of bytes that are read of a note.
const BYTES_MAX: u64 = 32 << 10;

fn previous(path: &str) -> String {
    format!("{path}.previous")
}

pub(super) async fn read(sftp: &SftpSession, path: &str) -> Result<Option<Bytes>, SftpError> {
    // A replacement may end between the first two attempts.
    for path in [path, &previous(path), path] {
        match sftp.read(path, 0..BYTES_MAX).await {
            Err(error) if is_missing(&error) => {}
            text => return text.map(Some),
        }
    }
    Ok(None)
}

/// Makes the complete file `new` the note at `path`.
pub(super) async fn replace(sftp: &SftpSession, new: &str, path: &str) -> Result<(), SftpError> {
    match sftp.rename_over(new, path).await {
        // The protocol has no specific status for an existing target.
        Err(SftpError::Status(_)) if sftp.exists(path).await? => {}
        renamed => return renamed,
    }
    let previous = previous(path);
    sftp.remove_if_present(&previous).await?;
    sftp.raw.rename(path, &previous).await?;
    sftp.raw.rename(new, path).await?;
    sftp.remove_if_present(&previous).await
}

pub(super) async fn remove(sftp: &SftpSession, path: &str) -> Result<(), SftpError> {
    // In the other order, an outage would bring an older text back.
    sftp.remove_if_present(&previous(path)).await?;
    sftp.remove_if_present(path).await
}
