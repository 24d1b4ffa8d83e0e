//! Determines which pragmas a client may use, and how the server handles them.
//!
//! 1. A pragma that reads a value returns it. If the value can differ between nodes, the pragma
//!    cannot be part of a statement that every node executes (safety rules 35 (local values) and 40
//!    (transaction control)).
//! 2. A pragma that sets a value is handled in one of three ways. It takes effect for the rest of
//!    the request or session; it is accepted as a no-op, because the value is already set or the
//!    client could not observe a difference; or it is rejected with a reason.
//!
//! `docs/reference/sql.md` contains the same table, and a test compares the two. The error messages
//! for writes are replicated state and must not be reworded (see [`crate::client_message`]).

mod table;
pub(crate) mod v1;

use crate::{Rules, SqlSettings, control};
use table::{Pragma, ReadBehavior, SetBehavior};

/// The role of the connection that runs a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Executes writes that every node executes (statement mode).
    Writer,
    /// Executes writes on the leader only, which replicates the changed pages (page mode).
    Leader,
    Reader,
}

/// The way in which a PRAGMA statement is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PragmaAction {
    Run,
    /// SQLite runs the pragma, and the result may differ between nodes.
    RunLocal,
    /// The pragma reads `data_version`.
    DataVersion,
    /// The pragma has no effect. If SQLite would return a row, the named pragma is read instead.
    Ignore(Option<&'static str>),
    /// Turns foreign key enforcement on or off.
    ForeignKeys(bool),
    /// Chooses whether foreign keys are checked at COMMIT (true) or after each statement (false).
    DeferForeignKeys(bool),
}

/// The configuration that determines which pragma values are accepted.
#[derive(Clone, Debug)]
pub(crate) struct PragmaContext {
    pub(crate) settings: SqlSettings,
    pub(crate) page_bytes: u32,
}

/// Authorizes a PRAGMA statement.
///
/// # Errors
///
/// Returns the error message for the client.
pub(crate) fn statement(
    name: &str,
    value: Option<&str>,
    role: Role,
    pragma_context: &PragmaContext,
) -> Result<PragmaAction, String> {
    let known = find(name)?;
    match value {
        Some(value) if !known.takes_argument() => known.authorize_set(value, pragma_context),
        _ => known.authorize_read(role),
    }
}

/// Like [`statement`], for an entry that was proposed under `rules`.
///
/// # Errors
///
/// Returns the error message for the client.
pub(crate) fn statement_under(
    rules: Rules,
    name: &str,
    value: Option<&str>,
    role: Role,
    pragma_context: &PragmaContext,
) -> Result<PragmaAction, String> {
    let former = &table::TRUSTED_SCHEMA_BEFORE_V6;
    match value {
        Some(value) if rules < Rules::V6 && former.name.eq_ignore_ascii_case(name) => {
            former.authorize_set(value, pragma_context)
        }
        _ => statement(name, value, role, pragma_context),
    }
}

/// Authorizes the table-valued function of a pragma, which may be part of a write statement.
///
/// # Errors
///
/// Returns the error message for the client.
pub(crate) fn function(name: &str, role: Role) -> Result<(), String> {
    let known = find(name)?;
    match (known.on_read, role) {
        (ReadBehavior::Deterministic, _)
        | (ReadBehavior::NodeLocal | ReadBehavior::FullScan, Role::Reader | Role::Leader) => Ok(()),
        (ReadBehavior::NodeLocal | ReadBehavior::FullScan, Role::Writer) => {
            Err(query_only_message(known.name))
        }
        (ReadBehavior::NoOp | ReadBehavior::Optimize | ReadBehavior::DataVersion, _) => Err(
            format!("pragma_{} isn't allowed; use PRAGMA {0}", known.name),
        ),
    }
}

/// Whether SQLite's built-in virtual tables use this pragma internally.
pub(crate) fn internal(name: &str) -> bool {
    ["data_version", "page_size"].contains(&name.to_ascii_lowercase().as_str())
}

/// Returns the error message for a query that tries to override the cluster's foreign key setting.
pub(crate) fn query_cannot_set_foreign_keys(on: bool) -> String {
    let is = if on { "OFF" } else { "ON" };
    format!(
        "PRAGMA foreign_keys can't be set by a query: the cluster setting is {is}, and only a \
         write request can override it"
    )
}

/// Whether SQLite has a pragma of this name.
pub(crate) fn exists(name: &str) -> bool {
    find(name).is_ok()
}

fn find(name: &str) -> Result<&'static Pragma, String> {
    let known = table::ALL
        .iter()
        .find(|one| one.name.eq_ignore_ascii_case(name));
    known.ok_or_else(|| format!("PRAGMA {name} isn't allowed: SQLite has none of this name"))
}

fn query_only_message(name: &str) -> String {
    format!("PRAGMA {name} isn't allowed in a request that writes; send it as a query")
}

/// Parses a boolean pragma value as SQLite does.
pub(crate) fn is_on(value: &str) -> bool {
    let number = value
        .bytes()
        .next()
        .is_some_and(|byte| byte.is_ascii_digit());
    let on = ["on", "yes", "true"];
    match number {
        true => value
            .parse::<u64>()
            .map_or(true, |number| number & 0xff != 0),
        false => on.iter().any(|one| one.eq_ignore_ascii_case(value)),
    }
}

/// Parses the value of `busy_timeout` as SQLite does: the leading digits count, and a number that
/// is negative or doesn't fit in 31 bits means zero.
pub(crate) fn milliseconds(value: &str) -> u32 {
    let digits = value.bytes().take_while(u8::is_ascii_digit).count();
    value[..digits].parse().map_or(0, i32::cast_unsigned)
}

/// Whether this pragma sets a value that a client's connection keeps between requests.
pub(crate) fn belongs_to_connection(name: &str) -> bool {
    let names = ["foreign_keys", "busy_timeout"];
    names.iter().any(|one| one.eq_ignore_ascii_case(name))
}

/// A connection pragma in the exact spelling that connections send. The writer executes these
/// statements without compiling them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    ForeignKeys(bool),
    /// The client sent the pragma after BEGIN.
    IgnoredForeignKeys(bool),
    BusyTimeout,
}

impl Setting {
    /// The result affects how log entries are applied ([`Rules::V6`](crate::Rules::V6)) and must
    /// not change.
    pub(crate) fn parse(sql: &str) -> Option<Self> {
        let is_number =
            |text: &str| !text.is_empty() && text.bytes().all(|one| one.is_ascii_digit());
        let sql = control::timeout::strip(sql);
        match sql.strip_prefix("PRAGMA ")?.split_once('=')? {
            ("foreign_keys", "ON") => Some(Self::ForeignKeys(true)),
            ("foreign_keys", "OFF") => Some(Self::ForeignKeys(false)),
            ("busy_timeout", value) if is_number(value) => Some(Self::BusyTimeout),
            _ => control::ignored_foreign_keys(sql).map(Self::IgnoredForeignKeys),
        }
    }
}

impl Pragma {
    fn takes_argument(&self) -> bool {
        matches!(self.on_set, SetBehavior::Argument)
    }

    fn authorize_read(&self, role: Role) -> Result<PragmaAction, String> {
        match self.on_read {
            ReadBehavior::Deterministic => Ok(PragmaAction::Run),
            ReadBehavior::NodeLocal => Ok(PragmaAction::RunLocal),
            ReadBehavior::FullScan if role == Role::Writer => Err(query_only_message(self.name)),
            ReadBehavior::FullScan => Ok(PragmaAction::RunLocal),
            ReadBehavior::DataVersion => Ok(PragmaAction::DataVersion),
            ReadBehavior::NoOp | ReadBehavior::Optimize => Ok(PragmaAction::Ignore(None)),
        }
    }

    fn authorize_set(
        &self,
        value: &str,
        pragma_context: &PragmaContext,
    ) -> Result<PragmaAction, String> {
        let same = |same: bool, reason| match same {
            true => Ok(PragmaAction::Ignore(None)),
            false => Err(self.rejection_message(reason)),
        };
        match self.on_set {
            SetBehavior::Argument | SetBehavior::Stored => Ok(PragmaAction::Run),
            SetBehavior::Ignored => Ok(PragmaAction::Ignore(None)),
            SetBehavior::Reported => Ok(PragmaAction::Ignore(Some(self.name))),
            SetBehavior::Only(values, reason) => {
                let is = values.iter().any(|one| one.eq_ignore_ascii_case(value));
                same(is, reason)
            }
            SetBehavior::PageSize => same(
                value == pragma_context.page_bytes.to_string(),
                table::FORMAT,
            ),
            SetBehavior::RecursiveTriggers => {
                let is = pragma_context.settings.recursive_triggers;
                same(is_on(value) == is, table::CLUSTER)
            }
            SetBehavior::ForeignKeys => Ok(PragmaAction::ForeignKeys(is_on(value))),
            SetBehavior::DeferForeignKeys => Ok(PragmaAction::DeferForeignKeys(is_on(value))),
            SetBehavior::Rejected(reason) => Err(self.rejection_message(reason)),
        }
    }

    fn rejection_message(&self, reason: &str) -> String {
        format!("PRAGMA {} can't be set so: {reason}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn pragma_context() -> PragmaContext {
        PragmaContext {
            settings: SqlSettings::default(),
            page_bytes: 4096,
        }
    }

    #[test]
    fn set_pragmas_are_applied_ignored_or_rejected() {
        let set = |name, value| statement(name, Some(value), Role::Writer, &pragma_context());
        assert_eq!(
            set("Foreign_Keys", "Off"),
            Ok(PragmaAction::ForeignKeys(false))
        );
        assert_eq!(
            set("foreign_keys", "7"),
            Ok(PragmaAction::ForeignKeys(true))
        );
        assert_eq!(
            set("foreign_keys", "256"),
            Ok(PragmaAction::ForeignKeys(false))
        );
        assert_eq!(
            set("defer_foreign_keys", "yes"),
            Ok(PragmaAction::DeferForeignKeys(true))
        );
        assert_eq!(
            set("journal_mode", "wal"),
            Ok(PragmaAction::Ignore(Some("journal_mode")))
        );
        assert_eq!(set("synchronous", "normal"), Ok(PragmaAction::Ignore(None)));
        assert_eq!(set("page_size", "4096"), Ok(PragmaAction::Ignore(None)));
        assert_eq!(
            set("recursive_triggers", "off"),
            Ok(PragmaAction::Ignore(None))
        );
        assert_eq!(set("user_version", "3"), Ok(PragmaAction::Run));
        assert_eq!(set("table_info", "t"), Ok(PragmaAction::Run));
        for (name, value, reason) in [
            ("page_size", "8192", table::FORMAT),
            ("recursive_triggers", "1", table::CLUSTER),
            ("encoding", "UTF-16", table::FORMAT),
            ("writable_schema", "on", "protects"),
            ("no_such", "1", "none of this name"),
        ] {
            let text = set(name, value).unwrap_err();
            assert!(text.contains(reason) && text.contains(name), "{text}");
        }
    }

    #[test]
    fn node_local_pragmas_are_rejected_in_replicated_writes() {
        for role in [Role::Reader, Role::Leader, Role::Writer] {
            assert!(function("table_info", role).is_ok());
            assert_eq!(
                function("compile_options", role).is_ok(),
                role != Role::Writer
            );
            assert!(function("optimize", role).is_err());
            assert!(function("data_version", role).is_err());
            assert!(function("no_such", role).is_err());
            assert_eq!(
                statement("journal_mode", None, role, &pragma_context()),
                Ok(PragmaAction::RunLocal)
            );
        }
        assert!(internal("Data_Version"));
        assert!(!internal("user_version"));
    }

    /// The table matches SQLite's own list, which excludes the pragmas of debug builds.
    #[test]
    fn every_pragma_of_sqlite_is_listed_once() {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let mut list = sqlite
            .prepare("SELECT name FROM pragma_pragma_list")
            .unwrap();
        let names = list.query_map([], |row| row.get::<_, String>(0)).unwrap();
        let names: BTreeSet<String> = names.map(Result::unwrap).collect();
        let listed: BTreeSet<String> = table::ALL.iter().map(|one| one.name.to_owned()).collect();
        assert_eq!(listed, names);
        assert_eq!(table::ALL.len(), names.len());
    }

    #[test]
    fn reasons_are_reworded_for_clients() {
        for (name, expected) in [
            (
                "auto_vacuum",
                "the file format is fixed when the database is created",
            ),
            ("default_cache_size", "the pragma is deprecated in SQLite"),
            ("max_page_count", "the server manages memory and files"),
            (
                "schema_version",
                "it would disable a safeguard of the database",
            ),
            (
                "secure_delete",
                "the log and the other nodes retain deleted data for some time",
            ),
        ] {
            let pragma = table::ALL.iter().find(|one| one.name == name).unwrap();
            let (SetBehavior::Only(_, reason) | SetBehavior::Rejected(reason)) = pragma.on_set
            else {
                panic!("{name} has no reason for a rejection");
            };
            let reworded = crate::client_message::reword(rusqlite::ffi::SQLITE_AUTH, reason);
            assert_eq!(reworded, expected);
        }
    }

    #[test]
    fn documentation_has_the_same_table() {
        let page = include_str!("../../../../../docs/reference/sql.md");
        let (_, rest) = page.split_once("\n## Pragmas\n").unwrap();
        let (section, _) = rest.split_once("\n#").unwrap();
        for pragma in table::ALL {
            let name = format!("`{}`", pragma.name);
            let mut rows = section.lines().filter_map(|line| line.strip_prefix("| "));
            let row = rows.find(|row| row.contains(&name));
            let effect = row.and_then(|row| row.split(" | ").next());
            assert_eq!(effect, pragma.documented_effect(), "{name}");
        }
    }
}
