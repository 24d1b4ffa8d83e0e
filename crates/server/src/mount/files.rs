//! Creates the marker, the socket and the board of a mount.
//!
//! Each file is completed in a private directory and then moved into place, so that it never has
//! partial contents or the wrong permissions.

use super::Mount;
use sqlrep_node::BoardFile;
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker, board};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The files of one mount.
#[derive(Clone)]
pub(super) struct MountFiles {
    /// The canonical path of the directory.
    directory: PathBuf,
    marker: Marker,
    permissions: u32,
}

pub(super) struct Board(File);

impl BoardFile for Board {
    fn read_at(&self, offset: usize, into: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(into, offset as u64)
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset as u64)
    }
}

/// Adds the path to an error.
fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn in_the_way(path: &Path, kind: &str) -> io::Error {
    let path = path.display();
    io::Error::other(format!("{path} exists and is not {kind}; move it away"))
}

fn file_type(path: &Path) -> io::Result<Option<fs::FileType>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata.file_type())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

/// Returns the start of the file at `path`, or `None` if there is nothing at that path. Anything
/// but a regular file counts as empty.
fn read_start(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut start = Vec::new();
    match file_type(path)? {
        None => return Ok(None),
        Some(kind) if kind.is_file() => {
            let mut file = File::open(path)?.take(MARKER_BYTES_MAX as u64);
            file.read_to_end(&mut start)?;
        }
        Some(_) => {}
    }
    Ok(Some(start))
}

/// Returns the contents of the marker at `path`, if there is one. Fails for any other file.
fn read_marker(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match read_start(path)? {
        Some(start) if start.starts_with(b"SQLite format 3\0") => Err(io::Error::other(
            "the file is a SQLite database; to move it into a new cluster, also pass --init-from \
             with the same path; to replace the database of an existing cluster, move the file \
             away and use sqlrep load",
        )),
        Some(start) if !Marker::is_marker(&start) => Err(in_the_way(path, "a marker file")),
        found => Ok(found),
    }
}

/// Calls `open` with an address for the socket at `path`. An address has room for only about 100
/// bytes, so a longer path is reached through a descriptor of its directory.
fn with_address<T>(path: &Path, open: fn(&SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match (
        SocketAddr::from_pathname(path),
        path.parent(),
        path.file_name(),
    ) {
        (Err(_), Some(directory), Some(name)) if cfg!(target_os = "linux") => {
            let directory = File::open(directory)?;
            let short = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string());
            open(&SocketAddr::from_pathname(short.join(name))?)
        }
        (address, ..) => open(&address?),
    }
}

impl MountFiles {
    /// Checks that the mount's path is free or has a marker. Changes nothing.
    pub(super) fn of(mount: &Mount) -> io::Result<Self> {
        let path = std::path::absolute(&mount.path)?;
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::other("the path has no file name"));
        };
        let directory = directory.canonicalize().map_err(at(directory))?;
        let path = directory.join(name);
        let mut socket = path.clone().into_os_string();
        socket.push("-socket");
        let mut marker = Marker::new(&path, socket);
        // Keep the options that have no flag, which an operator may have edited.
        if let Some(Ok(old)) = read_marker(&path)?.map(|old| Marker::parse(&old)) {
            (marker.cluster, marker.wait, marker.cache_mib) =
                (old.cluster, old.wait, old.cache_mib);
        }
        (marker.level, marker.begin) = (mount.reads, mount.begin);
        marker.to_text().map_err(io::Error::other)?;
        Ok(Self {
            directory,
            marker,
            permissions: mount.permissions,
        })
    }

    pub(super) fn socket_path(&self) -> &Path {
        &self.marker.socket
    }

    /// Returns a private directory, and the path for a new file in it.
    fn draft(&self) -> io::Result<(TempDir, PathBuf)> {
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(".sqlrep")
            .permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir_in(&self.directory)?;
        let path = directory.path().join("new");
        Ok((directory, path))
    }

    fn grant_access(&self, path: &Path) -> io::Result<()> {
        if self.permissions & 0o070 != 0 {
            let group = fs::metadata(&self.directory)?.gid();
            chown(path, None, Some(group)).map_err(|error| {
                let what = format!("failed to give the files the directory's group {group}");
                io::Error::new(error.kind(), format!("{what}: {error}"))
            })?;
        }
        fs::set_permissions(path, Permissions::from_mode(self.permissions))
    }

    /// Creates the socket, in place of one that an earlier process has left.
    pub(super) fn bind(&self) -> io::Result<UnixListener> {
        let path = self.socket_path();
        if file_type(path)?.is_some_and(|kind| !kind.is_socket()) {
            return Err(in_the_way(path, "a socket"));
        }
        match with_address(path, UnixStream::connect_addr).map_err(at(path)) {
            Ok(_) => return Err(io::Error::other("the path is already mounted")),
            Err(error) => match error.kind() {
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => {}
                _ => return Err(error),
            },
        }
        let (_directory, draft) = self.draft()?;
        let listener = with_address(&draft, UnixListener::bind_addr).map_err(at(path))?;
        listener.set_nonblocking(true)?;
        self.grant_access(&draft)?;
        fs::rename(&draft, path)?;
        Ok(listener)
    }

    /// Writes the marker, with a new cluster ID if one is given.
    pub(super) fn write_marker(&mut self, cluster: Option<String>) -> io::Result<()> {
        if let Some(cluster) = cluster {
            self.marker.cluster = cluster;
        }
        let (path, text) = (&self.marker.path, self.marker.to_text());
        let text = text.map_err(io::Error::other)?;
        let old = read_marker(path)?;
        if old.as_deref() == Some(text.as_bytes()) {
            return self.grant_access(path);
        }
        let (_directory, draft) = self.draft()?;
        let mut file = File::create_new(&draft)?;
        file.write_all(text.as_bytes())?;
        self.grant_access(&draft)?;
        file.sync_all()?;
        match old {
            Some(_) => fs::rename(&draft, path)?,
            // Unlike a rename, this fails if an application has created a database in the meantime.
            None => fs::hard_link(&draft, path)?,
        }
        File::open(&self.directory)?.sync_all()
    }

    /// Removes the board of an earlier process, after telling its clients not to rely on it.
    pub(super) fn remove_board(&self) -> io::Result<()> {
        let path = board::path(self.socket_path());
        match read_start(&path)? {
            None => Ok(()),
            Some(start) if start.starts_with(&board::MAGIC) => {
                let old = Board(File::options().write(true).open(&path).map_err(at(&path))?);
                old.write_at(board::COUNTER_OFFSET, &[0; 8])?;
                fs::remove_file(&path)
            }
            Some(_) => Err(in_the_way(&path, "a board")),
        }
    }

    pub(super) fn create_board(&self) -> io::Result<Board> {
        let (_directory, draft) = self.draft()?;
        let file = File::create_new(&draft)?;
        // The next process must recognize the file even after a power failure.
        file.write_all_at(&board::initial_contents(0), 0)?;
        file.sync_all()?;
        self.grant_access(&draft)?;
        fs::rename(&draft, board::path(self.socket_path()))?;
        Ok(Board(file))
    }
}
