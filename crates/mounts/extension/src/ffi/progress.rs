//! The progress handler through which the gate sees a connection's steps.
//!
//! The handler's only argument is its connection, because the file can be closed earlier. It
//! reaches the file through a file control.

use std::cell::Cell;
use std::ffi::c_int;
use std::ptr;
use std::sync::OnceLock;

use super::api::Api;
use super::connection::Connection;
use super::probe::{Probed, probe};
use super::types::{self, Db, Pointer, ProgressHandler};
use super::{IS_IN_WRAPPER, catching};
use crate::steps::{Kind, Statement, Step, Steps, is_plain_insert};

/// The operation that the main file receives for each call of the handler. It has no argument.
pub(super) const FCNTL_PROGRESS: c_int = c_int::from_be_bytes(*b"SRpg");

/// The operation that the main file receives before the application sets its own handler. The
/// argument is that [`Handler`]. After an error, the file sets it when the transaction has ended.
pub(super) const FCNTL_YIELD: c_int = c_int::from_be_bytes(*b"SRyd");

/// SQLite adds the period to its limit before each call, so one call with this period is the last
/// of its step, and can restore the period for the next step.
const SKIPPING_PERIOD: c_int = 1 << 30;

/// The result for the first SQLite in the process that has needed the gate.
static PROBED: OnceLock<Option<Probed>> = OnceLock::new();

/// The arguments of `sqlite3_progress_handler`.
#[derive(Clone, Copy)]
pub(super) struct Handler {
    pub period: c_int,
    pub function: Option<ProgressHandler>,
    pub argument: Pointer,
}

/// The handler's state for one file.
pub(super) struct Progress {
    is_wrapped: bool,
    /// The period that the extension has set last, or 0.
    period: Cell<c_int>,
    /// A statement within whose step this thread is, so that it can't have been finalized.
    followed: Cell<Option<(Pointer, Kind)>>,
    pub deferred: Cell<Option<Handler>>,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            is_wrapped: IS_IN_WRAPPER.get(),
            period: Cell::new(0),
            followed: Cell::new(None),
            deferred: Cell::new(None),
        }
    }
}

/// Returns the SQLite with which the gate is in use.
pub(super) fn gated() -> Option<&'static Probed> {
    PROBED.get()?.as_ref()
}

fn probed(api: &'static Api) -> Option<&'static Probed> {
    if PROBED.get().is_none() {
        // The trial runs outside the lock, which a child of `fork()` could never acquire.
        let result = probe(api);
        PROBED.get_or_init(|| result);
    }
    gated().filter(|it| ptr::eq(it.api, api))
}

unsafe extern "C" fn on_progress(db: Pointer) -> c_int {
    let Some(probed) = gated() else { return 0 };
    let null = ptr::null_mut();
    // SAFETY: SQLite is running or preparing a statement of this connection.
    match unsafe { (probed.api.file_control)(db, ptr::null(), FCNTL_PROGRESS, null) } {
        types::OK => 0,
        // `sqlite3_deserialize` has replaced the file.
        types::NOTFOUND => {
            // SAFETY: As above.
            catching((), || unsafe { (probed.set_handler)(db, 0, None, null) });
            0
        }
        _ => 1,
    }
}

/// Whose progress handler a connection has.
#[derive(PartialEq, Eq)]
enum Owner {
    Nobody,
    Extension,
    Application,
}

impl Connection {
    fn owner(&self, probed: &Probed, db: *mut Db) -> Owner {
        // SAFETY: This thread is inside a call of the connection.
        match unsafe { probed.handler(db) } {
            0 => Owner::Nobody,
            own if own == on_progress as ProgressHandler as usize => Owner::Extension,
            _ => Owner::Application,
        }
    }

    /// Sets or removes the extension's handler, unless the application has its own.
    fn set_period(&self, period: c_int) -> bool {
        self.progress.period.set(0);
        let Some((probed, db)) = probed(self.api).zip(self.db()) else {
            return false;
        };
        let deferred = self.progress.deferred.take();
        let handler = deferred.unwrap_or(Handler {
            period,
            function: Some(on_progress),
            argument: db,
        });
        if self.owner(probed, db) == Owner::Application {
            return false;
        }
        // SAFETY: The connection is open, and each function has its own argument.
        unsafe { (probed.set_handler)(db, handler.period, handler.function, handler.argument) };
        (self.progress.period).set(if deferred.is_none() { period } else { 0 });
        deferred.is_none()
    }

    /// Ends what [`Steps::step_aside`] has begun. Returns whether that was all for this call.
    pub(super) fn resume_steps(&self) -> bool {
        self.progress.period.get() == SKIPPING_PERIOD && self.set_period(1)
    }

    /// Returns the address and the description of each running statement.
    fn describe_running(&self) -> impl Iterator<Item = (Pointer, Statement)> {
        let running = self.db().into_iter().flat_map(|db| self.running(db));
        running.map(|it| {
            let sql = it.sql.to_string_lossy();
            // SAFETY: The statement is valid.
            let is_read_only = unsafe { (self.api.stmt_readonly)(it.address) } != 0;
            let probed = gated().filter(|probed| ptr::eq(probed.api, self.api));
            // SAFETY: The statement has been started, and this thread is inside its connection.
            let code = probed.map_or(types::OK, |probed| unsafe { probed.code(it.address) });
            let statement = Statement {
                kind: Kind::of(&sql, is_read_only),
                is_paused: it.has_row || code != types::OK,
                has_own_row: it.has_row && is_plain_insert(&sql),
            };
            (it.address, statement)
        })
    }
}

impl Steps for Connection {
    fn statements(&self) -> Vec<Statement> {
        self.describe_running().map(|(_, it)| it).collect()
    }

    fn can_arm(&self) -> bool {
        let both = probed(self.api).zip(self.db());
        both.is_some_and(|(probed, db)| self.owner(probed, db) != Owner::Application)
    }

    fn is_wrapped(&self) -> bool {
        self.progress.is_wrapped
    }

    fn is_armed(&self) -> bool {
        let is_own = |(probed, db)| self.owner(probed, db) == Owner::Extension;
        self.progress.period.get() == 1 && gated().zip(self.db()).is_some_and(is_own)
    }

    fn arm(&self) -> bool {
        self.unfollow();
        self.set_period(1)
    }

    fn disarm(&self) {
        self.unfollow();
        if self.progress.period.get() != 0 {
            self.set_period(0);
        }
    }

    fn step_aside(&self) {
        self.set_period(SKIPPING_PERIOD);
    }

    fn follow(&self, kind: Kind) {
        let mut running = self.describe_running();
        let found = running.find(|(_, it)| it.kind == kind && !it.is_paused);
        let found = found.filter(|_| self.is_armed());
        (self.progress.followed).set(found.map(|(address, _)| (address, kind)));
    }

    fn followed(&self) -> Option<(Kind, Step)> {
        let (statement, kind) = self.progress.followed.get()?;
        // With another handler, the statement may have returned unnoticed.
        let (probed, db) = gated().zip(self.db()).filter(|_| self.is_armed())?;
        // SAFETY: This thread is within the statement's step.
        Some((kind, unsafe { probed.step(db, statement, kind) }))
    }

    fn unfollow(&self) {
        self.progress.followed.set(None);
    }

    fn discard_followed(&self) {
        if let Some(((statement, _), probed)) = self.progress.followed.take().zip(gated()) {
            // SAFETY: The handler is about to interrupt the statement's step.
            unsafe { probed.discard_error(statement) };
        }
    }
}
