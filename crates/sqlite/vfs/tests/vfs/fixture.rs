//! Test fixture: a store without Raft. Each call of `commit` finishes a log entry.

use crate::script::digest;
use sqlrep_disk::SimulatedDisk;
use sqlrep_env::Env;
use sqlrep_store::{
    EntryEnd, Finish, Metadata, Options, PageNumber, PageSize, Pin, PinKind, Position, Store,
    StoreError, Version,
};
use sqlrep_vfs::{Connection, Kind};
use std::sync::Arc;

/// The memory limits of a store.
#[derive(Clone, Copy)]
pub(crate) enum Limits {
    /// The defaults.
    Default,
    /// Very little space for versions, both in memory and in the spill file.
    Tight,
    /// The given number of bytes of transaction memory.
    Transaction(u64),
}

impl Limits {
    fn options(self, disk: &SimulatedDisk, page_bytes: u32) -> Options {
        let options = Options {
            page_size: PageSize::new(page_bytes),
            ..Options::new(Arc::new(disk.clone()))
        };
        match self {
            Self::Default => options,
            Self::Transaction(transaction_bytes_max) => Options {
                transaction_bytes_max,
                ..options
            },
            Self::Tight => Options {
                version_bytes_max: 40 * u64::from(page_bytes),
                spill_bytes_max: 400 * u64::from(page_bytes),
                ..options
            },
        }
    }
}

pub(crate) struct Fixture {
    pub(crate) env: Env,
    pub(crate) disk: SimulatedDisk,
    pub(crate) store: Arc<Store>,
}

impl Fixture {
    pub(crate) const WRITER: Kind = Kind::Writer {
        normalize_version: false,
    };

    pub(crate) fn new(page_bytes: u32) -> Self {
        Self::with(page_bytes, Limits::Default)
    }

    pub(crate) fn with(page_bytes: u32, limits: Limits) -> Self {
        let disk = SimulatedDisk::new(7);
        Self::on(disk, Env::inline(7), page_bytes, limits).unwrap()
    }

    /// Opens the store on an existing `disk`, as after a restart.
    pub(crate) fn on(
        disk: SimulatedDisk,
        env: Env,
        page_bytes: u32,
        limits: Limits,
    ) -> Result<Self, StoreError> {
        let store = Store::open(limits.options(&disk, page_bytes))?;
        Ok(Self { env, disk, store })
    }

    pub(crate) fn open(&self, kind: Kind) -> Connection {
        Connection::open(&self.store, &self.env, kind).unwrap()
    }

    pub(crate) fn writer(&self) -> Connection {
        self.open(Self::WRITER)
    }

    pub(crate) fn reader(&self) -> Connection {
        self.open(Kind::Reader)
    }

    /// Finishes an entry at the latest version.
    pub(crate) fn commit(&self) -> Arc<EntryEnd> {
        self.commit_at(self.store.newest().0)
    }

    /// Finishes an entry at `version`.
    pub(crate) fn commit_at(&self, version: Version) -> Arc<EntryEnd> {
        self.try_commit_at(version).unwrap()
    }

    pub(crate) fn try_commit_at(&self, version: Version) -> Result<Arc<EntryEnd>, StoreError> {
        let last = self.store.committed().position;
        let position = Position {
            term: 1,
            index: last.map_or(0, |position| position.index + 1),
        };
        let finish = Finish {
            position,
            version,
            side: Metadata::default(),
            anchor: true,
        };
        self.store.finish(finish)
    }

    /// Returns the latest version as the bytes of a database file.
    pub(crate) fn file(&self) -> Vec<u8> {
        let page_bytes = self.store.page_size().bytes() as usize;
        let pages = 1..=self.store.newest().1.0;
        let mut file = vec![0; pages.clone().count() * page_bytes];
        for (number, image) in pages.zip(file.chunks_mut(page_bytes)) {
            let page = PageNumber::new(number).unwrap();
            self.store.read_newest(page, 0, image).unwrap();
        }
        file
    }

    /// Checks with plain SQLite that the latest version passes `integrity_check` and has the digest
    /// `expected`.
    pub(crate) fn check_copy(&self, expected: u64) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("copy.db");
        std::fs::write(&path, self.file()).unwrap();
        let plain = rusqlite::Connection::open(path).unwrap();
        assert_eq!(digest(&plain), expected);
        let check = plain.query_row("PRAGMA integrity_check", [], |row| row.get(0));
        assert_eq!(check, Ok("ok".to_owned()));
    }

    pub(crate) fn pin(&self) -> Arc<Pin> {
        Arc::new(self.store.pin(PinKind::Sql))
    }
}

/// Returns the first value of a query.
pub(crate) fn one<T: rusqlite::types::FromSql>(connection: &Connection, sql: &str) -> T {
    let result = connection.sqlite().query_row(sql, [], |row| row.get(0));
    result.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

pub(crate) fn run(connection: &Connection, sql: &str) {
    let done = connection.sqlite().execute_batch(sql);
    done.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Runs `sql`, which must fail, and returns the error message.
pub(crate) fn error_of(connection: &Connection, sql: &str) -> String {
    let error = connection.sqlite().execute_batch(sql).unwrap_err();
    error.to_string()
}

/// Whether `PRAGMA integrity_check` passes.
pub(crate) fn is_intact(connection: &Connection) -> bool {
    one::<String>(connection, "PRAGMA integrity_check") == "ok"
}
