//! File operations on one SFTP channel. Some servers allow only one channel per connection.
//!
//! The SFTP library's own file type isn't used, because it reads ahead without knowing where the
//! caller will stop, and because its session can't share a channel with range reads.

use crate::store::temp_file::FILE_MODE;
use crate::store::{CREATE_ATTEMPTS_MAX, Content};
use bytes::{Bytes, BytesMut};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error as SftpError;
use russh_sftp::extensions::{FSYNC, HardlinkExtension};
use russh_sftp::protocol::{File, FileAttributes, OpenFlags, Packet, SftpHandle, StatusCode};
use std::ops::Range;
use tokio::io::{AsyncRead, AsyncWrite};

/// Maximum size of a read response from OpenSSH's server. Other servers may return less.
const REQUEST_BYTES: usize = 255 << 10;

/// Maximum number of requests in flight for one range.
const REQUESTS: usize = 8;

/// The size of a write request that every server must accept.
const WRITE_BYTES: usize = 32 << 10;

/// Maximum number of write requests in flight for one file.
const WRITES: usize = 16;

/// Timeout for a response. On a slow link, a request waits for all requests that precede it. SSH
/// keepalives detect a dead connection earlier, unless an upload has filled its send buffer.
const RESPONSE_TIMEOUT_SECONDS: u64 = 120;

/// OpenSSH's extension for a rename that replaces its target atomically.
pub(super) const POSIX_RENAME: &str = "posix-rename@openssh.com";

/// An SFTP session.
pub(super) struct SftpSession {
    pub(super) raw: RawSftpSession,
    /// Whether the server has OpenSSH's extension for syncing a file.
    can_sync: bool,
    has_posix_rename: bool,
    writes_in_flight: usize,
}

/// Returns whether `error` is a response of the server with this code.
fn has_status(error: &SftpError, code: StatusCode) -> bool {
    matches!(error, SftpError::Status(status) if status.status_code == code)
}

pub(super) fn is_missing(error: &SftpError) -> bool {
    has_status(error, StatusCode::NoSuchFile)
}

impl SftpSession {
    pub(super) async fn begin(
        channel: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        writes_concurrently: bool,
    ) -> Result<Self, SftpError> {
        let raw = RawSftpSession::new(channel);
        raw.set_timeout(RESPONSE_TIMEOUT_SECONDS);
        let extensions = raw.init().await?.extensions;
        Ok(Self {
            raw,
            can_sync: extensions.contains_key(FSYNC),
            has_posix_rename: extensions.contains_key(POSIX_RENAME),
            writes_in_flight: if writes_concurrently { WRITES } else { 1 },
        })
    }

    pub(super) async fn exists(&self, path: &str) -> Result<bool, SftpError> {
        match self.raw.stat(path).await {
            Err(error) if is_missing(&error) => Ok(false),
            found => found.map(|_| true),
        }
    }

    pub(super) async fn remove_if_present(&self, path: &str) -> Result<(), SftpError> {
        match self.raw.remove(path).await {
            Err(error) if is_missing(&error) => Ok(()),
            removed => removed.map(drop),
        }
    }

    /// Renames a file, and replaces an existing target if the server can.
    pub(super) async fn rename_over(&self, from: &str, to: &str) -> Result<(), SftpError> {
        if self.has_posix_rename {
            // The two extensions have the same arguments.
            let paths = HardlinkExtension {
                oldpath: from.to_owned(),
                newpath: to.to_owned(),
            };
            let arguments: Vec<u8> = paths.try_into()?;
            match self.raw.extended(POSIX_RENAME, arguments).await? {
                Packet::Status(status) if status.status_code == StatusCode::Ok => return Ok(()),
                // A gateway may announce the extension although its storage lacks it.
                Packet::Status(_) => {}
                _ => return Err(SftpError::UnexpectedPacket),
            }
        }
        self.raw.rename(from, to).await.map(drop)
    }

    /// Closes a handle, and returns the result of the work that was done with it.
    async fn close<T>(
        &self,
        handle: SftpHandle,
        result: Result<T, SftpError>,
    ) -> Result<T, SftpError> {
        // After any other error the connection is dropped, and may already be dead.
        if matches!(&result, Err(error) if !matches!(error, SftpError::Status(_))) {
            return result;
        }
        let closed = self.raw.close(handle).await;
        result.and_then(|value| closed.map(|_| value))
    }

    pub(super) async fn list(&self, directory: &str) -> Result<Vec<File>, SftpError> {
        let handle = self.raw.opendir(directory).await?.handle;
        let mut entries = Vec::new();
        let listed = loop {
            match self.raw.readdir(&handle).await {
                Ok(mut page) => entries.append(&mut page.files),
                Err(error) if has_status(&error, StatusCode::Eof) => break Ok(entries),
                Err(error) => break Err(error),
            }
        };
        self.close(handle, listed).await
    }

    /// Creates a directory and its missing parents.
    async fn create_directory(&self, directory: &str) -> Result<(), SftpError> {
        let ends = directory.match_indices('/').map(|(end, _)| end);
        let paths: Vec<&str> = ends
            .filter(|end| *end > 0)
            .map(|end| &directory[..end])
            .chain([directory])
            .collect();
        // The search starts at the bottom, because a server may deny access to the upper levels.
        let mut existing = paths.len();
        while existing > 0 && !self.exists(paths[existing - 1]).await? {
            existing -= 1;
        }
        for path in &paths[existing..] {
            match self.raw.mkdir(*path, FileAttributes::empty()).await {
                // Another client may have created the directory concurrently.
                Err(error) if !self.exists(path).await? => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates or truncates a file, and creates its directory if necessary. Until the file exists,
    /// another client may remove the empty directory.
    async fn create(&self, path: &str) -> Result<SftpHandle, SftpError> {
        let parent = path.rsplit_once('/').map(|(parent, _)| parent);
        let mut retries = 1..CREATE_ATTEMPTS_MAX;
        loop {
            let created = async {
                if let Some(parent) = parent.filter(|parent| !parent.is_empty()) {
                    self.create_directory(parent).await?;
                }
                self.open_new(path).await
            };
            match created.await {
                Err(error) if is_missing(&error) && retries.next().is_some() => {}
                created => return created,
            }
        }
    }

    /// Opens a file for writing. A new file is readable only by its owner from the start.
    async fn open_new(&self, path: &str) -> Result<SftpHandle, SftpError> {
        let flags = OpenFlags::CREATE | OpenFlags::TRUNCATE | OpenFlags::WRITE;
        let attributes = FileAttributes {
            permissions: Some(FILE_MODE),
            ..FileAttributes::empty()
        };
        Ok(self.raw.open(path, flags, attributes).await?.handle)
    }

    /// Writes a file that fits in one request.
    pub(super) async fn write_small(&self, path: &str, bytes: &[u8]) -> Result<(), SftpError> {
        let handle = self.create(path).await?;
        let written = async {
            self.raw.write(&handle, 0, bytes.to_vec()).await?;
            self.sync(&handle).await
        };
        let written = written.await;
        self.close(handle, written).await
    }

    /// Writes a file, and syncs it if the server supports that.
    pub(super) async fn write(&self, path: &str, content: &mut Content) -> Result<(), SftpError> {
        let handle = self.create(path).await?;
        let written = self.write_content(&handle, content).await;
        self.close(handle, written).await
    }

    async fn write_content(
        &self,
        handle: &SftpHandle,
        content: &mut Content,
    ) -> Result<(), SftpError> {
        let (mut in_flight, mut offset) = (FuturesUnordered::new(), 0);
        while let Some(chunk) = content.next().await? {
            for bytes in chunk.chunks(WRITE_BYTES) {
                in_flight.push(self.raw.write(handle, offset, bytes.to_vec()));
                offset += bytes.len() as u64;
                if in_flight.len() == self.writes_in_flight {
                    in_flight.try_next().await?;
                }
            }
        }
        while in_flight.try_next().await?.is_some() {}
        self.sync(handle).await
    }

    async fn sync(&self, handle: &SftpHandle) -> Result<(), SftpError> {
        if !self.can_sync {
            return Ok(());
        }
        match self.raw.fsync(handle).await {
            Err(error) if !has_status(&error, StatusCode::OpUnsupported) => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads `range`. The result is shorter if the file ends inside the range.
    pub(super) async fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes, SftpError> {
        let file = self
            .raw
            .open(path, OpenFlags::READ, FileAttributes::empty());
        let handle = file.await?.handle;
        let read = self.read_range(&handle, range).await;
        self.close(handle, read).await
    }

    async fn read_range(&self, handle: &SftpHandle, range: Range<u64>) -> Result<Bytes, SftpError> {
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
    async fn read_part(
        &self,
        handle: &SftpHandle,
        range: Range<u64>,
    ) -> Result<Vec<u8>, SftpError> {
        let mut part = Vec::new();
        loop {
            let start = range.start + part.len() as u64;
            let left = u32::try_from(range.end.saturating_sub(start)).unwrap_or(u32::MAX);
            if left == 0 {
                return Ok(part);
            }
            let mut data = match self.raw.read(handle, start, left).await {
                Err(error) if has_status(&error, StatusCode::Eof) => return Ok(part),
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
