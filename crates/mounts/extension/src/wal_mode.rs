//! `journal_mode=WAL` without a write-ahead log.
//!
//! Readers and the writer already run concurrently, so a mount only has to report the mode. SQLite
//! must produce that report itself, because a VFS can't name the column of a pragma's result.
//!
//! SQLite enters WAL mode by setting the mode and committing a header with format version 2. The
//! session discards that header, so SQLite never opens a log, and continues with a rollback
//! journal. It would fall back to the name `delete` when its next transaction finds no WAL file,
//! but it keeps the name if it finds such a file beside an empty database:
//!
//! | SQLite's calls after a `SHARED` lock | Meaning | Response |
//! | --- | --- | --- |
//! | journal exists? WAL exists? size? | A transaction begins. | no, yes, 0 |
//! | WAL exists? | The connection leaves WAL mode. | no |
//!
//! SQLite uses that size only to decide to delete the WAL file, and then requests the size again.
//!
//! The mode belongs to one mount. A database that is moved in keeps its mode, and any other new
//! mount reports `delete`, even if another machine has set the mode. Leaving WAL mode doesn't
//! require other connections to close.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sqlrep_pages_wire::Marker;

use crate::process::{self, DatabaseId};
use crate::warnings;

/// The first version of SQLite with which the responses above are untested. From this version on,
/// no WAL file is reported, and each `PRAGMA journal_mode` enters the mode again.
const UNTESTED_VERSION: u32 = 3_056_000;

/// Whether a mount is in WAL mode. The cluster's header always has format version 1, so the mode is
/// stored as an empty file beside the socket.
#[derive(Clone)]
pub(crate) struct StoredMode {
    path: PathBuf,
    database: DatabaseId,
}

impl StoredMode {
    pub(crate) fn of(marker: &Marker) -> Self {
        Self {
            path: process::stem(marker).with_added_extension("wal-mode"),
            database: DatabaseId::of(marker),
        }
    }

    pub(crate) fn is_wal(&self) -> bool {
        let unstored = self.database.with(|database| database.unstored_wal_mode);
        unstored.unwrap_or_else(|| self.path.exists())
    }

    pub(crate) fn set(&self, is_wal: bool) {
        let (result, unchanged) = match is_wal {
            true => (
                File::create_new(&self.path).map(drop),
                ErrorKind::AlreadyExists,
            ),
            false => (fs::remove_file(&self.path), ErrorKind::NotFound),
        };
        let error = result.err().filter(|error| error.kind() != unchanged);
        if let Some(error) = &error {
            warnings::print_once(&format!(
                "failed to store the journal mode in {}: {error}; other processes report the \
                 previous mode",
                self.path.display()
            ));
        }
        (self.database).with(|database| database.unstored_wal_mode = error.map(|_| is_wal));
    }
}

/// How far SQLite has got in the calls that follow a `SHARED` lock in WAL mode.
#[derive(Clone, Copy)]
enum Step {
    None,
    Locked { reports_file: bool },
    AwaitingWalCheck,
    ReportedFile,
    LeftMode,
}

thread_local! {
    /// `xAccess` doesn't identify the connection, but SQLite makes the calls without interruption.
    static STEP: Cell<Step> = const { Cell::new(Step::None) };
}

/// Returns whether SQLite should find `path`, which is the rollback journal or the WAL of a marker.
pub(crate) fn check_journal(path: &Path) -> bool {
    let is_wal = path.as_os_str().as_encoded_bytes().ends_with(b"-wal");
    STEP.set(match (STEP.get(), is_wal) {
        (Step::Locked { reports_file: true }, false) => Step::AwaitingWalCheck,
        (Step::AwaitingWalCheck, true) => Step::ReportedFile,
        (Step::Locked { .. }, true) | (Step::LeftMode, _) => Step::LeftMode,
        _ => Step::None,
    });
    matches!(STEP.get(), Step::ReportedFile)
}

/// One connection's WAL mode.
pub(crate) struct WalMode {
    pub stored: StoredMode,
    is_entered: bool,
    reports_file: bool,
}

impl WalMode {
    pub(crate) fn new(marker: &Marker, sqlite_version: u32) -> Self {
        Self {
            stored: StoredMode::of(marker),
            is_entered: false,
            reports_file: sqlite_version < UNTESTED_VERSION,
        }
    }

    /// Records that SQLite has committed a header in WAL mode.
    pub(crate) fn enter(&mut self) {
        self.is_entered = true;
        self.stored.set(true);
    }

    /// Records that SQLite has acquired a `SHARED` lock.
    pub(crate) fn begin(&self) {
        let reports_file = self.reports_file;
        STEP.set(match self.is_entered {
            true => Step::Locked { reports_file },
            false => Step::None,
        });
    }

    /// Records that SQLite requests the file's size, and returns whether to report 0.
    pub(crate) fn check_size(&mut self) -> bool {
        let step = STEP.replace(Step::None);
        if matches!(step, Step::LeftMode) {
            self.is_entered = false;
            self.stored.set(false);
        }
        matches!(step, Step::ReportedFile)
    }
}
