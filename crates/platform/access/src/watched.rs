//! A value that is built from files and rebuilt when one of them changes.
//!
//! The files are checked on access, at most once per second, so no background task or timer is
//! needed. While the files are inconsistent, such as between the updates of a certificate and its
//! key, the previous value stays in effect.
//!
//! Deriving a key from a secret is as slow as hashing a password. Async code should therefore use
//! [`current`](Watched::current) or [`latest`](Watched::latest), which don't block its thread.

use crate::AccessError;
use sqlrep_env::Lock;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Minimum interval between checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A file's modification time and size, or `None` if the file doesn't exist.
type Stamp = Option<(SystemTime, u64)>;

type Builder<T> = Box<dyn Fn() -> Result<T, AccessError> + Send + Sync>;

/// The value of some files. Internal to sqlrep.
pub struct Watched<T>(Arc<Inner<T>>);

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Inner<T> {
    files: Vec<PathBuf>,
    build: Builder<T>,
    /// It stays locked while the files are read.
    state: Lock<State<T>>,
    /// A copy of the state's value.
    latest: Lock<Arc<T>>,
    is_checking: AtomicBool,
}

struct State<T> {
    value: Arc<T>,
    /// The stamps of the files when the value was built.
    stamps: Vec<Stamp>,
    checked_at: Instant,
    /// The last reload error, remembered so that it is logged only once.
    last_error: String,
}

fn read_stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.modified().ok()?, found.len()))
    };
    files.iter().map(stamp).collect()
}

impl<T> Watched<T> {
    pub fn new(
        files: impl IntoIterator<Item = impl AsRef<Path>>,
        build: impl Fn() -> Result<T, AccessError> + Send + Sync + 'static,
    ) -> Result<Self, AccessError> {
        let files: Vec<PathBuf> = files
            .into_iter()
            .map(|file| file.as_ref().to_owned())
            .collect();
        // Take the stamps before reading the files, so that a concurrent change is detected later.
        let stamps = read_stamps(&files);
        let state = State {
            value: Arc::new(build()?),
            stamps,
            checked_at: Instant::now(),
            last_error: String::new(),
        };
        Ok(Self(Arc::new(Inner {
            files,
            build: Box::new(build),
            latest: Lock::new(state.value.clone()),
            state: Lock::new(state),
            is_checking: AtomicBool::new(false),
        })))
    }

    #[must_use]
    pub fn get(&self) -> Arc<T> {
        self.0.get()
    }

    /// Returns why the current contents of the files are not in effect, if they aren't.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.0.get();
        let state = self.0.state();
        (!state.last_error.is_empty()).then(|| {
            let error = &state.last_error;
            format!("failed to reload a changed file, so the next start will fail: {error}")
        })
    }

    /// Like [`get`](Self::get), but checks and reloads the files on the blocking thread pool.
    pub(crate) async fn current(&self) -> Arc<T>
    where
        T: Send + Sync + 'static,
    {
        if let Some(value) = self.0.cached() {
            return value;
        }
        let inner = self.0.clone();
        let reloaded = tokio::task::spawn_blocking(move || inner.get()).await;
        // If the reload panicked or the runtime is shutting down, keep the previous value.
        reloaded.unwrap_or_else(|_| self.0.latest().clone())
    }

    /// Like [`current`](Self::current), but returns the previous value instead of waiting for the
    /// check. Outside a runtime, it blocks like [`get`](Self::get).
    #[cfg_attr(
        not(feature = "users"),
        allow(dead_code, reason = "TLS waits for the check")
    )]
    pub(crate) fn latest(&self) -> Arc<T>
    where
        T: Send + Sync + 'static,
    {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return self.get();
        };
        if self.0.cached().is_none() && !self.0.is_checking.swap(true, Ordering::Relaxed) {
            let inner = self.0.clone();
            runtime.spawn_blocking(move || {
                inner.get();
                inner.is_checking.store(false, Ordering::Relaxed);
            });
        }
        self.0.latest().clone()
    }
}

impl<T> Inner<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }

    fn latest(&self) -> MutexGuard<'_, Arc<T>> {
        self.latest.lock()
    }

    /// Returns the cached value, unless a check is due or in progress.
    fn cached(&self) -> Option<Arc<T>> {
        let state = self.state.try_lock()?;
        (state.checked_at.elapsed() < CHECK_INTERVAL).then(|| state.value.clone())
    }

    fn get(&self) -> Arc<T> {
        let mut state = self.state();
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.checked_at = Instant::now();
            let now = read_stamps(&self.files);
            match now == state.stamps {
                true => state.last_error.clear(),
                false => self.reload(&mut state, now),
            }
        }
        state.value.clone()
    }

    fn reload(&self, state: &mut State<T>, now: Vec<Stamp>) {
        let file = self.files.first().map(|file| file.display().to_string());
        match (self.build)() {
            Ok(value) => {
                tracing::info!(file, "reloaded a changed file");
                (state.value, state.stamps) = (Arc::new(value), now);
                *self.latest() = state.value.clone();
                state.last_error.clear();
            }
            Err(error) => {
                let message = error.to_string();
                if message != state.last_error {
                    tracing::warn!(file, error = %message, "failed to reload a changed file; keeping the previous configuration");
                    state.last_error = message;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changed_file_is_reloaded_unless_invalid() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        std::fs::write(&path, "1").unwrap();
        let number = {
            let path = path.clone();
            move || {
                let text = crate::text::read(&path)?;
                let wrong = |_| AccessError::Tls("not a number".to_owned());
                text.parse::<u32>().map_err(wrong)
            }
        };
        let watched = Watched::new([&path], number).unwrap();
        for (text, expected) in [("22", 22), ("333", 333), ("bad!", 333), ("55555", 55555)] {
            std::fs::write(&path, text).unwrap();
            tokio::time::advance(CHECK_INTERVAL).await;
            assert_eq!(*watched.current().await, expected);
            assert_eq!(*watched.get(), expected);
            assert_eq!(watched.failure().is_some(), text == "bad!");
        }
        std::fs::remove_file(&path).unwrap();
        tokio::time::advance(CHECK_INTERVAL).await;
        assert_eq!(*watched.get(), 55555);
    }

    #[tokio::test(start_paused = true)]
    async fn latest_value_does_not_wait_for_a_file_that_hangs() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (contents, reads) = std::sync::mpsc::channel();
        let reads = Lock::new(reads);
        contents.send(1).unwrap();
        let read = move || Ok(reads.lock().recv().unwrap());
        let watched = Watched::new([file.path()], read).unwrap();
        std::fs::write(file.path(), "changed").unwrap();
        tokio::time::advance(CHECK_INTERVAL).await;
        assert_eq!([*watched.latest(), *watched.latest()], [1, 1]);
        contents.send(2).unwrap();
        assert_eq!([*watched.current().await, *watched.latest()], [2, 2]);
    }
}
