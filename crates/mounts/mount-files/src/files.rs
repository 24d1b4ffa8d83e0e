//! Creates and checks the marker, the guard, the socket and the board of a mount.
//!
//! Each file is completed in a private directory and then moved into place, so that it never has
//! partial contents or the wrong permissions.

use super::admission::named_cluster;
use super::inspect::{file_type, read_start};
use crate::options::Mount;
use sqlrep_core::ClusterId;
use sqlrep_file_format::header;
use sqlrep_node::BoardFile;
use sqlrep_pages_wire::{Marker, board};
use sqlrep_user_file::may_have_writer;
use sqlrep_user_file::paths::{at, with_suffix};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The contents of the guard, for someone who finds the file.
const GUARD_TEXT: &str =
    "While this file exists, libsqlrep opens no local database at the path of the mount.\n";

/// The files of one mount.
#[derive(Clone)]
pub(super) struct MountFiles {
    /// The canonical path of the directory.
    directory: PathBuf,
    marker: Marker,
    /// The cluster that the marker names.
    cluster: Option<ClusterId>,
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

fn in_the_way(path: &Path, kind: &str) -> io::Error {
    let path = path.display();
    io::Error::other(format!("{path} exists and is not {kind}; move it away"))
}

fn lost(file: &Path, what: &str) -> io::Result<()> {
    Err(io::Error::other(format!("{} {what}", file.display())))
}

/// Returns the contents of the marker at `path`, if there is one. Fails for any other file.
fn read_marker(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match read_start(path)? {
        Some(start) if start.starts_with(header::MAGIC) => Err(io::Error::other(
            "the file is a SQLite database; to move it into a new cluster or a new named database, \
             also pass --init-from with the same path; to replace an existing database, move the \
             file away and use sqlrep load",
        )),
        Some(start) if !Marker::is_marker(&start) => Err(in_the_way(path, "a marker file")),
        found => Ok(found),
    }
}

/// Returns whether an application has put something else in place of a marker. The node runs all
/// the same, and reports it.
pub(super) fn is_displaced(path: &Path) -> bool {
    Marker::guard_path(path).exists() && read_marker(path).is_err()
}

/// Calls `open` with an address for the socket at `path`. An address has room for only about 100
/// bytes, so on Linux a longer path is reached through a descriptor of its directory.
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
        (Err(error), ..) => Err(io::Error::other(format!(
            "{error}; on this system, give the mount an absolute path of at most 85 bytes"
        ))),
        (Ok(address), ..) => open(&address),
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
        let mut marker = Marker::new(&path, with_suffix(&path, "-socket"));
        marker.database = mount.database.clone().unwrap_or_default();
        let old = (!is_displaced(&path))
            .then(|| read_marker(&path))
            .transpose()?;
        let old = old.flatten().unwrap_or_default();
        let cluster = named_cluster(&String::from_utf8_lossy(&old));
        // Keep the options that have no flag, which an operator may have edited.
        if let Ok(old) = Marker::parse(&old) {
            if old.database != marker.database {
                let name = Some(&*old.database).filter(|name| !name.is_empty());
                return Err(io::Error::other(format!(
                    "the marker belongs to the database {:?}; to give its applications another \
                     one, delete the marker",
                    name.unwrap_or(sqlrep_service::catalog::DEFAULT_DATABASE)
                )));
            }
            (marker.wait, marker.cache_mib) = (old.wait, old.cache_mib);
        }
        (marker.level, marker.begin) = (mount.reads, mount.begin);
        marker.to_text().map_err(io::Error::other)?;
        Ok(Self {
            directory,
            marker,
            cluster,
            permissions: mount.permissions,
        })
    }

    pub(super) fn socket_path(&self) -> &Path {
        &self.marker.socket
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    pub(super) fn marker_path(&self) -> &Path {
        &self.marker.path
    }

    /// Fails if the file at the marker's path no longer leads to this node.
    pub(super) fn check_contents(&self) -> io::Result<()> {
        let path = &self.marker.path;
        let is_ours = |found: Marker| {
            (&found.path, &found.socket) == (path, &self.marker.socket)
                && (found.cluster.is_empty() || found.cluster == self.marker.cluster)
        };
        if let Some(start) = read_start(path).map_err(at(path))?
            && !Marker::parse(&start).is_ok_and(is_ours)
        {
            let what = "has been replaced and is no longer this node's marker, so writes to it \
                        aren't replicated; move it away, and use `sqlrep load` if it is to replace \
                        the database";
            return lost(path, what);
        }
        Ok(())
    }

    /// Creates the marker and the socket again if they are gone while the guard exists. Returns the
    /// new socket.
    pub(super) fn repair(&mut self) -> io::Result<Option<UnixListener>> {
        let path = self.marker.path.clone();
        if !Marker::guard_path(&path).exists() {
            return Ok(None);
        }
        let is_empty = || {
            path.symlink_metadata()
                .is_ok_and(|it| it.is_file() && it.len() == 0)
        };
        if is_empty() && !may_have_writer(&path)? && is_empty() {
            fs::remove_file(&path).map_err(at(&path))?;
        }
        if file_type(&path)?.is_none() {
            self.write_marker(None)?;
            tracing::warn!(
                path = %path.display(),
                "created a marker again that a program had removed; the database is unchanged"
            );
        }
        file_type(self.socket_path())?
            .is_none()
            .then(|| self.bind())
            .transpose()
    }

    /// Fails if a file has been deleted.
    pub(super) fn check_existence(&self) -> io::Result<()> {
        let path = &self.marker.path;
        for file in [path, &self.marker.socket, &Marker::guard_path(path)] {
            if file_type(file)?.is_none() {
                return lost(file, "is missing; restart the node to create it again");
            }
        }
        Ok(())
    }

    /// Creates the guard, unless it exists. The library doesn't read its contents.
    pub(super) fn create_guard(&self) -> io::Result<()> {
        let path = Marker::guard_path(&self.marker.path);
        match File::create_new(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
            file => file.map_err(at(&path))?.write_all(GUARD_TEXT.as_bytes())?,
        }
        File::open(&self.directory)?.sync_all()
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

    pub(super) fn grant_access(&self, path: &Path) -> io::Result<()> {
        // If everyone has access, the group is irrelevant, and the node needn't belong to it.
        if self.permissions & 0o070 != 0 && self.permissions & 0o007 == 0 {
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
    pub(super) fn write_marker(&mut self, cluster: Option<ClusterId>) -> io::Result<()> {
        self.cluster = cluster.or(self.cluster);
        self.marker.cluster = self.cluster.map(|id| id.to_string()).unwrap_or_default();
        let (path, text) = (&self.marker.path, self.marker.to_text());
        let text = text.map_err(io::Error::other)?;
        if is_displaced(path) {
            return Ok(());
        }
        let old = read_marker(path)?;
        // An application may have made itself the owner, and the marker is then written again.
        if old.as_deref() == Some(text.as_bytes()) && self.grant_access(path).is_ok() {
            return Ok(());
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
                old.write_at(board::LEASED_COUNTER_OFFSET, &[0; 8])?;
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
