//! [`CommitObserver`], which sees the database before and after each commit of a writer.

use crate::images::Images;
use crate::layer::{Layer, Location};
use sqlrep_store::{Image, PageCount, PageNumber, Store, StoreError, Version};

/// Observes the commits that a writer publishes. Both methods are called inside SQLite's COMMIT,
/// and must not panic.
pub trait CommitObserver: Send + Sync {
    /// Inspects a transaction that is about to be published. The observer may use SQLite on a
    /// connection of its own, whose memory isn't charged to the writer.
    fn inspect(&self, commit: &Commit<'_>);

    /// Confirms that the transaction that was inspected last has been published.
    fn confirm(&self);
}

/// A complete transaction that has not been published yet.
pub struct Commit<'a> {
    pub(crate) store: &'a Store,
    pub(crate) base: (Version, PageCount),
    pub(crate) layer: &'a Layer,
    pub(crate) images: &'a Images,
    pub(crate) zeros: &'a [u8],
}

impl Commit<'_> {
    /// Returns the store that the transaction is published to.
    #[must_use]
    pub fn store(&self) -> &Store {
        self.store
    }

    /// Returns the version that the transaction ran on, and the size of that version.
    #[must_use]
    pub fn base(&self) -> (Version, PageCount) {
        self.base
    }

    /// Returns the size of the database after the transaction.
    #[must_use]
    pub fn count(&self) -> PageCount {
        self.layer.count()
    }

    /// Returns the numbers of the pages that may differ from the base, in ascending order.
    #[must_use]
    pub fn written(&self) -> Vec<u32> {
        let pages = self.layer.changed(self.store.page_size().lock_page());
        pages.map(|(page, _)| page.get()).collect()
    }

    /// Returns the image of `page` after the transaction. The page must not be the lock page.
    ///
    /// # Errors
    ///
    /// Fails if the page is corrupt, or on a disk error.
    pub fn image(&self, page: PageNumber) -> Result<Image, StoreError> {
        match self.layer.locate(page) {
            Location::Zeros | Location::PastEnd => Ok(Image::copy_from_slice(self.zeros)),
            Location::Here(stored) => self.images.image(page, stored),
            Location::Below => self.store.image_at(page, self.base.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Connection, Kind};
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_store::Options;
    use std::sync::{Arc, Mutex};

    /// Keeps a copy of the database from the written pages, and an open connection per commit.
    #[derive(Default)]
    struct Copier {
        file: Mutex<Vec<Vec<u8>>>,
        connections: Mutex<Vec<rusqlite::Connection>>,
    }

    impl CommitObserver for Copier {
        fn inspect(&self, commit: &Commit<'_>) {
            let mut file = self.file.lock().unwrap();
            assert_eq!(file.len(), commit.base().1.0 as usize);
            file.resize(commit.count().0 as usize, Vec::new());
            for page in commit.written() {
                let image = commit.image(PageNumber::new(page).unwrap()).unwrap();
                file[page as usize - 1] = image.to_vec();
            }
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            self.connections.lock().unwrap().push(connection);
        }

        fn confirm(&self) {}
    }

    /// Runs three commits and a rollback, and returns the pages and the writer's metered memory.
    fn run(observer: Option<Arc<dyn CommitObserver>>) -> (Vec<Vec<u8>>, i64) {
        let store = Store::open(Options {
            transaction_bytes_max: 16 << 10,
            ..Options::new(Arc::new(SimulatedDisk::new(1)))
        });
        let store = store.unwrap();
        let kind = Kind::Writer {
            normalize_version: true,
        };
        let connection = Connection::open(&store, &Env::inline(1), kind).unwrap();
        connection.set_commit_observer(observer);
        let sql = "CREATE TABLE t(a); INSERT INTO t VALUES (printf('%090000d', 1));
                   BEGIN; DELETE FROM t; ROLLBACK; UPDATE t SET a = 1";
        let meter = connection.meter();
        meter.count(|| connection.sqlite().execute_batch(sql).unwrap());
        let (version, count) = store.newest();
        let pages = (1..=count.0).filter_map(PageNumber::new);
        let pages = pages.map(|page| store.image_at(page, version).unwrap().to_vec());
        (pages.collect(), meter.held())
    }

    /// Rules 45 and 47: an observer sees every commit, and its memory isn't the writer's.
    #[test]
    fn an_observer_sees_each_commit_without_affecting_the_writer() {
        let copier = Arc::new(Copier::default());
        let (observed, plain) = (run(Some(copier.clone())), run(None));
        assert_eq!(observed.1, plain.1);
        assert!(observed.0 == plain.0 && plain.0 == *copier.file.lock().unwrap());
        assert_eq!(copier.connections.lock().unwrap().len(), 3);
    }
}
