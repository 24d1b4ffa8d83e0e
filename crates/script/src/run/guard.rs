//! What a script may touch, asked by SQLite itself: the authorizer.
//!
//! SQLite asks while it compiles a statement, before anything of it happens, and again for what virtual tables and the functions
//! of pragmas run for themselves. So comments, views and triggers hide nothing.
//!
//! Statements that belong to the script's frame are only noted: BEGIN, COMMIT, `PRAGMA foreign_keys`.

use rusqlite::ffi;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The savepoint around a script.
pub(super) const SAVEPOINT: &str = "sqlrep_script";

/// Modules whose tables are all in the database.
const MODULES: [&str; 8] = [
    "fts3",
    "fts4",
    "fts4aux",
    "fts5",
    "fts5vocab",
    "geopoly",
    "rtree",
    "rtree_i32",
];

/// Functions that reach files or code. Not every SQLite has them.
const OUTSIDE_FUNCTIONS: [&str; 5] = [
    "edit",
    "fts3_tokenizer",
    "load_extension",
    "readfile",
    "writefile",
];

/// Pragmas that reach files outside of the database, or all of the process.
const OUTSIDE_PRAGMAS: [&str; 4] = [
    "data_store_directory",
    "hard_heap_limit",
    "soft_heap_limit",
    "temp_store_directory",
];

/// Pragmas that change what the database holds, or what later statements do. All others only answer, or tune a connection: they
/// are passed over.
const HONOURED_PRAGMAS: [&str; 10] = [
    "application_id",
    "auto_vacuum",
    "defer_foreign_keys",
    "encoding",
    "ignore_check_constraints",
    "legacy_alter_table",
    "page_size",
    "recursive_triggers",
    "user_version",
    "writable_schema",
];

/// Pragmas that would change what later statements do if they were turned on. They are rejected
/// rather than ignored. `case_sensitive_like` could corrupt indexes that use LIKE.
const UNSUPPORTED_PRAGMAS: [&str; 2] = ["case_sensitive_like", "query_only"];

/// What a statement does to the script's frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Begin,
    Commit,
    Rollback,
    ForeignKeys(bool),
    /// `PRAGMA defer_foreign_keys=OFF`, which also discards the violations counted so far.
    StopDeferring,
}

/// A savepoint that a statement opens, releases or rolls back to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Savepoint {
    Open(String),
    Release(String),
    RollBackTo(String),
}

/// What was seen while a statement was compiled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// Why it was refused.
    pub(super) refusal: Option<String>,
    pub(super) act: Option<Act>,
    pub(super) savepoint: Option<Savepoint>,
    /// It creates, alters or drops something: SQLite writes the schema for it.
    pub(super) defines: bool,
    /// The schema gets rows.
    pub(super) inserts_schema: bool,
    /// Its rows are changed or deleted.
    pub(super) changes_schema: bool,
    /// The virtual table that it makes.
    pub(super) virtual_table: Option<String>,
}

/// Who asks SQLite for something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// We do.
    #[default]
    Own,
    /// A statement of the script is compiled.
    Compile,
    /// It runs.
    Run,
}

#[derive(Default)]
struct State {
    phase: Phase,
    seen: Seen,
}

/// Shared between a run and its connection's authorizer.
#[derive(Clone, Default)]
pub(super) struct Guard(Arc<Mutex<State>>);

impl Guard {
    pub(super) fn install(&self, sqlite: &mut rusqlite::Connection) -> rusqlite::Result<()> {
        let guard = self.clone();
        sqlite.authorizer(Some(move |asked: AuthContext<'_>| guard.answer(&asked)))
    }

    pub(super) fn remove(sqlite: &mut rusqlite::Connection) -> rusqlite::Result<()> {
        sqlite.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change under this lock is one assignment.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn own(&self) {
        self.state().phase = Phase::Own;
    }

    pub(super) fn compile(&self) {
        *self.state() = State {
            phase: Phase::Compile,
            seen: Seen::default(),
        };
    }

    /// What was compiled runs from here on.
    pub(super) fn run(&self) -> Seen {
        let mut state = self.state();
        state.phase = Phase::Run;
        std::mem::take(&mut state.seen)
    }

    /// Why something was refused while a statement ran.
    pub(super) fn refusal(&self) -> Option<String> {
        self.state().seen.refusal.take()
    }

    fn answer(&self, asked: &AuthContext<'_>) -> Authorization {
        let mut state = self.state();
        let compiles = match state.phase {
            Phase::Own => return Authorization::Allow,
            Phase::Compile => true,
            Phase::Run => false,
        };
        if let Some(what) = outside(&asked.action) {
            let reason = format!("{what} isn't allowed: a script stays within its database");
            state.seen.refusal = Some(reason);
            return Authorization::Deny;
        }
        if let Some(name) = unsupported_pragma(&asked.action) {
            state.seen.refusal = Some(format!("PRAGMA {name} can't be turned on in a script"));
            return Authorization::Deny;
        }
        match (compiles, state.seen.note(&asked.action)) {
            (true, Note::PassOver) => Authorization::Ignore,
            _ => Authorization::Allow,
        }
    }
}

/// Returns the name of the pragma if `action` turns on one of [`UNSUPPORTED_PRAGMAS`].
fn unsupported_pragma(action: &AuthAction<'_>) -> Option<&'static str> {
    match *action {
        AuthAction::Pragma {
            pragma_name,
            pragma_value: Some(value),
        } if is_on(value) => UNSUPPORTED_PRAGMAS
            .into_iter()
            .find(|name| name.eq_ignore_ascii_case(pragma_name)),
        _ => None,
    }
}

/// The name of what reaches outside of the database.
fn outside(action: &AuthAction<'_>) -> Option<String> {
    let is_one =
        |names: &[&str], name: &str| names.iter().any(|one| one.eq_ignore_ascii_case(name));
    match *action {
        AuthAction::Attach { .. } => Some("ATTACH".to_owned()),
        AuthAction::Detach { .. } => Some("DETACH".to_owned()),
        // A file name that has yet to be computed.
        AuthAction::Unknown { code, .. } => Some(match code {
            ffi::SQLITE_ATTACH => "ATTACH".to_owned(),
            ffi::SQLITE_DETACH => "DETACH".to_owned(),
            other => format!("an action of SQLite's that is unknown here ({other})"),
        }),
        AuthAction::Function {
            function_name: name,
        } if is_one(&OUTSIDE_FUNCTIONS, name) => Some(format!("{name}()")),
        AuthAction::Pragma {
            pragma_name: name, ..
        } if is_one(&OUTSIDE_PRAGMAS, name) => Some(format!("PRAGMA {name}")),
        AuthAction::CreateVtable {
            module_name: name, ..
        } if !is_one(&MODULES, name) => Some(format!("a virtual table of the module {name}")),
        AuthAction::Savepoint {
            savepoint_name: name,
            ..
        } if is_one(&[SAVEPOINT], name) => Some(format!("the savepoint {name}")),
        _ => None,
    }
}

/// What SQLite does with a part of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Note {
    Do,
    PassOver,
}

impl Seen {
    fn note(&mut self, action: &AuthAction<'_>) -> Note {
        match *action {
            AuthAction::Transaction { operation } => {
                self.act = Some(match operation {
                    TransactionOperation::Begin => Act::Begin,
                    TransactionOperation::Rollback => Act::Rollback,
                    _ => Act::Commit,
                });
                return Note::PassOver;
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => return self.note_pragma(pragma_name, pragma_value),
            AuthAction::Insert { table_name } if is_schema(table_name) => {
                self.inserts_schema = true;
            }
            AuthAction::Update { table_name, .. } | AuthAction::Delete { table_name }
                if is_schema(table_name) =>
            {
                self.changes_schema = true;
            }
            AuthAction::Savepoint {
                operation,
                savepoint_name,
            } => {
                let name = savepoint_name.to_owned();
                self.savepoint = Some(match operation {
                    TransactionOperation::Begin => Savepoint::Open(name),
                    TransactionOperation::Rollback => Savepoint::RollBackTo(name),
                    _ => Savepoint::Release(name),
                });
            }
            AuthAction::CreateVtable { table_name, .. } => {
                self.defines = true;
                self.virtual_table = Some(table_name.to_owned());
            }
            AuthAction::Insert { .. }
            | AuthAction::Update { .. }
            | AuthAction::Delete { .. }
            | AuthAction::Read { .. }
            | AuthAction::Select
            | AuthAction::Function { .. }
            | AuthAction::Recursive => {}
            _ => self.defines = true,
        }
        Note::Do
    }

    fn note_pragma(&mut self, name: &str, value: Option<&str>) -> Note {
        if let (true, Some(value)) = (name.eq_ignore_ascii_case("foreign_keys"), value) {
            self.act = Some(Act::ForeignKeys(is_on(value)));
        }
        if name.eq_ignore_ascii_case("defer_foreign_keys")
            && value.is_some_and(|value| !is_on(value))
        {
            self.act = Some(Act::StopDeferring);
            return Note::PassOver;
        }
        let is = |one: &&str| one.eq_ignore_ascii_case(name);
        match HONOURED_PRAGMAS.iter().any(is) {
            true => Note::Do,
            false => Note::PassOver,
        }
    }
}

fn is_schema(table: &str) -> bool {
    let names = [
        "sqlite_master",
        "sqlite_schema",
        "sqlite_temp_master",
        "sqlite_temp_schema",
    ];
    names.iter().any(|name| name.eq_ignore_ascii_case(table))
}

/// As SQLite reads a switch.
fn is_on(value: &str) -> bool {
    let on = ["on", "yes", "true"];
    value.parse::<u64>().is_ok_and(|number| number != 0)
        || on.iter().any(|one| one.eq_ignore_ascii_case(value))
}
