//! Finds the modules, functions and collations that a schema needs and a connection lacks.
//!
//! SQLite opens such a database without an error, and reports a missing part only when a statement
//! uses it. It has no function that lists them, so the definitions are scanned for their names.

use crate::ScriptError;
use crate::error::{code_and_message, failed};
use rusqlite::Connection;
use sqlrep_lexer::{quote, tokens, unquote};
use std::collections::BTreeSet;
use std::fmt;

/// The keywords that an expression or a table-valued function can follow.
const BEFORE_CALL: &str = "ALL AND BETWEEN BY CASE DISTINCT ELSE ESCAPE FROM GLOB HAVING IN IS JOIN \
    LIKE LIMIT MATCH NOT OFFSET ON OR REGEXP SELECT THEN WHEN WHERE";

/// The other keywords that can appear between a token such as those and a parenthesis.
const NOT_FUNCTIONS: &str = "AS CAST CONFLICT EXISTS MATERIALIZED RAISE USING VALUES";

/// The kind of a [`MissingPart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PartKind {
    /// The module of a virtual table.
    Module,
    /// A scalar, aggregate or table-valued function.
    Function,
    /// A collating sequence.
    Collation,
}

/// Something that a schema needs and a connection lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingPart {
    /// What is missing.
    pub kind: PartKind,
    /// Its name, as the schema spells it.
    pub name: String,
    /// The first schema object that needs it, such as `index i`.
    pub object: String,
    /// The module's error, if the module exists but can't open this virtual table.
    pub open_error: Option<String>,
}

impl fmt::Display for MissingPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            PartKind::Module => "module",
            PartKind::Function => "function",
            PartKind::Collation => "collation",
        };
        let Self { name, object, .. } = self;
        match &self.open_error {
            Some(error) => write!(f, "the {kind} {name} failed to open {object}: {error}"),
            None => write!(f, "{object} needs the {kind} {name}, which isn't available"),
        }
    }
}

/// Lists what the schema of the main database needs and `connection` lacks. Each part is listed
/// once. Functions are compared by name only, and operators such as REGEXP aren't considered. The
/// list also has an element for each virtual table that its module can't open.
///
/// # Errors
///
/// [`ScriptError::Sqlite`] if the schema cannot be read.
pub fn missing_parts(connection: &Connection) -> Result<Vec<MissingPart>, ScriptError> {
    find(connection).map_err(failed("read the schema"))
}

pub(crate) fn find(sqlite: &Connection) -> rusqlite::Result<Vec<MissingPart>> {
    let mut seen = BTreeSet::new();
    // A table-valued function is a module.
    for (kind, list) in [
        (PartKind::Module, "module_list"),
        (PartKind::Function, "module_list"),
        (PartKind::Function, "function_list"),
    ] {
        sqlite.pragma_query(None, list, |row| {
            seen.insert((kind, row.get::<_, String>(0)?.to_ascii_lowercase()));
            Ok(())
        })?;
    }
    let mut missing = Vec::new();
    let available = seen.clone();
    let mut objects = sqlite.prepare(
        "SELECT CAST(type || ' ' || name AS TEXT), CAST(sql AS TEXT), CAST(name AS TEXT)
         FROM main.sqlite_master WHERE sql IS NOT NULL ORDER BY rowid",
    )?;
    let mut rows = objects.raw_query();
    while let Some(row) = rows.next()? {
        let text = |at| {
            let bytes = row.get_ref(at)?.as_bytes().unwrap_or_default();
            Ok::<_, rusqlite::Error>(String::from_utf8_lossy(bytes))
        };
        for (kind, name) in needed_parts(&text(1)?) {
            let key = (kind, name.to_ascii_lowercase());
            let open_error = match kind == PartKind::Module && available.contains(&key) {
                true => try_open(sqlite, &text(2)?),
                false => None,
            };
            if open_error.is_some() || (seen.insert(key) && !exists(sqlite, kind, &name)) {
                let object = text(0)?.into_owned();
                missing.push(MissingPart {
                    kind,
                    name,
                    object,
                    open_error,
                });
            }
        }
    }
    Ok(missing)
}

/// Opens a virtual table, and returns the error message if that fails.
fn try_open(sqlite: &Connection, table: &str) -> Option<String> {
    // A query would also need a plan, which some modules provide only for a search.
    let opened = sqlite.pragma(Some("main"), "table_info", table, |_| Ok(()));
    opened.err().map(|error| code_and_message(&error).1)
}

/// Tries the parts that the pragmas don't list reliably. `collation_list` includes every name that
/// the schema mentions. A table-valued function may be a virtual table, or be registered on its
/// first use.
fn exists(sqlite: &Connection, kind: PartKind, name: &str) -> bool {
    let sql = match kind {
        PartKind::Module => return false,
        PartKind::Function => format!("SELECT 1 FROM {}(?1)", quote(name)),
        PartKind::Collation => format!("SELECT ?1 < ?2 COLLATE {}", quote(name)),
    };
    match sqlite.prepare(&sql) {
        Ok(_) => true,
        // The function exists, but takes no argument.
        Err(error) => error.to_string().starts_with("too many arguments"),
    }
}

pub(crate) fn has_collation(sqlite: &Connection, name: &str) -> bool {
    exists(sqlite, PartKind::Collation, name)
}

fn is_one_of(keywords: &str, token: &str) -> bool {
    keywords
        .split(' ')
        .any(|one| one.eq_ignore_ascii_case(token))
}

fn is_name(token: &str) -> bool {
    token.starts_with(|first: char| {
        first.is_ascii_alphabetic() || !first.is_ascii() || "_\"`[".contains(first)
    })
}

/// Whether a name after `token` can be the start of a call.
fn precedes_call(token: &str) -> bool {
    let is_operator = token.len() == 1 && "(,=<>+-*/%&|~".contains(token);
    is_operator || is_one_of(BEFORE_CALL, token)
}

/// Returns the module of a CREATE VIRTUAL TABLE statement.
pub(crate) fn module_of(sql: &str) -> Option<String> {
    let module = needed_parts(sql).pop();
    module.and_then(|(kind, name)| (kind == PartKind::Module).then_some(name))
}

/// Returns the module, the functions and the collations that a CREATE statement names.
pub(crate) fn needed_parts(sql: &str) -> Vec<(PartKind, String)> {
    let tokens: Vec<&str> = tokens(sql).collect();
    let is = |at: usize, words: &str| tokens.get(at).is_some_and(|one| is_one_of(words, one));
    let name_after = |at: usize| tokens.get(at + 1).map(|name| unquote(name));
    if is(1, "VIRTUAL") {
        // Only the module interprets its arguments.
        let module = (0..tokens.len()).find(|at| is(*at, "USING"));
        let module = module.and_then(name_after);
        return Vec::from_iter(module.map(|name| (PartKind::Module, name)));
    }
    // The outer parentheses of a table hold definitions, and its expressions have their own.
    let depth_min = if is(1, "TABLE") { 2 } else { 0 };
    let mut is_index_header = is(1, "INDEX UNIQUE");
    let (mut parts, mut open) = (Vec::new(), Vec::new());
    for (at, token) in tokens.iter().enumerate().skip(2) {
        if is(at, "COLLATE") {
            parts.extend(name_after(at).map(|name| (PartKind::Collation, name)));
        } else if *token == "(" {
            let name = tokens[at - 1];
            let is_call = !std::mem::take(&mut is_index_header)
                && open.len() >= depth_min
                && is_name(name)
                && precedes_call(tokens[at - 2])
                && !is_one_of(BEFORE_CALL, name)
                && !is_one_of(NOT_FUNCTIONS, name);
            open.push(is_call.then_some(name));
        } else if *token == ")" {
            // `name(columns) AS (` defines a common table expression.
            let defines_table = is(at + 1, "AS") && is(at + 2, "( MATERIALIZED NOT");
            let call = open.pop().flatten().filter(|_| !defines_table);
            parts.extend(call.map(|name| (PartKind::Function, unquote(name))));
        }
    }
    parts
}
