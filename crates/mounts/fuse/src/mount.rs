//! Starts and stops the file system.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::{fs, io};

use fuser::{Config, SessionACL};
use nix::unistd::{SysconfVar, sysconf};
use sqlrep_extension::direct::{Connection, create_database, greet, read_marker};
use sqlrep_pages_wire::{BeginMode, Marker, Welcome};
use sqlrep_user_file::UserFile;

use crate::attachment::{self, Attachment};
use crate::attributes::Access;
use crate::dispatch::THREADS;
use crate::error::MountError;
use crate::filesystem::ViewFilesystem;
use crate::move_in::move_in;
use crate::names::VIEWS;
use crate::open_views::{OpenViews, lock};
use crate::owner::Owner;
use crate::place::Place;
use crate::probe::Probe;
use crate::sizes::Sizes;
use crate::view::{Caches, Shared};
use crate::volume::Volume;

/// A mounted file system, which serves one cluster. The process must not open the database itself.
/// Dropping it detaches the file system, whose open connections work until the process exits.
/// A start removes the mount that a killed daemon has left.
pub struct Mount {
    _attachment: Attachment,
    session: JoinHandle<io::Result<()>>,
    place: Place,
    shared: Arc<Shared>,
}

/// The options that all mounts of a daemon share.
#[derive(Default)]
pub struct MountOptions {
    /// Whether commits are rejected until [`Mount::set_generation`].
    pub is_singleton: bool,
    /// The place of the daemon's own files, if they must not be next to the application's paths.
    pub local_directory: Option<PathBuf>,
    /// The socket of the [helper](crate::helper) for `local_directory`.
    pub helper: Option<PathBuf>,
    /// The user and group that own the files, if the daemon runs as root.
    pub owner: Option<(u32, u32)>,
}

/// What must be done for every mount of the process before the first one opens `/dev/fuse`.
struct Prepared {
    marker: Marker,
    place: Place,
    probe: Probe,
}

impl Prepared {
    fn new(marker: &Path, path: &Path, options: &MountOptions) -> Result<Self, MountError> {
        let marker = read_marker(marker).map_err(|cause| MountError::Marker {
            path: marker.to_owned(),
            cause,
        })?;
        if marker.begin == BeginMode::Immediate {
            tracing::warn!(
                "--mount-begin=immediate has no effect here, because FUSE doesn't see BEGIN"
            );
        }
        let place = Place::claim(path, options.local_directory.as_deref())?;
        if options.helper.is_none() {
            attachment::prepare(&place.mount_point())?;
        }
        // The thread keeps a copy of every descriptor that is open now.
        let probe = Probe::start(place.mount_point().join(VIEWS)).map_err(MountError::Fuse)?;
        Ok(Self {
            marker,
            place,
            probe,
        })
    }
}

impl Mount {
    /// Makes `path` a link to the database of the node that has `marker` as its mount.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable, if FUSE is unavailable, or if another file is at `path`
    /// and can't become the cluster's database.
    pub fn start(marker: &Path, path: &Path) -> Result<Self, MountError> {
        let options = MountOptions::default();
        Self::finish(Prepared::new(marker, path, &options)?, &options)
    }

    /// Like [`start`](Self::start), for several pairs of a marker and a path.
    pub fn start_all(
        pairs: &[[PathBuf; 2]],
        options: &MountOptions,
    ) -> Result<Vec<Self>, MountError> {
        let prepared = pairs
            .iter()
            .map(|[marker, path]| Prepared::new(marker, path, options));
        let prepared: Vec<_> = prepared.collect::<Result<_, _>>()?;
        let finish = |prepared| Self::finish(prepared, options);
        let mounts: Vec<_> = prepared.into_iter().map(finish).collect::<Result<_, _>>()?;
        if let Some(first) = mounts.first() {
            let links = mounts.iter().map(|it| it.place.path());
            let watched = crate::neighbors::watch(links, Arc::downgrade(&first.shared));
            watched.map_err(|error| MountError::path(first.place.path(), error))?;
        }
        Ok(mounts)
    }

    /// Makes the commits of later connections require this generation of a singleton.
    pub fn set_generation(&self, generation: u64) {
        *lock(&self.shared.generation) = Some(generation);
    }

    fn finish(prepared: Prepared, options: &MountOptions) -> Result<Self, MountError> {
        let Prepared {
            mut marker,
            place,
            probe,
        } = prepared;
        let (marker_path, path) = (marker.path.clone(), place.path().to_owned());
        let failed = |cause| MountError::Marker {
            path: marker_path.clone(),
            cause,
        };
        // The move reports why a file can't be read.
        if !marker.database.is_empty() && matches!(UserFile::open(&path), Ok(Some(_))) {
            create_database(&marker).map_err(failed)?;
        }
        let welcome = greet(&mut marker).map_err(failed)?;
        place
            .assign(&Owner::of(&marker).map_err(|error| MountError::path(&marker.path, error))?)?;
        // FUSE must be known to work before the application's file is moved.
        let page_bytes = kernel_page_bytes().map_err(MountError::Fuse)?;
        let caches = Caches::new(page_bytes, welcome.page_size);
        let shared = Arc::new(Shared::new(marker.clone(), caches));
        *lock(&shared.generation) = options.is_singleton.then_some(0);
        let mount = Self::serve(place, shared, &welcome, probe, options)?;
        if !mount.place.is_linked() {
            let mut pages = Connection::new(marker.clone());
            let moved = move_in(&mount.place, &mut pages, &welcome, &marker.database);
            moved.map_err(|cause| MountError::MoveIn {
                path,
                cause: cause.to_string(),
            })?;
        }
        mount.place.link()?;
        Ok(mount)
    }

    fn serve(
        place: Place,
        shared: Arc<Shared>,
        welcome: &Welcome,
        probe: Probe,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        let marker = &shared.marker;
        let (mut access, acl) = access(&marker.socket, welcome)?;
        if let Some((user, group)) = options.owner {
            (access.user, access.group, access.mode) = (user, group, 0o600);
        }
        let mut config = Config::default();
        (config.acl, config.n_threads) = (acl, Some(THREADS));
        let sizes = Sizes::new(marker.clone(), welcome.page_size);
        let notifier = Arc::new(OnceLock::new());
        let views = OpenViews::new(shared.clone(), probe, notifier.clone());
        let filesystem =
            ViewFilesystem::new(access, views, sizes, Volume::new(place.path().to_owned()));
        let helper = options.helper.as_deref();
        let attached = attachment::attach(filesystem, &place.mount_point(), config, helper);
        let (session, attachment) = attached.map_err(MountError::Fuse)?;
        notifier.get_or_init(|| session.notifier());
        let session = std::thread::Builder::new().spawn(move || session.run());
        Ok(Self {
            _attachment: attachment,
            session: session.map_err(MountError::Fuse)?,
            place,
            shared,
        })
    }

    /// Returns whether an error has made the mount reject all transactions.
    #[must_use]
    pub fn is_disabled(&self) -> bool {
        self.shared.is_disabled()
    }

    /// Returns why programs can no longer open the database, if there is a reason.
    #[must_use]
    pub fn problem(&self) -> Option<&'static str> {
        if self.session.is_finished() {
            Some("the file system was unmounted")
        } else if self.shared.is_disabled() {
            Some("an earlier error has disabled the mount")
        } else if !self.place.is_linked() {
            Some("a program has deleted or replaced the link; a file at its path isn't replicated")
        } else if self.has_other_cluster() {
            Some("the node now belongs to another cluster, so the program must start again")
        } else {
            None
        }
    }

    /// A marker that is missing or names no cluster belongs to a node that is stopped or starting.
    fn has_other_cluster(&self) -> bool {
        read_marker(&self.shared.marker.path)
            .is_ok_and(|now| !now.cluster.is_empty() && now.cluster != self.shared.marker.cluster)
    }
}

fn kernel_page_bytes() -> io::Result<u64> {
    let bytes = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|it| u64::try_from(it).ok());
    bytes.ok_or_else(|| io::Error::other("the system doesn't report its page size"))
}

/// Gives access to those who can use the node's socket, as far as the kernel allows. It lets other
/// users into a mount only if root has made it.
fn access(socket: &Path, welcome: &Welcome) -> Result<(Access, SessionACL), MountError> {
    let socket = fs::metadata(socket).map_err(|error| MountError::path(socket, error))?;
    let mut access = Access {
        user: socket.uid(),
        group: socket.gid(),
        mode: (socket.mode() & 0o666) as u16,
        is_read_only: welcome.read_only,
    };
    let user = nix::unistd::geteuid();
    if user.is_root() {
        return Ok((access, SessionACL::All));
    }
    (access.user, access.group) = (user.as_raw(), nix::unistd::getegid().as_raw());
    access.mode = 0o600;
    Ok((access, SessionACL::Owner))
}
