//! The authorizer, which checks each action before SQLite performs it (safety rules 35 (local
//! values) and 40 (transaction control)).
//!
//! SQLite calls the authorizer while it compiles a statement, including the internal statements of
//! virtual tables and VACUUM. Comments, views and triggers therefore cannot hide an action. Each
//! denial records a message that tells the client what to do instead. These messages are replicated
//! state and must not be reworded (see [`crate::client_message`]).
//!
//! The authorizer does not keep readers from writing. A reader's connection is read-only, and
//! SQLite reports which statements would write.

mod nested;
mod targets;

use crate::modules::{check_module, check_not_vector_storage};
use crate::pragma::{self, PragmaAction, PragmaContext, Role};
use crate::procedure::Procedure;
use crate::{Rules, SqlSettings, step};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use sqlrep_env::Lock;
use sqlrep_vfs::LocalTimeScope;
use std::sync::{Arc, MutexGuard};

/// The kind of work that SQLite is doing on the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Running the server's own statements.
    Internal,
    /// Compiling a client's statement.
    Compile,
    /// Recompiling a denied statement to find out whether it is an EXPLAIN.
    Describe,
    /// Running a client's statement. Anything compiled in this phase is an internal statement of a
    /// virtual table, of a function or of VACUUM.
    Run,
}

/// A savepoint operation and the name of its savepoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SavepointStep {
    Begin(String),
    Release(String),
    RollBackTo(String),
}

/// Properties of a statement that the authorizer observed during compilation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    /// Whether the authorizer was called at all.
    pub(crate) authorizer_called: bool,
    /// Whether the statement changes rows directly, as opposed to through a trigger.
    pub(crate) changes_rows: bool,
    /// Whether the statement changes the schema or the query planner's statistics.
    pub(crate) changes_schema: bool,
    /// Whether the statement contains a SELECT, including a subquery.
    pub(crate) selects: bool,
    /// Whether authorization depends on more than the SQL text, such as the request's transaction
    /// mode.
    pub(crate) needs_reauthorization: bool,
    /// Whether the statement is an EXPLAIN.
    pub(crate) explains: bool,
    /// Set if the statement is a PRAGMA, or the BEGIN or COMMIT that encloses the request.
    pub(crate) action: Option<PragmaAction>,
    /// Whether the statement creates a TEMP table, view or trigger.
    pub(crate) temporary: bool,
    /// Whether the statement changes the TEMP database, and whether it changes anything else.
    changes: (bool, bool),
    /// Whether the statement is an ALTER TABLE.
    pub(crate) alters: bool,
    pub(crate) creates_virtual_table: bool,
    /// Whether the first change to rows, which is the statement's own, is an UPDATE.
    updates: bool,
    /// Whether the statement may run an ON DELETE action of a foreign key.
    pub(crate) has_delete_action: bool,
    /// The table of the main database that the statement drops.
    pub(crate) dropped_table: Option<String>,
    pub(crate) created_table: Option<String>,
    pub(crate) created_view: Option<String>,
    pub(crate) savepoint: Option<SavepointStep>,
    /// Set if the writer executes the statement as a sequence of statements.
    pub(crate) procedure: Option<Procedure>,
}

struct State {
    phase: Phase,
    rules: Rules,
    /// Whether the request is a single transaction.
    transaction: bool,
    /// Whether the request's own BEGIN and COMMIT statements delimit that transaction.
    enclosed: bool,
    /// Whether VACUUM is running, which may attach its temporary database.
    vacuum: bool,
    facts: Facts,
    targets: Vec<targets::Target>,
    denial: Option<String>,
    /// The time zone scope, held while a client's statement is compiled or run.
    local_time: Option<LocalTimeScope>,
    /// Set if the connection has loadable extensions.
    nested: Option<nested::Nested>,
}

/// Authorizer state, shared between the owner of a connection and the authorizer callback.
#[derive(Clone)]
pub(crate) struct Guard {
    state: Arc<Lock<State>>,
    role: Role,
    pragma_context: Arc<PragmaContext>,
}

/// Prefix of the names that are reserved for the server.
pub(crate) const RESERVED: &str = "sqlrep_";

/// Functions whose results depend on the SQLite build, with their argument counts.
pub(crate) const VERSION_FUNCTIONS: [(&str, i32); 5] = [
    ("sqlite_version", 0),
    ("sqlite_source_id", 0),
    ("sqlite_compileoption_get", 1),
    ("sqlite_compileoption_used", 1),
    ("fts5_source_id", 0),
];

pub(crate) const OUTSIDE_FUNCTIONS: [&str; 6] = [
    "load_extension",
    "fts3_tokenizer",
    "readfile",
    "writefile",
    "edit",
    "sqlite_log",
];

impl Guard {
    pub(crate) fn new(role: Role, settings: &SqlSettings, page_bytes: u32) -> Self {
        let state = State {
            phase: Phase::Internal,
            rules: Rules::default(),
            transaction: false,
            enclosed: false,
            vacuum: false,
            facts: Facts::default(),
            targets: Vec::new(),
            denial: None,
            local_time: None,
            nested: None,
        };
        Self {
            state: Arc::new(Lock::new(state)),
            role,
            pragma_context: Arc::new(PragmaContext {
                settings: settings.clone(),
                page_bytes,
            }),
        }
    }

    /// Sets the rules that apply to subsequent statements.
    pub(crate) fn set_rules(&self, rules: Rules) {
        self.state().rules = rules;
    }

    /// Authorizes a pragma that sets a value.
    pub(crate) fn authorize_pragma(&self, name: &str, value: &str) -> Result<PragmaAction, String> {
        let (rules, context) = (self.state().rules, &self.pragma_context);
        pragma::statement_under(rules, name, Some(value), self.role, context)
    }

    /// Installs the authorizer on a connection.
    pub(crate) fn install(&self, sqlite: &mut rusqlite::Connection) -> rusqlite::Result<()> {
        let own = self.clone();
        sqlite.authorizer(Some(move |context: AuthContext<'_>| {
            own.authorize(&context)
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Starts a new request.
    pub(crate) fn begin(&self, transaction: bool) {
        let mut state = self.state();
        (state.transaction, state.enclosed) = (transaction, false);
    }

    /// Marks the request as enclosed in its own BEGIN and COMMIT.
    pub(crate) fn enclose(&self) {
        let mut state = self.state();
        (state.transaction, state.enclosed) = (true, true);
    }

    /// Enters [`Phase::Compile`] for a client's statement.
    pub(crate) fn compile(&self) {
        let mut state = self.state();
        state.phase = Phase::Compile;
        self.enter_local_time(&mut state);
        state.facts = Facts::default();
        state.targets.clear();
        state.denial = None;
    }

    /// Enters [`Phase::Describe`] to recompile a denied statement.
    pub(crate) fn describe(&self) {
        self.state().phase = Phase::Describe;
    }

    /// Enters [`Phase::Run`] for the compiled statement.
    pub(crate) fn run(&self, vacuum: bool) {
        let mut state = self.state();
        state.phase = Phase::Run;
        self.enter_local_time(&mut state);
        state.vacuum = vacuum;
        if state.nested.is_some() {
            // A denial that didn't stop the compilation must not be taken for a hidden error.
            state.denial = None;
        }
    }

    fn enter_local_time(&self, state: &mut State) {
        let enter = || self.pragma_context.settings.local_time.enter();
        state.local_time.get_or_insert_with(enter);
    }

    /// Returns to [`Phase::Internal`], in which everything is allowed.
    pub(crate) fn enter_internal(&self) {
        let mut state = self.state();
        state.phase = Phase::Internal;
        state.local_time = None;
        state.vacuum = false;
    }

    pub(crate) fn facts(&self) -> Facts {
        self.state().facts.clone()
    }

    /// Takes the message of the first denial since compilation of the statement started.
    pub(crate) fn take_denial(&self) -> Option<String> {
        self.state().denial.take()
    }

    /// Whether an action has been denied since compilation of the statement started.
    pub(crate) fn has_denied(&self) -> bool {
        self.state().denial.is_some()
    }

    /// Restores a denial that was removed with [`take_denial`](Self::take_denial).
    pub(crate) fn deny(&self, reason: Option<String>) {
        self.state().denial = reason;
    }

    fn authorize(&self, context: &AuthContext<'_>) -> Authorization {
        let mut state = self.state();
        match state.phase {
            Phase::Internal => return Authorization::Allow,
            Phase::Describe => return authorize_explain(&context.action),
            Phase::Compile | Phase::Run => {}
        }
        if state.phase == Phase::Compile {
            state.facts.record(context);
            if state.rules >= Rules::V11 && self.role != Role::Reader {
                targets::record(&mut state.targets, context);
            }
            if state.rules >= Rules::V6 && state.facts.record_procedure(context) {
                return Authorization::Ignore;
            }
        }
        if let Some(decision) = self.authorize_nested(&mut state, context) {
            return decision;
        }
        let decision = self.check_temporary(&state, context).and_then(|()| {
            match self.server_action(&state, &context.action) {
                None => self.check_action(&state, &context.action).map(|()| None),
                Some(act) => act.map(Some),
            }
        });
        match decision {
            Ok(act) => {
                state.facts.action = state.facts.action.or(act);
                match act {
                    None
                    | Some(
                        PragmaAction::Run | PragmaAction::RunLocal | PragmaAction::DataVersion,
                    ) => Authorization::Allow,
                    // SQLite would apply the pragma at compile time. The server applies it later
                    // instead.
                    Some(_) => Authorization::Ignore,
                }
            }
            Err(reason) => {
                state.denial.get_or_insert(reason);
                Authorization::Deny
            }
        }
    }

    /// Returns the action for a statement that the server handles itself, or `None` for other
    /// statements.
    fn server_action(
        &self,
        state: &State,
        action: &AuthAction<'_>,
    ) -> Option<Result<PragmaAction, String>> {
        if state.phase != Phase::Compile || state.rules < Rules::V2 {
            return None;
        }
        match *action {
            AuthAction::Pragma {
                pragma_name: name,
                pragma_value: value,
            } => Some(pragma::statement_under(
                state.rules,
                name,
                value,
                self.role,
                &self.pragma_context,
            )),
            AuthAction::Transaction { .. } if state.enclosed => {
                Some(Ok(PragmaAction::Ignore(None)))
            }
            _ => None,
        }
    }

    fn check_action(&self, state: &State, action: &AuthAction<'_>) -> Result<(), String> {
        use AuthAction as A;
        if state.phase == Phase::Run && state.rules >= Rules::V6 {
            check_not_recursive(action)?;
        }
        if state.phase == Phase::Compile && state.rules >= Rules::V7 {
            check_not_vector_storage(action)?;
        }
        match *action {
            A::Pragma { pragma_name, .. }
                if state.phase == Phase::Run && pragma::internal(pragma_name) =>
            {
                Ok(())
            }
            A::Pragma {
                pragma_name,
                pragma_value,
            } => self.check_pragma(state, pragma_name, pragma_value),
            A::Function { function_name } => self.check_function(function_name),
            A::Read { table_name, .. } => self.check_read(state, table_name),
            A::CreateTable { table_name }
            | A::CreateTempTable { table_name }
            | A::CreateView {
                view_name: table_name,
            }
            | A::Insert { table_name }
            | A::Update { table_name, .. }
            | A::Delete { table_name }
            | A::DropTable { table_name } => check_not_reserved(table_name),
            A::CreateVtable {
                table_name,
                module_name,
            } => check_not_reserved(table_name)
                .and_then(|()| check_module(module_name, state.rules, self.role)),
            A::Attach { filename } => check_attach(state, filename),
            A::Detach { .. } if state.phase == Phase::Run && state.vacuum => Ok(()),
            A::Detach { .. } => Err(attach_message()),
            A::Transaction { .. } if state.phase == Phase::Run && state.vacuum => Ok(()),
            A::Transaction { .. } => Err(transaction_control()),
            A::Savepoint { .. } if state.transaction => Ok(()),
            A::Savepoint { .. } => Err(transaction_control()),
            _ => Ok(()),
        }
    }

    /// Checks the restrictions on TEMP objects. `CREATE TABLE temp.t` also creates a TEMP object;
    /// the authorizer sees it as an insert into the TEMP schema table.
    fn check_temporary(&self, state: &State, context: &AuthContext<'_>) -> Result<(), String> {
        use AuthAction as A;
        let in_temp = context.database_name == Some("temp");
        let allowed = state.rules >= Rules::V2 && self.role != Role::Reader;
        match context.action {
            A::CreateVtable { .. } if in_temp => {}
            _ if allowed => return Ok(()),
            A::CreateTempIndex { .. }
            | A::CreateTempTable { .. }
            | A::CreateTempTrigger { .. }
            | A::CreateTempView { .. }
            | A::DropTempIndex { .. }
            | A::DropTempTable { .. }
            | A::DropTempTrigger { .. }
            | A::DropTempView { .. } => {}
            A::Insert { .. } | A::CreateTable { .. } if in_temp => {}
            _ => return Ok(()),
        }
        Err(match self.role {
            Role::Reader => "TEMP objects aren't allowed in a query; use WITH",
            _ => "TEMP objects can't be virtual tables; use other tables",
        }
        .to_owned())
    }

    fn check_function(&self, name: &str) -> Result<(), String> {
        let lower = name.to_ascii_lowercase();
        if OUTSIDE_FUNCTIONS.contains(&lower.as_str()) {
            return Err(format!(
                "the function {lower} isn't allowed: SQL can't reach outside the database"
            ));
        }
        if lower == "optimize" {
            return Err(
                "the function optimize isn't allowed; use INSERT INTO t(t) VALUES('optimize')"
                    .to_owned(),
            );
        }
        let differs = VERSION_FUNCTIONS.iter().any(|(own, _)| *own == lower);
        if differs && self.role == Role::Writer {
            return Err(version_function(&lower));
        }
        Ok(())
    }

    /// Authorizes a pragma that a table-valued function reads, or any pragma under [`Rules::V1`].
    fn check_pragma(&self, state: &State, name: &str, value: Option<&str>) -> Result<(), String> {
        if state.rules < Rules::V2 {
            return pragma::v1::authorize(name, value, self.role, &self.pragma_context.settings);
        }
        // ALTER TABLE runs this pragma internally to check existing rows against a new column.
        if state.facts.alters && name.eq_ignore_ascii_case("quick_check") {
            return Ok(());
        }
        pragma::function(name, self.role)
    }

    fn check_read(&self, state: &State, table: &str) -> Result<(), String> {
        let lower = table.to_ascii_lowercase();
        // An ordinary table may also have a name that starts with `pragma_`.
        if let Some(name) = lower.strip_prefix("pragma_")
            && (state.rules < Rules::V2 || pragma::exists(name))
        {
            return self.check_pragma(state, name, None);
        }
        if lower == "sqlite_dbpage" && self.role != Role::Reader {
            return Err(
                "sqlite_dbpage can't be read in a request that writes; send it as a query"
                    .to_owned(),
            );
        }
        check_not_reserved(table)
    }
}

/// Allows everything except pragmas, which are ignored because they can take effect at compile
/// time.
fn authorize_explain(action: &AuthAction<'_>) -> Authorization {
    match action {
        AuthAction::Pragma { .. } => Authorization::Ignore,
        _ => Authorization::Allow,
    }
}

impl Facts {
    /// Returns the facts of an EXPLAIN, regardless of the statement that it explains. An EXPLAIN is
    /// never cached.
    pub(crate) fn for_explain() -> Self {
        Self {
            authorizer_called: true,
            needs_reauthorization: true,
            explains: true,
            ..Self::default()
        }
    }

    /// Returns the facts of an ALTER COLUMN, which SQLite doesn't compile.
    pub(crate) fn for_alter_column(procedure: Procedure, is_temporary: bool) -> Self {
        Self {
            authorizer_called: true,
            changes_schema: true,
            changes: (is_temporary, !is_temporary),
            alters: true,
            procedure: Some(procedure),
            ..Self::default()
        }
    }

    /// Records the procedure that an action calls for. Returns true if SQLite must skip the action.
    fn record_procedure(&mut self, context: &AuthContext<'_>) -> bool {
        match context.action {
            AuthAction::Pragma {
                pragma_name,
                pragma_value,
            } if pragma_name.eq_ignore_ascii_case("optimize") => {
                self.procedure = Some(Procedure::optimize(context.database_name, pragma_value));
                (self.action, self.changes_schema) = (Some(PragmaAction::Run), true);
                true
            }
            AuthAction::Analyze { .. } if context.database_name == Some("main") => {
                self.procedure = Some(Procedure::Analyze);
                false
            }
            _ => false,
        }
    }

    fn record(&mut self, context: &AuthContext<'_>) {
        use AuthAction as A;
        self.authorizer_called = true;
        match context.action {
            A::Select
            | A::Read { .. }
            | A::Function { .. }
            | A::Recursive
            | A::Savepoint { .. }
            | A::Pragma { .. }
            | A::Transaction { .. } => {}
            _ if context.database_name == Some("temp") => self.changes.0 = true,
            _ => self.changes.1 = true,
        }
        match context.action {
            A::Select => self.selects = true,
            A::Insert { table_name } | A::Delete { table_name } | A::Update { table_name, .. } => {
                if is_schema(table_name) {
                    self.changes_schema = true;
                } else if context.accessor.is_none() {
                    self.record_change(&context.action);
                }
            }
            A::DropTable { table_name } => {
                self.changes_schema = true;
                self.dropped_table = Some(table_name.to_owned());
            }
            A::CreateTable { table_name } | A::CreateTempTable { table_name } => {
                self.changes_schema = true;
                self.temporary |= matches!(context.action, A::CreateTempTable { .. });
                self.created_table = Some(table_name.to_owned());
            }
            A::Savepoint {
                operation,
                savepoint_name,
            } => {
                self.needs_reauthorization = true;
                let name = savepoint_name.to_owned();
                self.savepoint = match operation {
                    TransactionOperation::Begin => Some(SavepointStep::Begin(name)),
                    TransactionOperation::Release => Some(SavepointStep::Release(name)),
                    TransactionOperation::Rollback => Some(SavepointStep::RollBackTo(name)),
                    _ => None,
                };
            }
            A::Pragma { .. } | A::Transaction { .. } => self.needs_reauthorization = true,
            A::AlterTable { .. } => (self.changes_schema, self.alters) = (true, true),
            A::CreateVtable { .. } => {
                (self.changes_schema, self.creates_virtual_table) = (true, true);
            }
            A::CreateView { view_name } | A::CreateTempView { view_name } => {
                self.changes_schema = true;
                self.temporary |= matches!(context.action, A::CreateTempView { .. });
                self.created_view = Some(view_name.to_owned());
            }
            A::CreateTempTrigger { .. } => (self.changes_schema, self.temporary) = (true, true),
            A::Read { .. } | A::Function { .. } | A::Recursive => {}
            // The remaining actions are DDL, ANALYZE, REINDEX and ATTACH.
            _ => self.changes_schema = true,
        }
    }

    /// Records a change outside any named trigger. SQLite authorizes the statement's own change
    /// first, and then the changes of its foreign key actions.
    fn record_change(&mut self, action: &AuthAction<'_>) {
        let updates = matches!(action, AuthAction::Update { .. });
        match std::mem::replace(&mut self.changes_rows, true) {
            false => self.updates = updates,
            true => self.has_delete_action |= !(updates && self.updates),
        }
    }

    /// Whether the statement changes only TEMP objects, which no other connection can see.
    pub(crate) const fn changes_only_temporary(&self) -> bool {
        matches!(self.changes, (true, false))
    }

    /// Returns the table name if the statement is a CREATE TABLE AS SELECT.
    pub(crate) fn table_from_select(&self) -> Option<&str> {
        self.created_table.as_deref().filter(|_| self.selects)
    }

    /// Whether the statement changes how foreign keys are enforced.
    pub(crate) fn sets_foreign_keys(&self) -> bool {
        matches!(
            self.action,
            Some(PragmaAction::ForeignKeys(_) | PragmaAction::DeferForeignKeys(_))
        )
    }

    /// Whether the statement is read-only. Node-local pragmas are checked separately, because
    /// SQLite reports even a read of `journal_mode` as a write.
    pub(crate) fn reads(&self, statement: &rusqlite::Statement<'_>) -> bool {
        let reads = step::reads(statement) || self.action == Some(PragmaAction::RunLocal);
        reads && self.procedure.is_none()
    }

    /// Whether the statement is `PRAGMA optimize`. It is a write, but has no effect in a query.
    pub(crate) const fn optimizes(&self) -> bool {
        matches!(self.procedure, Some(Procedure::Optimize(_)))
    }

    /// Whether the statement's result may differ between nodes or between runs.
    pub(crate) fn is_node_local(&self) -> bool {
        self.explains
            || matches!(
                self.action,
                Some(PragmaAction::RunLocal | PragmaAction::DataVersion)
            )
    }

    /// Whether the compiled statement may be cached.
    pub(crate) fn cacheable(&self) -> bool {
        self.authorizer_called && !self.changes_schema && !self.needs_reauthorization
    }
}

fn is_schema(table: &str) -> bool {
    [
        "sqlite_master",
        "sqlite_schema",
        "sqlite_temp_master",
        "sqlite_temp_schema",
    ]
    .iter()
    .any(|name| name.eq_ignore_ascii_case(table))
}

fn check_not_reserved(table: &str) -> Result<(), String> {
    let start = table.get(..RESERVED.len());
    if start.is_some_and(|start| start.eq_ignore_ascii_case(RESERVED)) {
        return Err(format!(
            "{table}: names that begin with {RESERVED} are reserved for the server"
        ));
    }
    Ok(())
}

/// Rejects, in a statement that SQLite compiles while another one runs, the features that evaluate
/// a view or a CHECK constraint. They could call themselves until the stack overflows.
fn check_not_recursive(action: &AuthAction<'_>) -> Result<(), String> {
    let (name, recursive): (_, &[&str]) = match *action {
        AuthAction::Function { function_name } => (function_name, &["rtreecheck"]),
        AuthAction::Read { table_name, .. } => (
            table_name,
            &["pragma_integrity_check", "pragma_quick_check"],
        ),
        _ => return Ok(()),
    };
    match recursive.iter().find(|one| one.eq_ignore_ascii_case(name)) {
        Some(name) => Err(format!(
            "{name} isn't allowed in a view that a function or a virtual table reads"
        )),
        None => Ok(()),
    }
}

fn check_attach(state: &State, file: &str) -> Result<(), String> {
    if state.phase == Phase::Compile {
        return Err(attach_message());
    }
    if !file.is_empty() {
        return Err(
            "VACUUM INTO isn't allowed: SQL can't write files; ask the server for a backup"
                .to_owned(),
        );
    }
    if state.vacuum {
        return Ok(());
    }
    Err(vacuum_not_alone_message())
}

fn attach_message() -> String {
    "ATTACH and DETACH aren't allowed: a node has one database".to_owned()
}

pub(crate) fn transaction_control() -> String {
    "transactions can't be begun or ended by a statement alone: send all statements in one request with transaction=true, or with BEGIN \
     before and COMMIT behind them, or use a session"
        .to_owned()
}

pub(crate) fn vacuum_not_alone_message() -> String {
    "VACUUM has to be a request of its own: one statement, without transaction".to_owned()
}

pub(crate) fn version_function(name: &str) -> String {
    format!(
        "the function {name} isn't allowed in a request that writes: its result differs between nodes"
    )
}
