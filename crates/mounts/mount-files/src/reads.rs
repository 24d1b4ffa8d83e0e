//! Notices that another program has read a marker, as it does to copy its database.
//!
//! inotify reports every way of copying except `mmap`, whatever the program is linked with. It
//! doesn't identify the reader, so sqlrep's own reads must not count: the library maps the marker,
//! and the node reads it only after a change and then discards the event.
//!
//! A copy also goes unnoticed if it is made from another machine, from a snapshot, or while the
//! node isn't serving the mount.

use sqlrep_user_file::{Version, version};
use std::fs;
use std::io;
use std::path::Path;

#[derive(Default)]
pub(super) struct ReadWatch {
    /// The version of the file that has passed its check.
    checked: Option<Version>,
    #[cfg(target_os = "linux")]
    inotify: Option<std::os::fd::OwnedFd>,
}

impl ReadWatch {
    /// Returns whether another program has read the file since the last call. Calls `check`, which
    /// may read the file, unless this version of the file has already passed it.
    pub(super) fn poll(
        &mut self,
        path: &Path,
        check: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<bool> {
        let was_read = self.take_events()? && self.checked.is_some();
        // The check or its caller reports why the file is inaccessible.
        let found = fs::symlink_metadata(path).ok().map(version);
        if found.is_none() || found != self.checked {
            self.reset();
            check()?;
            if found.is_some()
                && let Err(error) = self.watch(path)
            {
                let path = path.display();
                tracing::warn!(%path, %error, "failed to watch a marker for copies with inotify");
            }
            self.take_events()?;
            self.checked = found;
        }
        Ok(was_read)
    }

    /// Makes the next poll ignore earlier reads and check the file again.
    pub(super) fn reset(&mut self) {
        self.checked = None;
    }
}

#[cfg(target_os = "linux")]
impl ReadWatch {
    fn watch(&mut self, path: &Path) -> io::Result<()> {
        use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};

        let inotify = match &mut self.inotify {
            Some(existing) => existing,
            absent => absent.insert(init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?),
        };
        // The kernel removes the watch of a replaced file.
        add_watch(inotify, path, WatchFlags::ACCESS)?;
        Ok(())
    }

    /// Returns whether the queued events include a read. The kernel merges repeated events, so one
    /// buffer has room for all of them.
    fn take_events(&self) -> io::Result<bool> {
        use rustix::fs::inotify::{ReadFlags, Reader};

        let Some(inotify) = &self.inotify else {
            return Ok(false);
        };
        let mut buffer = [std::mem::MaybeUninit::uninit(); 1024];
        let (mut events, mut was_read) = (Reader::new(inotify, &mut buffer), false);
        loop {
            match events.next() {
                Err(rustix::io::Errno::WOULDBLOCK) => return Ok(false),
                event => was_read |= event?.events().contains(ReadFlags::ACCESS),
            }
            if events.is_buffer_empty() {
                return Ok(was_read);
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
impl ReadWatch {
    fn watch(&mut self, _: &Path) -> io::Result<()> {
        Err(io::Error::other(
            "that requires Linux; a copy of a marker contains no data, so use sqlrep backup",
        ))
    }

    fn take_events(&self) -> io::Result<bool> {
        Ok(false)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_reads_by_others_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let (path, other) = (directory.path().join("a"), directory.path().join("b"));
        let mut watch = ReadWatch::default();
        let check = || match fs::read_to_string(&path)?.as_str() {
            "marker" => Ok(()),
            _ => Err(io::Error::other("replaced")),
        };
        for _ in 0..2 {
            fs::write(&other, "marker").unwrap();
            fs::rename(&other, &path).unwrap();
            assert!(!watch.poll(&path, check).unwrap());
            fs::File::open(&path).unwrap();
            assert!(!watch.poll(&path, check).unwrap());
            fs::copy(&path, &other).unwrap();
            assert!(watch.poll(&path, check).unwrap());
            assert!(!watch.poll(&path, check).unwrap());
        }

        // Some backup programs restore the file's times, which makes it a new version.
        fs::read(&path).unwrap();
        let file = fs::File::open(&path).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(watch.poll(&path, check).unwrap());

        fs::write(&path, "a database").unwrap();
        for _ in 0..2 {
            assert!(watch.poll(&path, check).is_err());
        }
        fs::write(&path, "marker").unwrap();
        for _ in 0..2 {
            assert!(!watch.poll(&path, check).unwrap());
        }

        fs::read(&path).unwrap();
        watch.reset();
        assert!(!watch.poll(&path, check).unwrap());
    }
}
