//! Pragmas that set the state of a connection.
//!
//! The cluster resets that state after every request and session, so the connection stores the
//! values and repeats them at the start of each write. Every other pragma goes to the cluster,
//! which executes it or rejects it by name.

use crate::error::code;
use crate::output::{Column, Output};
use crate::state::is_default;
use crate::{Connection, ConnectionError};
use serde::{Deserialize, Serialize};
use sqlrep_lexer::{tokens, unquote};
use sqlrep_service::WRITER_WAIT_MAX;
use sqlrep_sql::{Statement, Value};
use std::time::Duration;

/// The values of the connection pragmas other than `foreign_keys`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pragmas {
    /// The timeout in milliseconds, if the client has set one.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) busy_timeout: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) query_only: bool,
    /// As in SQLite, this is reset when the next transaction ends, including an implicit one.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) defer_foreign_keys: bool,
}

/// A statement that sets a connection pragma, or reads it if the value is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    BusyTimeout(Option<u32>),
    DeferForeignKeys(Option<bool>),
    ForeignKeys(Option<bool>),
    QueryOnly(Option<bool>),
}

impl Setting {
    /// Recognizes a connection pragma. `value` includes its sign, and has no quotes.
    pub(crate) fn parse(name: &str, value: Option<&str>) -> Option<Self> {
        Some(match unquote(name).to_ascii_lowercase().as_str() {
            "busy_timeout" => Self::BusyTimeout(value.map(leading_number)),
            "defer_foreign_keys" => Self::DeferForeignKeys(value.map(is_on)),
            "foreign_keys" => Self::ForeignKeys(value.map(is_on)),
            "query_only" => Self::QueryOnly(value.map(is_on)),
            _ => return None,
        })
    }

    /// Returns the name of the result column, or `None` if the statement returns no row.
    pub(crate) const fn column(self) -> Option<&'static str> {
        match self {
            Self::BusyTimeout(_) => Some("timeout"),
            Self::DeferForeignKeys(None) => Some("defer_foreign_keys"),
            Self::ForeignKeys(None) => Some("foreign_keys"),
            Self::QueryOnly(None) => Some("query_only"),
            _ => None,
        }
    }
}

/// Parses a number as SQLite's pragmas do. A negative, invalid or too large number is zero.
fn leading_number(text: &str) -> u32 {
    let (radix, text) = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => (16, digits),
        None => (10, text),
    };
    let end = text.find(|letter: char| !letter.is_digit(radix));
    let number = i32::from_str_radix(&text[..end.unwrap_or(text.len())], radix);
    number.map_or(0, i32::cast_unsigned)
}

/// Parses a boolean as SQLite's pragmas do, which use only the low byte of a number.
fn is_on(text: &str) -> bool {
    let is = |word: &&str| text.eq_ignore_ascii_case(word);
    ["on", "yes", "true"].iter().any(is) || !leading_number(text).is_multiple_of(256)
}

/// Returns the statement that sets a boolean pragma.
pub(crate) fn set_flag(name: &str, on: bool) -> Statement {
    Statement::text(format!("PRAGMA {name}={}", if on { "ON" } else { "OFF" }))
}

impl Connection<'_> {
    /// Returns how long a transaction waits for the writer.
    pub(crate) fn busy_timeout(&self) -> Duration {
        let millis = self.state.pragmas.busy_timeout;
        millis.map_or(WRITER_WAIT_MAX, |ms| Duration::from_millis(ms.into()))
    }

    /// Returns the statements that must precede a write or the first statement of a session. The
    /// foreign key pragmas are included only if a statement that `uses_tables` follows, because the
    /// cluster rejects a pragma that can't take effect.
    pub(crate) fn leading_pragmas(&self, uses_tables: bool) -> Vec<Statement> {
        let pragmas = self.state.pragmas;
        let mut all = Vec::new();
        if let Some(millis) = pragmas.busy_timeout {
            all.push(Statement::text(format!("PRAGMA busy_timeout={millis}")));
        }
        if uses_tables && let Some(on) = self.state.foreign_keys {
            all.push(set_flag("foreign_keys", on));
        }
        if uses_tables && pragmas.defer_foreign_keys {
            all.push(set_flag("defer_foreign_keys", true));
        }
        all
    }

    /// Rejects the table-valued function of a pragma that this connection has set. The function
    /// would return the value of the node's own SQLite connection instead.
    pub(crate) fn check_pragma_functions(&self, sql: &str) -> Result<(), ConnectionError> {
        const PREFIX: &str = "pragma_";
        let mut windows = sql.as_bytes().windows(PREFIX.len());
        if !windows.any(|window| window.eq_ignore_ascii_case(PREFIX.as_bytes())) {
            return Ok(());
        }
        let pragmas = self.state.pragmas;
        for token in tokens(sql).filter(|token| !token.starts_with('\'')) {
            let function = unquote(token).to_ascii_lowercase();
            let name = function.strip_prefix(PREFIX).unwrap_or_default();
            let is_set = match name {
                "busy_timeout" => true,
                "defer_foreign_keys" => pragmas.defer_foreign_keys,
                "foreign_keys" => self.state.foreign_keys.is_some(),
                "query_only" => pragmas.query_only,
                _ => false,
            };
            if is_set {
                let text =
                    format!("{function} can't read the connection's value; use PRAGMA {name}");
                return Err(ConnectionError::sqlite(code::ERROR, text));
            }
        }
        Ok(())
    }

    /// Executes a connection pragma. Returns `None` if the cluster must execute it too.
    pub(crate) fn apply_setting(&mut self, setting: Setting) -> Option<Output> {
        let state = &mut self.state;
        let value = match setting {
            Setting::BusyTimeout(millis) => {
                state.pragmas.busy_timeout = millis.or(state.pragmas.busy_timeout);
                i64::try_from(self.busy_timeout().as_millis()).unwrap_or(i64::MAX)
            }
            Setting::QueryOnly(on) => {
                state.pragmas.query_only = on.unwrap_or(state.pragmas.query_only);
                state.pragmas.query_only.into()
            }
            Setting::DeferForeignKeys(None) => state.pragmas.defer_foreign_keys.into(),
            Setting::DeferForeignKeys(Some(on)) => {
                state.pragmas.defer_foreign_keys = on;
                let open = state.transaction.as_ref();
                let is_running = open.is_some_and(|open| !open.fresh && !open.read_only);
                return (!is_running).then(Output::default);
            }
            Setting::ForeignKeys(None) => state.read_foreign_keys()?.into(),
            Setting::ForeignKeys(Some(on)) => {
                // In a transaction, the pragma doesn't change the connection's value. The session
                // must still see it, to protect the rows of a migration that relies on it.
                match &mut state.transaction {
                    None => state.set_foreign_keys(on),
                    Some(open) if open.read_only => {}
                    Some(open) if open.session.is_none() => open.foreign_keys = Some(on),
                    Some(_) => return None,
                }
                on.into()
            }
        };
        let row = |name: &str| Output {
            columns: vec![Column::expression(name)],
            rows: vec![vec![Value::Integer(value)]],
            ..Output::default()
        };
        Some(setting.column().map(row).unwrap_or_default())
    }
}
