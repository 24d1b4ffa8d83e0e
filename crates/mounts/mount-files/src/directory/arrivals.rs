//! Notices the files that programs put into a mounted directory, or take out of it.
//!
//! inotify reports them whatever the program is linked with. Without it, the node finds a file only
//! when it starts, or when an application opens the file.

use sqlrep_user_file::paths::SIDE_FILES;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};
use tokio::time::Instant;

/// Time without a change after which no write-ahead log is expected to follow its database.
const QUIET: Duration = Duration::from_millis(500);

/// Maximum time for which a name waits for later files, such as the rest of an archive.
const DELAY_MAX: Duration = Duration::from_secs(60);

pub(super) struct Arrivals {
    directory: PathBuf,
    /// When the files of each database name last changed.
    changed: BTreeMap<String, Instant>,
    /// The same names, until their reservations have been looked at.
    pub(super) unseen: BTreeSet<String>,
    /// The new files that are still to be closed, and the number of their opens. A link has none.
    /// inotify merges equal events, so a reader can end the count early. An import that comes too
    /// early fails, or its original is reported as changed.
    new: BTreeMap<String, u32>,
    /// The file that was created last, and when it was created or finished.
    newest: Option<(String, Instant)>,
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
            unseen: BTreeSet::new(),
            new: BTreeMap::new(),
            newest: None,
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
        self.postpone(name, Duration::ZERO);
    }

    /// Like [`note`](Self::note), but the name settles only after `pause`, unless its files change.
    pub(super) fn postpone(&mut self, name: &str, pause: Duration) {
        (self.changed.entry(name.to_owned())).or_insert_with(|| Instant::now() + pause);
        self.unseen.insert(name.to_owned());
    }

    /// Returns whether the program that has created a file still has it open.
    pub(super) fn is_unfinished(&self, file: &str) -> bool {
        self.new.get(file).is_some_and(|opens| *opens > 0)
    }

    pub(super) fn has_unfinished_side_file(&self, name: &str) -> bool {
        (SIDE_FILES.iter()).any(|suffix| self.is_unfinished(&format!("{name}{suffix}")))
    }

    /// Returns the names whose files have changed, and are no longer changing.
    pub(super) fn take_settled(&mut self) -> io::Result<Vec<String>> {
        self.update()?;
        let is_busy =
            |(file, at): &&(String, Instant)| at.elapsed() < QUIET || self.is_unfinished(file);
        let busy = self.newest.as_ref().filter(is_busy).map(|(_, at)| *at);
        let delay = |at: Instant| match busy {
            Some(newest) if at <= newest => DELAY_MAX,
            _ => QUIET,
        };
        let settled = self
            .changed
            .extract_if(.., |_, at| at.elapsed() >= delay(*at));
        let mut names: Vec<String> = settled.map(|(name, _)| name).collect();
        // Closing the file brings its name back.
        names.retain(|name| !self.is_unfinished(name));
        Ok(names)
    }

    /// Takes in the queued events.
    #[cfg(target_os = "linux")]
    pub(super) fn update(&mut self) -> io::Result<()> {
        use rustix::fs::inotify::{ReadFlags, Reader};
        use sqlrep_user_file::paths::database_of;
        /// Twice the default length of the kernel's queue.
        const EVENTS_MAX: u32 = 1 << 15;

        let Some(inotify) = &self.inotify else {
            return Ok(());
        };
        let (mut buffer, mut count) = ([std::mem::MaybeUninit::uninit(); 4096], 0);
        let (mut reader, mut changed) = (Reader::new(inotify, &mut buffer), Vec::new());
        let now = Instant::now();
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
            if kind.intersects(ReadFlags::OPEN | ReadFlags::CLOSE_NOWRITE) {
                let Some(opens) = self.new.get_mut(name) else {
                    continue;
                };
                *opens = match kind.contains(ReadFlags::OPEN) {
                    true => opens.saturating_add(1),
                    false => opens.saturating_sub(1),
                };
                if *opens > 0 {
                    continue;
                }
            }
            changed.push(name.to_owned());
            let is_newest = match kind {
                ReadFlags::CREATE => self.new.insert(name.to_owned(), 0).is_none(),
                ReadFlags::ATTRIB => false,
                _ => {
                    self.new.remove(name).is_some()
                        && self.newest.as_ref().is_some_and(|it| it.0 == name)
                }
            };
            if is_newest {
                self.newest = Some((name.to_owned(), now));
            }
        }
        for name in changed.iter().map(|file| database_of(file)) {
            self.changed.insert(name.to_owned(), now);
            self.unseen.insert(name.to_owned());
        }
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
    let uses = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::ATTRIB;
    add_watch(&inotify, directory, names | uses | WatchFlags::EXCL_UNLINK)?;
    Ok(inotify)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use tokio::time::advance;

    async fn settled_after(arrivals: &mut Arrivals, time: Duration) -> Vec<String> {
        arrivals.update().unwrap();
        advance(time).await;
        arrivals.take_settled().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_waits_for_the_rest_of_an_archive() {
        let directory = tempfile::tempdir().unwrap();
        let mut arrivals = Arrivals::new(directory.path().to_owned());
        let create = |name| fs::File::create_new(directory.path().join(name)).unwrap();
        for name in ["a", "b", "c"] {
            drop(create(name));
            assert_eq!(settled_after(&mut arrivals, QUIET / 2).await, [""; 0]);
        }
        let large = create("d");
        assert_eq!(settled_after(&mut arrivals, QUIET * 9).await, [""; 0]);
        drop(large);
        let log = create("a-wal");
        assert_eq!(settled_after(&mut arrivals, QUIET * 9).await, [""; 0]);
        assert_eq!(
            settled_after(&mut arrivals, DELAY_MAX).await,
            ["a", "b", "c", "d"]
        );

        // A file that stays open doesn't delay later changes.
        fs::remove_file(directory.path().join("b")).unwrap();
        assert_eq!(settled_after(&mut arrivals, QUIET).await, ["b"]);
        drop(log);
        assert_eq!(settled_after(&mut arrivals, QUIET).await, ["a"]);
    }

    #[test]
    fn only_its_creator_keeps_a_file_unfinished() {
        let directory = tempfile::tempdir().unwrap();
        let mut arrivals = Arrivals::new(directory.path().to_owned());
        let [download, link] = ["download", "link"].map(|name| directory.path().join(name));
        let _creator = fs::File::create_new(&download).unwrap();
        fs::hard_link(&download, &link).unwrap();
        for path in [download, link] {
            fs::read(path).unwrap();
        }
        arrivals.update().unwrap();
        let unfinished = ["download", "link"].map(|name| arrivals.is_unfinished(name));
        assert_eq!(unfinished, [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_postponed_name_returns_early_if_its_file_changes() {
        let directory = tempfile::tempdir().unwrap();
        let mut arrivals = Arrivals::new(directory.path().to_owned());
        for name in ["a", "b"] {
            arrivals.postpone(name, QUIET * 9);
        }
        assert_eq!(settled_after(&mut arrivals, QUIET * 2).await, [""; 0]);
        fs::write(directory.path().join("b"), "").unwrap();
        assert_eq!(settled_after(&mut arrivals, QUIET).await, ["b"]);
        assert_eq!(settled_after(&mut arrivals, QUIET * 7).await, ["a"]);
    }
}
