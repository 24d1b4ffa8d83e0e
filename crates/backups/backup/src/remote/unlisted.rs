//! Remembers the objects that this process has uploaded until a listing shows them. Some stores
//! list an object only seconds after it can be read, and the backup would seem damaged meanwhile.

use object_store::path::Path;
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Time after which an object that isn't listed counts as lost, because no restore would find it.
const LAG_MAX: Duration = Duration::from_secs(60);

/// Maximum number of objects that are remembered.
const OBJECTS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Unlisted(Lock<BTreeMap<Path, Instant>>);

impl Unlisted {
    pub(super) fn add(&self, path: Path) {
        let mut objects = self.0.lock();
        if objects.len() < OBJECTS_MAX {
            objects.insert(path, Instant::now());
        }
    }

    pub(super) fn remove(&self, path: &Path) {
        self.0.lock().remove(path);
    }

    pub(super) fn below(&self, directory: &Path) -> Vec<Path> {
        let mut objects = self.0.lock();
        objects.retain(|_, uploaded| uploaded.elapsed() <= LAG_MAX);
        let paths = objects.keys().filter(|path| path.prefix_matches(directory));
        paths.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_table_drains() {
        let unlisted = Unlisted::default();
        for number in 0..=OBJECTS_MAX {
            unlisted.add(format!("old/{number}").into());
        }
        assert_eq!(unlisted.below(&"old".into()).len(), OBJECTS_MAX);
        tokio::time::advance(2 * LAG_MAX).await;
        assert_eq!(unlisted.below(&"old".into()), []);
        unlisted.add("new/1".into());
        assert_eq!(unlisted.below(&"new".into()), ["new/1".into()]);
    }
}
