//! A value that is built from files and rebuilt when one of them changes.
//!
//! The files are checked on access, at most once per second, so no background task or timer is
//! needed. While the files are inconsistent, such as between the updates of a certificate and its
//! key, the previous value stays in effect.
//!
//! Deriving a key from a secret is as slow as hashing a password. Async code should therefore use
//! [`current`](Watched::current), which doesn't block its thread.

use crate::AccessError;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Minimum interval between checks for changed files.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A file's modification time and size, or `None` if the file doesn't exist.
type Stamp = Option<(SystemTime, u64)>;

type Make<T> = Box<dyn Fn() -> Result<T, AccessError> + Send + Sync>;

pub(crate) struct Watched<T>(Arc<Inner<T>>);

struct Inner<T> {
    files: Vec<PathBuf>,
    make: Make<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    made: Arc<T>,
    /// The stamps of the files when the value was built.
    of: Vec<Stamp>,
    looked: Instant,
    /// The last reload error, remembered so that it is logged only once.
    complaint: String,
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.modified().ok()?, found.len()))
    };
    files.iter().map(stamp).collect()
}

impl<T> Watched<T> {
    pub(crate) fn new(
        files: impl IntoIterator<Item = impl AsRef<Path>>,
        make: impl Fn() -> Result<T, AccessError> + Send + Sync + 'static,
    ) -> Result<Self, AccessError> {
        let files: Vec<PathBuf> = files
            .into_iter()
            .map(|file| file.as_ref().to_owned())
            .collect();
        // Take the stamps before reading the files, so that a concurrent change is detected later.
        let of = stamps(&files);
        let state = State {
            made: Arc::new(make()?),
            of,
            looked: Instant::now(),
            complaint: String::new(),
        };
        Ok(Self(Arc::new(Inner {
            files,
            make: Box::new(make),
            state: Mutex::new(state),
        })))
    }

    pub(crate) fn get(&self) -> Arc<T> {
        self.0.get()
    }

    /// Like [`get`](Self::get), but checks and reloads the files on the blocking thread pool.
    pub(crate) async fn current(&self) -> Arc<T>
    where
        T: Send + Sync + 'static,
    {
        if let Some(made) = self.0.at_hand() {
            return made;
        }
        let inner = self.0.clone();
        let looked = tokio::task::spawn_blocking(move || inner.get()).await;
        // If the reload panicked or the runtime is shutting down, keep the previous value.
        looked.unwrap_or_else(|_| self.0.state().made.clone())
    }
}

impl<T> Inner<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        // Poisoning is harmless: a reload that panics hasn't modified the state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached value, unless a check is due or in progress.
    fn at_hand(&self) -> Option<Arc<T>> {
        let state = match self.state.try_lock() {
            Ok(state) => state,
            Err(TryLockError::Poisoned(state)) => state.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        (state.looked.elapsed() < LOOK_INTERVAL).then(|| state.made.clone())
    }

    fn get(&self) -> Arc<T> {
        let mut state = self.state();
        if state.looked.elapsed() >= LOOK_INTERVAL {
            state.looked = Instant::now();
            let now = stamps(&self.files);
            if now != state.of {
                self.renew(&mut state, now);
            }
        }
        state.made.clone()
    }

    fn renew(&self, state: &mut State<T>, now: Vec<Stamp>) {
        let file = self.files.first().map(|file| file.display().to_string());
        match (self.make)() {
            Ok(made) => {
                tracing::info!(file, "reloaded a changed file");
                (state.made, state.of) = (Arc::new(made), now);
                state.complaint.clear();
            }
            Err(error) => {
                let complaint = error.to_string();
                if complaint != state.complaint {
                    tracing::warn!(file, error = %complaint, "failed to reload a changed file; keeping the previous configuration");
                    state.complaint = complaint;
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
            tokio::time::advance(LOOK_INTERVAL).await;
            assert_eq!(*watched.current().await, expected);
            assert_eq!(*watched.get(), expected);
        }
        std::fs::remove_file(&path).unwrap();
        tokio::time::advance(LOOK_INTERVAL).await;
        assert_eq!(*watched.get(), 55555);
    }
}
