//! Mounts for a daemon whose sandbox forbids that, as systemd's `NoNewPrivileges=yes` does.
//!
//! Only the units that release 0.1.7 wrote use a helper, until `sqlrep init` converts them.
//! The service manager starts a helper outside the sandbox for each connection to a socket. It has
//! the daemon's user, and leaves the privileged work and its checks to `fusermount3`. The mount
//! propagates into the sandbox, which therefore stays as it is.
//!
//! ```text
//! daemon: the name of its directory, and a NUL byte
//! helper: one byte with the descriptor of /dev/fuse, or the text of an error
//! daemon: closes the connection, upon which the helper unmounts
//! ```

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::attachment;
use crate::place::MOUNT_POINT;

const OPTIONS: &str = "fsname=sqlrep,default_permissions,noatime,nosuid,nodev";

/// The file that a helper locks until it has unmounted, so that it never removes a later mount.
const LOCK: &str = "helper";

const MESSAGE_BYTES_MAX: u64 = 4096;

/// Asks the helper at `socket` to mount `point`. Returns the device and the connection.
pub(crate) fn request(socket: &Path, point: &Path) -> io::Result<(OwnedFd, UnixStream)> {
    let mut connection = UnixStream::connect(socket).map_err(|error| {
        io::Error::other(format!(
            "failed to connect to {}: {error}",
            socket.display()
        ))
    })?;
    let name = point.parent().and_then(Path::file_name).unwrap_or_default();
    connection.write_all(&[name.as_bytes(), &[0]].concat())?;

    let mut first = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let buffers = &mut [IoSliceMut::new(&mut first)];
    let received = recvmsg(&connection, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    if let Some(device) = device {
        return Ok((device, connection));
    }
    let mut message = first[..received.bytes].to_vec();
    (connection.take(MESSAGE_BYTES_MAX)).read_to_end(&mut message)?;
    Err(io::Error::other(match message.is_empty() {
        true => "the helper exited without a response".to_owned(),
        false => String::from_utf8_lossy(&message).into_owned(),
    }))
}

/// Serves one daemon whose local directory is `directory`, and returns when it has unmounted.
///
/// # Errors
///
/// Fails if the request is invalid, or if `fusermount3` fails.
pub fn serve(mut connection: UnixStream, directory: &Path) -> io::Result<()> {
    let (point, _lock) = match mount(&connection, directory) {
        Ok(mounted) => mounted,
        Err(error) => {
            write!(connection, "{error}")?;
            return Err(error);
        }
    };
    let closed = io::copy(&mut connection, &mut io::sink());
    attachment::detach(&point)?;
    closed.map(drop)
}

fn mount(connection: &UnixStream, directory: &Path) -> io::Result<(PathBuf, File)> {
    let mut name = Vec::new();
    BufReader::new(connection.take(MESSAGE_BYTES_MAX)).read_until(0, &mut name)?;
    let name = OsStr::from_bytes(name.strip_suffix(&[0]).unwrap_or_default());
    if Path::new(name).file_name() != Some(name) {
        return Err(io::Error::other("the request isn't a directory's name"));
    }
    let home = directory.join(name);
    let lock = File::create(home.join(LOCK))?;
    lock.lock()?;
    let point = home.join(MOUNT_POINT);
    attachment::prepare(&point).map_err(io::Error::other)?;
    // `fusermount3` sends the device on the descriptor that this variable names.
    let output = Command::new("fusermount3")
        .args(["-o", OPTIONS, "--"])
        .arg(&point)
        .env("_FUSE_COMMFD", "0")
        .stdin(OwnedFd::from(connection.try_clone()?))
        .output()
        .map_err(|error| io::Error::other(format!("failed to run fusermount3: {error}")))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(message.trim().to_owned()));
    }
    Ok((point, lock))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_cannot_leave_the_local_directory() {
        let directory = tempfile::tempdir().unwrap();
        for request in ["..\0", "/etc\0", "a/b\0", "\0"] {
            let (mut daemon, helper) = UnixStream::pair().unwrap();
            daemon.write_all(request.as_bytes()).unwrap();
            serve(helper, directory.path()).unwrap_err();
            let response = io::read_to_string(daemon).unwrap();
            assert_eq!(response, "the request isn't a directory's name");
        }
    }
}
