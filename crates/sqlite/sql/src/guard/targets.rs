//! Records the tables that a statement changes, so that the writer can protect shadow tables. The
//! authorizer can't decide that itself, because it must not run statements.

use super::{Guard, Phase};
use rusqlite::hooks::{AuthAction, AuthContext};

/// What a statement does to a table.
#[derive(Clone, Copy, Debug)]
enum Change {
    Create,
    Modify,
    Alter,
    Drop,
    AddTrigger,
}

/// A table that a statement changes, and whose name could be that of a shadow table.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) table: String,
    change: Change,
}

impl Target {
    /// Returns the message for a change of a shadow table, as in SQLite's defensive mode.
    pub(crate) fn rejection(&self) -> String {
        let table = &self.table;
        match self.change {
            Change::Create => format!("object name reserved for internal use: {table}"),
            Change::Modify => format!("table {table} may not be modified"),
            Change::Alter => format!("table {table} may not be altered"),
            Change::Drop => format!("table {table} may not be dropped"),
            Change::AddTrigger => "cannot create triggers on shadow tables".to_owned(),
        }
    }
}

/// Adds the target of an action, unless the statement already has that target.
pub(super) fn record(targets: &mut Vec<Target>, context: &AuthContext<'_>) {
    use AuthAction as A;
    let (table, change) = match context.action {
        // A TEMP trigger can be on a table of the main database.
        A::CreateTrigger { table_name, .. } | A::CreateTempTrigger { table_name, .. } => {
            (table_name, Change::AddTrigger)
        }
        A::AlterTable {
            database_name: "main",
            table_name,
        } => (table_name, Change::Alter),
        _ if context.database_name != Some("main") => return,
        A::CreateTable { table_name }
        | A::CreateVtable { table_name, .. }
        | A::CreateView {
            view_name: table_name,
        } => (table_name, Change::Create),
        A::Insert { table_name } | A::Update { table_name, .. } | A::Delete { table_name } => {
            (table_name, Change::Modify)
        }
        A::DropTable { table_name } => (table_name, Change::Drop),
        _ => return,
    };
    if table.contains('_')
        && !super::is_schema(table)
        && targets.iter().all(|target| target.table != table)
    {
        let table = table.to_owned();
        targets.push(Target { table, change });
    }
}

impl Guard {
    /// Takes the targets of the statement that was compiled last.
    pub(crate) fn take_targets(&self) -> Vec<Target> {
        std::mem::take(&mut self.state().targets)
    }

    /// Runs the server's own statements between two of the client's.
    pub(crate) fn while_internal<T>(&self, act: impl FnOnce() -> T) -> T {
        let phase = std::mem::replace(&mut self.state().phase, Phase::Internal);
        let result = act();
        self.state().phase = phase;
        result
    }
}
