//! Determines which pragmas a client may use, and how the server handles them.
//!
//! 1. A pragma that reads a value returns it. If the value can differ between nodes, the pragma
//!    cannot be part of a statement that every node executes (safety rules 35 (local values) and 40
//!    (transaction control)).
//! 2. A pragma that sets a value is handled in one of three ways. It takes effect for the rest of
//!    the request or session; it is accepted as a no-op, because the value is already set or the
//!    client could not observe a difference; or it is rejected with a reason.
//!
//! `docs/compatibility.md` contains the same table, and a test compares the two. The error messages
//! for writes are replicated state and must not be reworded (see [`crate::client_message`]).

pub(crate) mod first;
mod table;

use crate::SqlSettings;
use table::{Asked, Given, Pragma};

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
pub(crate) enum Act {
    Run,
    /// SQLite runs the pragma, and the result may differ between nodes.
    Look,
    /// The pragma reads `data_version`.
    DataVersion,
    /// The pragma has no effect. If SQLite would return a row, the named pragma is read instead.
    Nothing(Option<&'static str>),
    /// Turns foreign key enforcement on or off.
    ForeignKeys(bool),
    /// Chooses whether foreign keys are checked at COMMIT (true) or after each statement (false).
    DeferForeignKeys(bool),
}

/// The configuration that determines which pragma values are accepted.
#[derive(Clone, Debug)]
pub(crate) struct Held {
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
    held: &Held,
) -> Result<Act, String> {
    let known = find(name)?;
    match value {
        Some(value) if !known.takes_argument() => known.given(value, held),
        _ => known.asked(role),
    }
}

/// Authorizes the table-valued function of a pragma, which may be part of a write statement.
///
/// # Errors
///
/// Returns the error message for the client.
pub(crate) fn function(name: &str, role: Role) -> Result<(), String> {
    let known = find(name)?;
    match (known.asked, role) {
        (Asked::Alike, _) | (Asked::Apart | Asked::Long, Role::Reader | Role::Leader) => Ok(()),
        (Asked::Apart | Asked::Long, Role::Writer) => Err(as_query(known.name)),
        (Asked::Acts | Asked::DataVersion, _) => Err(format!(
            "pragma_{} isn't allowed; use PRAGMA {0}",
            known.name
        )),
    }
}

/// Whether SQLite's built-in virtual tables use this pragma internally.
pub(crate) fn internal(name: &str) -> bool {
    ["data_version", "page_size"].contains(&name.to_ascii_lowercase().as_str())
}

/// Returns the error message for a query that tries to override the cluster's foreign key setting.
pub(crate) fn only_where_it_writes(on: bool) -> String {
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

fn as_query(name: &str) -> String {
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

impl Pragma {
    fn takes_argument(&self) -> bool {
        matches!(self.given, Given::Argument)
    }

    fn asked(&self, role: Role) -> Result<Act, String> {
        match self.asked {
            Asked::Alike => Ok(Act::Run),
            Asked::Apart => Ok(Act::Look),
            Asked::Long if role == Role::Writer => Err(as_query(self.name)),
            Asked::Long => Ok(Act::Look),
            Asked::DataVersion => Ok(Act::DataVersion),
            Asked::Acts => Ok(Act::Nothing(None)),
        }
    }

    fn given(&self, value: &str, held: &Held) -> Result<Act, String> {
        let same = |same: bool, reason| match same {
            true => Ok(Act::Nothing(None)),
            false => Err(self.refused(reason)),
        };
        match self.given {
            Given::Argument | Given::Stored => Ok(Act::Run),
            Given::Passed => Ok(Act::Nothing(None)),
            Given::Answered => Ok(Act::Nothing(Some(self.name))),
            Given::Only(values, reason) => {
                let is = values.iter().any(|one| one.eq_ignore_ascii_case(value));
                same(is, reason)
            }
            Given::PageSize => same(value == held.page_bytes.to_string(), table::FORMAT),
            Given::RecursiveTriggers => {
                let is = held.settings.recursive_triggers;
                same(is_on(value) == is, table::CLUSTER)
            }
            Given::ForeignKeys => Ok(Act::ForeignKeys(is_on(value))),
            Given::DeferForeignKeys => Ok(Act::DeferForeignKeys(is_on(value))),
            Given::Refused(reason) => Err(self.refused(reason)),
        }
    }

    fn refused(&self, reason: &str) -> String {
        format!("PRAGMA {} can't be set so: {reason}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn held() -> Held {
        Held {
            settings: SqlSettings::default(),
            page_bytes: 4096,
        }
    }

    #[test]
    fn set_pragmas_are_applied_ignored_or_rejected() {
        let set = |name, value| statement(name, Some(value), Role::Writer, &held());
        assert_eq!(set("Foreign_Keys", "Off"), Ok(Act::ForeignKeys(false)));
        assert_eq!(set("foreign_keys", "7"), Ok(Act::ForeignKeys(true)));
        assert_eq!(set("foreign_keys", "256"), Ok(Act::ForeignKeys(false)));
        assert_eq!(
            set("defer_foreign_keys", "yes"),
            Ok(Act::DeferForeignKeys(true))
        );
        assert_eq!(
            set("journal_mode", "wal"),
            Ok(Act::Nothing(Some("journal_mode")))
        );
        assert_eq!(set("synchronous", "normal"), Ok(Act::Nothing(None)));
        assert_eq!(set("page_size", "4096"), Ok(Act::Nothing(None)));
        assert_eq!(set("recursive_triggers", "off"), Ok(Act::Nothing(None)));
        assert_eq!(set("user_version", "3"), Ok(Act::Run));
        assert_eq!(set("table_info", "t"), Ok(Act::Run));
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
                statement("journal_mode", None, role, &held()),
                Ok(Act::Look)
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
    fn documentation_has_the_same_table() {
        let page = include_str!("../../../../docs/compatibility.md");
        let rows = table::ALL.iter().map(Pragma::row);
        let lacking: Vec<String> = rows.filter(|row| !page.contains(row)).collect();
        assert!(
            lacking.is_empty(),
            "docs/compatibility.md is missing these rows:\n{}",
            lacking.join("\n")
        );
    }
}
