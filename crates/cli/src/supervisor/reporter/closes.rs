//! Finds the files that an application's processes close after writing, with fanotify.
//!
//! A program with its own SQLite has no library that reports its databases, and a search of its
//! descriptors misses one that is open only for a request.

use super::processes::Processes;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The kernel opens each closed file for this process, which could hang on FUSE or on a network.
const LOCAL_KINDS: [&str; 9] = [
    "btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "xfs", "zfs",
];

pub(super) struct Closes(Fanotify);

impl Closes {
    /// Watches the local file systems that are mounted now. It requires `CAP_SYS_ADMIN`.
    pub(super) fn watch() -> io::Result<Self> {
        let flags = EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK;
        let fanotify = Fanotify::init(InitFlags::FAN_CLOEXEC, flags)?;
        let mounts = fs::read("/proc/self/mounts")?;
        for point in local_points(&String::from_utf8_lossy(&mounts)) {
            let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
            let mask = MaskFlags::FAN_CLOSE_WRITE;
            // Other mounts come and go.
            if let Err(error) = fanotify.mark(flags, mask, rustix::fs::CWD, Some(&*point)) {
                tracing::debug!(%error, point, "failed to watch a file system");
            }
        }
        Ok(Self(fanotify))
    }

    /// Waits until any process closes a file, and returns those of the `processes`.
    pub(super) fn next(&self, processes: &Processes) -> io::Result<Vec<PathBuf>> {
        let path_of = |event: &FanotifyEvent| {
            let process = Path::new("/proc").join(event.pid().to_string());
            let descriptor = event.fd().filter(|_| processes.includes(&process))?;
            fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd())).ok()
        };
        Ok(self.0.read_events()?.iter().filter_map(path_of).collect())
    }
}

fn local_points(mounts: &str) -> impl Iterator<Item = String> {
    mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?;
        let is_local = LOCAL_KINDS.contains(&fields.next()?);
        is_local.then(|| point.replace("\\040", " "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_file_systems_are_watched() {
        let mounts = "/dev/vda / ext4 rw 0 0\nsqlrep /a fuse rw 0 0\nb:/ /b nfs4 rw 0 0\n\
                      /dev/vdb /my\\040disk xfs rw 0 0\n";
        assert_eq!(Vec::from_iter(local_points(mounts)), ["/", "/my disk"]);
    }
}
