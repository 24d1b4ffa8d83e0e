//! Attaches a file system to its mount point, directly or through a [helper](crate::helper).

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use fuser::{Config, MountOption, Session, SessionUnmounter};
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};

use crate::error::MountError;
use crate::filesystem::ViewFilesystem;
use crate::helper;
use crate::place::create_directory;

/// Dropping it detaches the file system. Open connections work until the process exits.
pub(crate) enum Attachment {
    Direct(SessionUnmounter),
    /// The helper unmounts when this connection is closed.
    Helper {
        _connection: UnixStream,
    },
}

/// Creates the mount point, in place of the mount that a killed daemon has left.
pub(crate) fn prepare(point: &Path) -> Result<(), MountError> {
    let prepared = detach_stale(point).and_then(|()| create_directory(point));
    prepared.map_err(|error| MountError::path(point, error))
}

/// Without a `helper`, the mount point must have been [prepared](prepare).
pub(crate) fn attach(
    filesystem: ViewFilesystem,
    point: &Path,
    mut config: Config,
    helper: Option<&Path>,
) -> io::Result<(Session<ViewFilesystem>, Attachment)> {
    if let Some(socket) = helper {
        let (device, connection) = helper::request(socket, point)?;
        let session = Session::from_fd(filesystem, device, config.acl, config)?;
        let attachment = Attachment::Helper {
            _connection: connection,
        };
        return Ok((session, attachment));
    }
    // `helper::OPTIONS` has the same options.
    config.mount_options = vec![
        MountOption::FSName("sqlrep".into()),
        MountOption::DefaultPermissions,
        MountOption::NoAtime,
    ];
    let mut session = Session::new(filesystem, point, &config)?;
    let attachment = Attachment::Direct(session.unmount_callable());
    Ok((session, attachment))
}

impl Drop for Attachment {
    fn drop(&mut self) {
        if let Self::Direct(unmounter) = self
            && let Err(error) = unmounter.unmount()
        {
            tracing::warn!(%error, "failed to unmount; the next start removes the mount");
        }
    }
}

fn detach_stale(point: &Path) -> io::Result<()> {
    match statfs(point) {
        Err(Errno::ENOTCONN | Errno::ECONNABORTED) => detach(point),
        // The kernel answers by itself for another user's mount.
        Ok(found) if found.filesystem_type() == FUSE_SUPER_MAGIC && found.block_size() == 0 => {
            detach(point)
        }
        _ => Ok(()),
    }
}

pub(crate) fn detach(point: &Path) -> io::Result<()> {
    match umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Err(Errno::EPERM) => {}
        detached => return Ok(detached?),
    }
    let status = Command::new("fusermount3").arg("-uz").arg(point).status();
    match status.is_ok_and(|status| status.success()) {
        true => Ok(()),
        false => Err(io::Error::other(
            "failed to remove a stale mount; run `umount -l` on it as root",
        )),
    }
}
