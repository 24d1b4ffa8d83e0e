//! The files that a mount keeps for an application's path: the link, and the daemon's own
//! directory, which is next to the link unless other machines share that place.
//!
//! They stay when the daemon ends, so that a program gets an error and never a new local database:
//! the link then points into a directory that doesn't exist.
//!
//! The file `owner` in the daemon's directory has up to three lines: the ID of the cluster that the
//! link stands for; the modification time of the marker's guard, which shows whether the marker's
//! directory is still the same; and the identity of a named database.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use sqlrep_user_file::original::has_tombstone;
use sqlrep_user_file::paths::{remove_if_exists, sync_parent, with_suffix};

use crate::error::MountError;
use crate::names::{ENTRANCE, VIEWS};
use crate::owner::Owner;

pub(crate) const MOUNT_POINT: &str = "mount";
const OWNER: &str = "owner";
const LINK_DRAFT: &str = "link";
const MOVE_LOCK: &str = "lock";

/// Returns the name of the directory that contains the mount point.
fn home_name(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    with_suffix(Path::new(&name), "-fuse")
}

/// Returns the target of a link whose daemon has the directory `home`.
fn target_in(home: &Path) -> PathBuf {
    home.join(MOUNT_POINT).join(VIEWS).join(ENTRANCE)
}

/// Returns the target of the link at `path` for a daemon with this local directory.
#[must_use]
pub fn link_target(path: &Path, local_directory: &Path) -> PathBuf {
    target_in(&local_directory.join(home_name(path)))
}

/// Returns the directory of the daemon that the link `path` belongs to.
fn home_of(path: &Path) -> PathBuf {
    let target = fs::read_link(path).unwrap_or_default();
    let home = target.ancestors().nth(3);
    match home.filter(|home| home.ends_with(home_name(path))) {
        Some(home) => path.with_file_name("").join(home),
        None => path.with_file_name(home_name(path)),
    }
}

/// Returns the database that the link `path` stands for, as its marker names it.
///
/// # Errors
///
/// Fails if the link's record exists but can't be read.
pub fn linked_database(path: &Path) -> io::Result<Option<String>> {
    let record = home_of(path).join(OWNER);
    Ok(Owner::load(&record)?.map(|owner| owner.database))
}

/// Returns whether a daemon is running for `path`.
pub fn has_daemon(path: &Path) -> io::Result<bool> {
    let home = match File::open(home_of(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        home => home?,
    };
    match home.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Creates a directory that every user can search, whatever the umask is.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Ok(()) => fs::set_permissions(path, fs::Permissions::from_mode(0o755)),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let is_directory = path.symlink_metadata()?.is_dir();
            let why = || io::Error::other("the file is in the way; move it away");
            is_directory.then_some(()).ok_or_else(why)
        }
        Err(error) => Err(error),
    }
}

/// An application's path, which no other daemon uses.
pub(crate) struct Place {
    path: PathBuf,
    home: PathBuf,
    target: PathBuf,
    /// Whether the daemons of other machines may use the same path.
    is_shared: bool,
    _lock: File,
}

impl Place {
    /// Locks the path on this machine.
    pub(crate) fn claim(path: &Path, local_directory: Option<&Path>) -> Result<Self, MountError> {
        let absolute = std::path::absolute(path).map_err(|error| MountError::path(path, error))?;
        let (Some(directory), Some(name), false) = (absolute.parent(), path.file_name(), {
            path.symlink_metadata().is_ok_and(|found| found.is_dir())
        }) else {
            let why = "it is a directory; specify the path of the database file";
            return Err(MountError::path(path, why));
        };
        let directory = directory.canonicalize();
        let path = (directory.map_err(|error| MountError::path(path, error))?).join(name);
        let linked_home = home_of(&path);
        if local_directory.is_none() && linked_home.parent() != path.parent() {
            let why = format!(
                "its link leads into a local directory; for a service, use `sqlrep exec SERVICE -- \
                 COMMAND`, and otherwise add --local-dir {}",
                linked_home.parent().unwrap_or(&linked_home).display()
            );
            return Err(MountError::path(&path, why));
        }
        let (home, target) = match local_directory {
            Some(directory) => {
                let failed = |error| MountError::path(directory, error);
                let directory = std::path::absolute(directory).map_err(failed)?;
                create_directory(&directory).map_err(failed)?;
                let home = directory.join(home_name(&path));
                (home.clone(), target_in(&home))
            }
            // A relative target also works where a container sees the directory.
            None => (
                path.with_file_name(home_name(&path)),
                target_in(&home_name(&path)),
            ),
        };
        let lock = create_directory(&home).and_then(|()| File::open(&home));
        let lock = lock.map_err(|error| MountError::path(&home, error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => MountError::path(&path, "another sqlrep mount uses it"),
            TryLockError::Error(error) => MountError::path(&home, error),
        })?;
        Ok(Self {
            path,
            home,
            target,
            is_shared: local_directory.is_some(),
            _lock: lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn mount_point(&self) -> PathBuf {
        self.home.join(MOUNT_POINT)
    }

    pub(crate) fn is_linked(&self) -> bool {
        fs::read_link(&self.path).is_ok_and(|target| target == self.target)
    }

    /// Assigns the path to `owner`, unless its link or an unfinished move is for another database.
    pub(crate) fn assign(&self, owner: &Owner) -> Result<(), MountError> {
        let record = self.home.join(OWNER);
        let failed = |error| MountError::path(&record, error);
        let is_linked = self.is_linked();
        let is_moving = has_tombstone(&self.path).map_err(|it| MountError::path(&self.path, it))?;
        match Owner::load(&record).map_err(failed)? {
            Some(former) if former == *owner => Ok(()),
            Some(former)
                if is_moving && (former.database != owner.database || !owner.succeeds(&former)) =>
            {
                let why = format!(
                    "the file's move was interrupted, and belongs to cluster {} and the marker of \
                     that time; use that marker, or delete {} to move the file into this database",
                    former.cluster,
                    record.display()
                );
                Err(MountError::path(&self.path, why))
            }
            Some(former) if is_linked && former.database != owner.database => {
                let why = "the link belongs to another database than the marker; to give the \
                           program this one, delete the link";
                Err(MountError::path(&self.path, why))
            }
            Some(former) if is_linked && !owner.succeeds(&former) => {
                let why = format!(
                    "the link belongs to cluster {}, but the node belongs to cluster {}; start the \
                     node with its former --data-dir, or with an empty one and --join; to give \
                     the program this cluster's database, as after a restore, delete the link",
                    former.cluster, owner.cluster
                );
                Err(MountError::path(&self.path, why))
            }
            _ => owner.store(&record).map_err(failed),
        }
    }

    /// Creates the link. No other file may be at its path.
    pub(crate) fn link(&self) -> Result<(), MountError> {
        if self.is_linked() {
            return Ok(());
        }
        let linked = match symlink(&self.target, &self.path) {
            // On shared storage, another machine may have been first.
            Err(_) if self.is_linked() => Ok(()),
            linked => linked.and_then(|()| sync_parent(&self.path)),
        };
        linked.map_err(|error| MountError::path(&self.path, error))
    }

    /// Waits until no other machine is moving the file at the path.
    pub(crate) fn begin_move(&self) -> io::Result<Drafts<'_>> {
        if !self.is_shared {
            return Ok(Drafts {
                place: self,
                directory: self.home.clone(),
                lock: None,
            });
        }
        let mut name = OsString::from(".sqlrep-move-");
        name.push(self.path.file_name().unwrap_or_default());
        let directory = self.path.with_file_name(name);
        create_directory(&directory)?;
        // NFS passes a lock to other machines only for a regular file that is open for writing.
        let mut options = File::options();
        let lock = (options.append(true).create(true)).open(directory.join(MOVE_LOCK))?;
        lock.lock()?;
        Ok(Drafts {
            place: self,
            directory,
            lock: Some(lock),
        })
    }
}

/// The directory in which a move prepares its files. It is on the file system of the path.
pub(crate) struct Drafts<'a> {
    place: &'a Place,
    directory: PathBuf,
    /// Exists if the directory serves only the move.
    lock: Option<File>,
}

impl Drafts<'_> {
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Puts the link in place of the file at its path, in one step.
    pub(crate) fn replace_with_link(&self) -> io::Result<()> {
        let draft = self.directory.join(LINK_DRAFT);
        remove_if_exists(&draft)?;
        symlink(&self.place.target, &draft)?;
        fs::rename(draft, &self.place.path)
    }
}

impl Drop for Drafts<'_> {
    fn drop(&mut self) {
        // After a failure, the lock's file must stay, or two machines could lock different ones.
        if self.lock.take().is_some()
            && self.place.is_linked()
            && let Err(error) = fs::remove_dir_all(&self.directory)
        {
            tracing::debug!(%error, "failed to delete the directory of a move");
        }
    }
}
