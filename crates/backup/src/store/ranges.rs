//! Reads a byte range of a file over SFTP, with several requests in flight and none beyond the
//! range.
//!
//! The SFTP library's file type reads ahead without knowing where the caller will stop, which would
//! transfer unneeded data.

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error as SftpError;
use russh_sftp::protocol::{FileAttributes, OpenFlags, StatusCode};
use std::ops::Range;
use tokio::io::{AsyncRead, AsyncWrite};

/// Maximum size of a read response from OpenSSH's server. Other servers may return less.
const REQUEST_BYTES: usize = 255 << 10;

/// Maximum number of requests in flight for one range.
const REQUESTS: usize = 8;

/// An SFTP session that is used only for range reads.
pub(crate) struct RangeReader(RawSftpSession);

impl RangeReader {
    pub(crate) async fn begin(
        channel: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Self, SftpError> {
        let session = RawSftpSession::new(channel);
        session.init().await?;
        Ok(Self(session))
    }

    /// Reads `range`. The result is shorter if the file ends inside the range.
    pub(crate) async fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes, SftpError> {
        let file = self
            .0
            .open(path, OpenFlags::READ, FileAttributes::empty())
            .await?;
        let read = self.read_range(&file.handle, range).await;
        let closed = self.0.close(file.handle).await;
        let bytes = read?;
        closed?;
        Ok(bytes)
    }

    async fn read_range(&self, handle: &str, range: Range<u64>) -> Result<Bytes, SftpError> {
        let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let end = |start: u64| range.end.min(start + REQUEST_BYTES as u64);
        let parts = range.clone().step_by(REQUEST_BYTES);
        let mut parts = stream::iter(parts)
            .map(|start| self.read_part(handle, start..end(start)))
            .buffered(REQUESTS);
        let mut bytes = BytesMut::with_capacity(length);
        while let Some(part) = parts.try_next().await? {
            bytes.extend_from_slice(&part);
        }
        Ok(bytes.freeze())
    }

    /// Reads one part of a range, repeating the request if the server returns fewer bytes than
    /// requested.
    async fn read_part(&self, handle: &str, range: Range<u64>) -> Result<Vec<u8>, SftpError> {
        let mut part = Vec::new();
        loop {
            let start = range.start + part.len() as u64;
            let left = u32::try_from(range.end.saturating_sub(start)).unwrap_or(u32::MAX);
            if left == 0 {
                return Ok(part);
            }
            let mut data = match self.0.read(handle, start, left).await {
                Err(SftpError::Status(status)) if status.status_code == StatusCode::Eof => {
                    return Ok(part);
                }
                response => response?.data,
            };
            match (part.is_empty(), data.is_empty()) {
                (_, true) => return Ok(part),
                (true, false) => part = data,
                (false, false) => part.append(&mut data),
            }
        }
    }
}
