//! The authorizer that restricts what a script may access.
//!
//! SQLite calls the authorizer while it compiles a statement, before the statement has any effect.
//! It calls it again for the internal statements of virtual tables and pragma functions. Comments,
//! views and triggers therefore cannot hide an action.
//!
//! BEGIN, COMMIT and `PRAGMA foreign_keys` are only recorded here. The runner handles them itself.

use rusqlite::ffi;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the savepoint that encloses a script.
pub(super) const SAVEPOINT: &str = "sqlrep_script";

/// Well-known virtual table modules that access files or raw pages. Other modules are allowed,
/// because a connection has only those that its owner has registered, and because the dump of a
/// database must load even if a module is missing.
const EXTERNAL_MODULES: [&str; 8] = [
    "csv",
    "dbstat",
    "fsdir",
    "sqlite_dbpage",
    "swarmvtab",
    "unionvtab",
    "vsv",
    "zipfile",
];

/// Functions that access files or load code. Not every SQLite build has them.
const EXTERNAL_FUNCTIONS: [&str; 5] = [
    "edit",
    "fts3_tokenizer",
    "load_extension",
    "readfile",
    "writefile",
];

/// Pragmas that access files outside the database or affect the whole process.
const EXTERNAL_PRAGMAS: [&str; 4] = [
    "data_store_directory",
    "hard_heap_limit",
    "soft_heap_limit",
    "temp_store_directory",
];

/// Pragmas that change the contents of the database or the behavior of later statements. All other
/// pragmas only read values or tune the connection, and are ignored.
const APPLIED_PRAGMAS: [&str; 10] = [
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

/// A statement that the runner handles itself instead of passing it to SQLite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlStatement {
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

/// Properties of a statement that the authorizer observed during compilation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StatementFacts {
    /// The reason why the statement was denied.
    pub(super) denial: Option<String>,
    pub(super) act: Option<ControlStatement>,
    pub(super) savepoint: Option<Savepoint>,
    /// Whether the statement is DDL, for which SQLite itself writes the schema table.
    pub(super) defines: bool,
    /// Whether the statement inserts into the schema table.
    pub(super) inserts_schema: bool,
    /// Whether the statement updates or deletes rows of the schema table.
    pub(super) changes_schema: bool,
    /// The virtual table that the statement creates.
    pub(super) virtual_table: Option<String>,
}

/// The kind of work that SQLite is doing on the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Running the runner's own statements.
    #[default]
    Internal,
    /// Compiling a statement of the script.
    Compile,
    /// Running a statement of the script.
    Run,
}

#[derive(Default)]
struct State {
    phase: Phase,
    facts: StatementFacts,
}

/// Authorizer state, shared between the runner and the authorizer callback.
#[derive(Clone, Default)]
pub(super) struct Guard(Arc<Mutex<State>>);

impl Guard {
    pub(super) fn install(&self, sqlite: &mut rusqlite::Connection) -> rusqlite::Result<()> {
        let guard = self.clone();
        sqlite.authorizer(Some(move |context: AuthContext<'_>| {
            guard.authorize(&context)
        }))
    }

    pub(super) fn remove(sqlite: &mut rusqlite::Connection) -> rusqlite::Result<()> {
        sqlite.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: every update under this lock is a single assignment.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn enter_internal(&self) {
        self.state().phase = Phase::Internal;
    }

    pub(super) fn compile(&self) {
        *self.state() = State {
            phase: Phase::Compile,
            facts: StatementFacts::default(),
        };
    }

    /// Enters [`Phase::Run`] and returns what was observed during compilation.
    pub(super) fn run(&self) -> StatementFacts {
        let mut state = self.state();
        state.phase = Phase::Run;
        std::mem::take(&mut state.facts)
    }

    /// Takes the reason for a denial during the current statement.
    pub(super) fn denial(&self) -> Option<String> {
        self.state().facts.denial.take()
    }

    fn authorize(&self, context: &AuthContext<'_>) -> Authorization {
        let mut state = self.state();
        let compiles = match state.phase {
            Phase::Internal => return Authorization::Allow,
            Phase::Compile => true,
            Phase::Run => false,
        };
        if let Some(what) = external_access(&context.action) {
            let reason = format!("{what} isn't allowed: a script can only access its own database");
            state.facts.denial = Some(reason);
            return Authorization::Deny;
        }
        if let Some(name) = unsupported_pragma(&context.action) {
            state.facts.denial = Some(format!("PRAGMA {name} can't be turned on in a script"));
            return Authorization::Deny;
        }
        match (compiles, state.facts.record(&context.action)) {
            (true, Handling::Skip) => Authorization::Ignore,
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

/// Returns a description of `action` if it accesses something outside the database.
fn external_access(action: &AuthAction<'_>) -> Option<String> {
    let is_one =
        |names: &[&str], name: &str| names.iter().any(|one| one.eq_ignore_ascii_case(name));
    match *action {
        AuthAction::Attach { .. } => Some("ATTACH".to_owned()),
        AuthAction::Detach { .. } => Some("DETACH".to_owned()),
        // ATTACH and DETACH are reported as unknown actions if their argument is an expression.
        AuthAction::Unknown { code, .. } => Some(match code {
            ffi::SQLITE_ATTACH => "ATTACH".to_owned(),
            ffi::SQLITE_DETACH => "DETACH".to_owned(),
            other => format!("the unknown SQLite action {other}"),
        }),
        AuthAction::Function {
            function_name: name,
        } if is_one(&EXTERNAL_FUNCTIONS, name) => Some(format!("{name}()")),
        AuthAction::Pragma {
            pragma_name: name, ..
        } if is_one(&EXTERNAL_PRAGMAS, name) => Some(format!("PRAGMA {name}")),
        AuthAction::CreateVtable {
            module_name: name, ..
        } if is_one(&EXTERNAL_MODULES, name) => {
            Some(format!("a virtual table of the module {name}"))
        }
        AuthAction::Savepoint {
            savepoint_name: name,
            ..
        } if is_one(&[SAVEPOINT], name) => Some(format!("the savepoint {name}")),
        _ => None,
    }
}

/// Whether SQLite should perform an action or skip it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    Execute,
    Skip,
}

impl StatementFacts {
    fn record(&mut self, action: &AuthAction<'_>) -> Handling {
        match *action {
            AuthAction::Transaction { operation } => {
                self.act = Some(match operation {
                    TransactionOperation::Begin => ControlStatement::Begin,
                    TransactionOperation::Rollback => ControlStatement::Rollback,
                    _ => ControlStatement::Commit,
                });
                return Handling::Skip;
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } => return self.record_pragma(pragma_name, pragma_value),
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
        Handling::Execute
    }

    fn record_pragma(&mut self, name: &str, value: Option<&str>) -> Handling {
        if let (true, Some(value)) = (name.eq_ignore_ascii_case("foreign_keys"), value) {
            self.act = Some(ControlStatement::ForeignKeys(is_on(value)));
        }
        if name.eq_ignore_ascii_case("defer_foreign_keys")
            && value.is_some_and(|value| !is_on(value))
        {
            self.act = Some(ControlStatement::StopDeferring);
            return Handling::Skip;
        }
        let is = |one: &&str| one.eq_ignore_ascii_case(name);
        match APPLIED_PRAGMAS.iter().any(is) {
            true => Handling::Execute,
            false => Handling::Skip,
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

/// Parses a boolean pragma value as SQLite does.
fn is_on(value: &str) -> bool {
    let on = ["on", "yes", "true"];
    value.parse::<u64>().is_ok_and(|number| number != 0)
        || on.iter().any(|one| one.eq_ignore_ascii_case(value))
}
