//! Notices the files that programs put into a mounted directory, or take out of it.
//!
//! inotify reports them whatever the program is linked with. Without it, the node finds a file only
//! when it starts, or when an application opens the file.

use super::original::SIDE_FILES;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};
use tokio::time::Instant;

/// Time without a change after which no write-ahead log is expected to follow its database.
const QUIET: Duration = Duration::from_millis(500);

pub(super) struct Arrivals {
    directory: PathBuf,
    /// When the files of each database name last changed.
    changed: BTreeMap<String, Instant>,
    /// The new files that haven't been closed yet, and whether they were opened. A link isn't.
    new: BTreeMap<String, bool>,
    #[cfg(target_os = "linux")]
    inotify: Option<std::os::fd::OwnedFd>,
}

impl Arrivals {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            #[cfg(target_os = "linux")]
            inotify: (watch(&directory).inspect_err(|error| {
                let path = directory.display();
                tracing::warn!(%path, %error, "failed to watch a mounted directory with inotify");
            }))
            .ok(),
            directory,
            changed: BTreeMap::new(),
            new: BTreeMap::new(),
        }
    }

    /// Returns the names of all files in the directory.
    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    /// Records that the files of a name must be looked at again.
    pub(super) fn note(&mut self, name: &str) {
        (self.changed.entry(name.to_owned())).or_insert_with(Instant::now);
    }

    /// Returns whether the program that has created a file still has it open.
    pub(super) fn is_unfinished(&self, file: &str) -> bool {
        self.new.get(file) == Some(&true)
    }

    pub(super) fn has_unfinished_side_file(&self, name: &str) -> bool {
        (SIDE_FILES.iter()).any(|suffix| self.is_unfinished(&format!("{name}{suffix}")))
    }

    /// Returns the names whose files have changed, and are no longer changing.
    pub(super) fn take_settled(&mut self) -> io::Result<Vec<String>> {
        self.update()?;
        let settled = self.changed.extract_if(.., |_, at| at.elapsed() >= QUIET);
        let mut names: Vec<String> = settled.map(|(name, _)| name).collect();
        // Closing the file brings its name back.
        names.retain(|name| !self.is_unfinished(name) && !self.has_unfinished_side_file(name));
        Ok(names)
    }

    /// Takes in the queued events.
    #[cfg(target_os = "linux")]
    pub(super) fn update(&mut self) -> io::Result<()> {
        use super::original::database_of;
        use rustix::fs::inotify::{ReadFlags, Reader};
        /// Twice the default length of the kernel's queue.
        const EVENTS_MAX: u32 = 1 << 15;

        let Some(inotify) = &self.inotify else {
            return Ok(());
        };
        let (mut buffer, mut count) = ([std::mem::MaybeUninit::uninit(); 4096], 0);
        let (mut reader, mut changed) = (Reader::new(inotify, &mut buffer), Vec::new());
        // Programs can cause events faster than they are taken in.
        while count < EVENTS_MAX || !reader.is_buffer_empty() {
            count += 1;
            let event = match reader.next() {
                Err(rustix::io::Errno::WOULDBLOCK) => break,
                event => event?,
            };
            let (kind, name) = (event.events(), event.file_name());
            if kind.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.new.clear();
                changed = self.list()?;
            }
            let Some(name) = name.and_then(|name| name.to_str().ok()) else {
                continue;
            };
            if kind.contains(ReadFlags::OPEN) {
                if let Some(is_open) = self.new.get_mut(name) {
                    *is_open = true;
                }
            } else if kind.contains(ReadFlags::CREATE) {
                self.new.insert(name.to_owned(), false);
                changed.push(name.to_owned());
            } else if self.new.remove(name).is_some() || !kind.contains(ReadFlags::CLOSE_NOWRITE) {
                changed.push(name.to_owned());
            }
        }
        let names = changed.iter().map(|file| database_of(file).to_owned());
        (self.changed).extend(names.map(|name| (name, Instant::now())));
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn update(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn watch(directory: &std::path::Path) -> io::Result<std::os::fd::OwnedFd> {
    use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};

    let inotify = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
    let uses = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::EXCL_UNLINK;
    add_watch(&inotify, directory, names | uses)?;
    Ok(inotify)
}
