//! Authorizes the statements that a loadable extension runs within a client's statement.
//!
//! They belong to the transaction of the client's statement. Only page mode has such extensions, so
//! nothing here depends on the execution rules.

use super::{Guard, Phase, State, is_schema};
use crate::pragma::{self, PragmaAction, Role};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};

/// What the extensions of a connection have done.
#[derive(Clone, Copy, Default)]
pub(super) struct Nested {
    /// Whether they have set an option of the connection or created a TEMP object.
    changed_connection: bool,
}

impl Guard {
    /// Starts to authorize the statements of extensions.
    pub(crate) fn admit_extensions(
        &self,
        sqlite: &mut rusqlite::Connection,
    ) -> rusqlite::Result<()> {
        self.state().nested = Some(Nested::default());
        let own = self.clone();
        // An error such as a timeout rolls the transaction back. If a function ignores the error,
        // each of its later statements would be committed separately.
        sqlite.commit_hook(Some(move || {
            let state = own.state();
            state.phase == Phase::Run && !state.vacuum
        }))
    }

    /// Whether an extension has set an option of the connection or created a TEMP object.
    pub(crate) fn has_changed_connection(&self) -> bool {
        self.state().nested.is_some_and(|it| it.changed_connection)
    }

    /// Returns the decision about an action, or `None` if the general rules apply.
    pub(super) fn authorize_nested(
        &self,
        state: &mut State,
        context: &AuthContext<'_>,
    ) -> Option<Authorization> {
        let is_nested = state.phase == Phase::Run && !state.vacuum;
        let nested = state.nested.as_mut().filter(|_| is_nested)?;
        match context.action {
            AuthAction::Transaction {
                operation: TransactionOperation::Rollback,
            } if self.role != Role::Reader => {
                let reason = "a function of an extension rolled back the transaction";
                state.denial.get_or_insert_with(|| reason.to_owned());
                return Some(Authorization::Deny);
            }
            // SQLite compiles an ignored BEGIN or COMMIT to a statement without effect.
            AuthAction::Transaction { .. } => return Some(Authorization::Ignore),
            AuthAction::Savepoint { .. } => return Some(Authorization::Allow),
            // As in SQLite's defensive mode. Readers rely on this value to notice a new schema.
            AuthAction::Pragma {
                pragma_name,
                pragma_value: Some(_),
            } if pragma_name.eq_ignore_ascii_case("schema_version") => {
                return Some(Authorization::Ignore);
            }
            AuthAction::Pragma {
                pragma_name,
                pragma_value: value @ Some(_),
            } => {
                let action = pragma::statement(pragma_name, value, self.role, &self.pragma_context);
                nested.changed_connection |=
                    !matches!(action, Ok(PragmaAction::Run | PragmaAction::RunLocal));
            }
            AuthAction::Insert { table_name } if context.database_name == Some("temp") => {
                nested.changed_connection |= is_schema(table_name);
            }
            _ => {}
        }
        None
    }
}
