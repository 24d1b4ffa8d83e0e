//! Converts SQL text into one transactional request, if that request has the same effect as running
//! the text as a script on a copy of the database (`sqlrep_script::run`).
//!
//! A request is cheaper than a copy and doesn't conflict with concurrent writes, but it treats
//! BEGIN, COMMIT and `PRAGMA foreign_keys` differently. These statements are therefore evaluated
//! here, by SQLite's rules, and omitted from the request. Text is not converted if there is any
//! doubt.

use sqlrep_script::Script;
use sqlrep_sql::{Request, Statement, tokens};
use std::io::Read;

/// Statements are joined into groups of about this many bytes, each of which has a single result.
/// That keeps the reply small enough to be stored for a retry after a leader change, and the
/// request below `statements_max`. Larger groups would be slow under the rules before version 11.
const GROUP_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Begin,
    Commit,
    Savepoint,
    ForeignKeys(bool),
    DeferForeignKeys(bool),
    /// A pragma that a request either rejects or handles in the same way as a script.
    Pragma,
    Other,
}

/// Returns the request for `text` and the number of statements in the text. Returns `None` if the
/// text is invalid, has more than `bytes_max` bytes of SQL, or has no equivalent request.
/// `enforced` is the cluster's `foreign_keys` setting.
pub(super) fn convert(text: impl Read, enforced: bool, bytes_max: u64) -> Option<(Request, u64)> {
    let mut groups: Vec<Statement> = Vec::new();
    let (mut count, mut bytes, mut in_transaction) = (0, 0, false);
    // A savepoint outside of BEGIN also starts a transaction, and the end of that transaction isn't
    // tracked here.
    let mut had_savepoint = false;
    // The current setting, and the setting under which all statements so far have run.
    let (mut foreign_keys, mut used) = (enforced, None);
    for statement in Script::new(text).with_statement_limit(bytes_max) {
        let sql = statement.ok()?.sql;
        count += 1;
        bytes += sql.len() as u64;
        if bytes > bytes_max {
            return None;
        }
        let kind = classify(&sql)?;
        had_savepoint |= kind == Kind::Savepoint && !in_transaction;
        match kind {
            Kind::Begin | Kind::ForeignKeys(_) | Kind::DeferForeignKeys(_) if had_savepoint => {
                return None;
            }
            Kind::Begin if !in_transaction => in_transaction = true,
            Kind::Commit if in_transaction => in_transaction = false,
            Kind::Begin | Kind::Commit => return None,
            // SQLite ignores this pragma inside a transaction.
            Kind::ForeignKeys(_) if in_transaction => {}
            Kind::ForeignKeys(on) => foreign_keys = on,
            // Omit this pragma: it would discard violations that SQLite rejects at the script's
            // COMMIT.
            Kind::DeferForeignKeys(false) if !in_transaction => {}
            // A transactional request has one setting for all of its statements.
            Kind::Other | Kind::Savepoint if *used.get_or_insert(foreign_keys) != foreign_keys => {
                return None;
            }
            Kind::Other | Kind::Savepoint | Kind::Pragma | Kind::DeferForeignKeys(_) => {
                append(&mut groups, sql)
            }
        }
    }
    // A missing COMMIT means that the text was truncated.
    if in_transaction || groups.is_empty() {
        return None;
    }
    if let Some(on) = used.filter(|on| *on != enforced) {
        groups.insert(0, Statement::text(format!("PRAGMA foreign_keys={on}")));
    }
    let request = Request {
        statements: groups,
        transaction: true,
        ..Request::default()
    };
    Some((request, count))
}

/// Appends `sql` to the last group or starts a new group. No separator is needed, because only the
/// last statement of a script can lack its semicolon.
fn append(groups: &mut Vec<Statement>, sql: String) {
    match groups.last_mut() {
        Some(group) if group.sql.len() + sql.len() <= GROUP_BYTES => group.sql.push_str(&sql),
        _ => groups.push(Statement::text(sql)),
    }
}

/// Returns `None` for a statement that only a script can run, and for unusual spellings of the
/// statements that [`convert`] evaluates.
fn classify(sql: &str) -> Option<Kind> {
    let first = tokens(sql).next().unwrap_or_default();
    let keywords = ["begin", "commit", "end", "rollback", "savepoint", "pragma"];
    if !keywords.iter().any(|word| word.eq_ignore_ascii_case(first)) {
        return Some(Kind::Other);
    }
    // Eight tokens are more than the longest pattern below.
    let words = tokens(sql).take_while(|token| *token != ";").take(8);
    let words: Vec<String> = words.map(str::to_ascii_lowercase).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["pragma", ..] => classify_pragma(&words[1..]),
        ["savepoint", ..] => Some(Kind::Savepoint),
        ["rollback", "to", ..] | ["rollback", "transaction", "to", ..] => Some(Kind::Other),
        _ => match words.strip_suffix(&["transaction"]).unwrap_or(&words) {
            ["begin"] | ["begin", "deferred" | "immediate" | "exclusive"] => Some(Kind::Begin),
            ["commit" | "end"] => Some(Kind::Commit),
            _ => None,
        },
    }
}

/// `words` are the lowercase tokens after PRAGMA.
fn classify_pragma(words: &[&str]) -> Option<Kind> {
    // A dump's declarations of an application's functions, collations and indexes.
    if words
        .first()
        .is_some_and(|name| name.starts_with("sqlrep_"))
    {
        return None;
    }
    let special = ["foreign_keys", "defer_foreign_keys", "writable_schema"];
    let is_special = |word: &&str| special.contains(&word.trim_matches(QUOTES));
    if words.len() == 1 || !words.iter().any(is_special) {
        return Some(Kind::Pragma);
    }
    let ([name, "=", value] | [name, "(", value, ")"]) = *words else {
        return None;
    };
    let on = match value.trim_matches(QUOTES) {
        "on" | "true" | "yes" | "1" => true,
        "off" | "false" | "no" | "0" => false,
        _ => return None,
    };
    match name {
        "foreign_keys" => Some(Kind::ForeignKeys(on)),
        "defer_foreign_keys" => Some(Kind::DeferForeignKeys(on)),
        _ => None,
    }
}

const QUOTES: [char; 5] = ['\'', '"', '`', '[', ']'];

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str, enforced: bool) -> Option<Vec<String>> {
        let (request, _) = convert(text.as_bytes(), enforced, 1 << 20)?;
        Some(request.statements.into_iter().map(|one| one.sql).collect())
    }

    #[test]
    fn a_dump_becomes_one_request() {
        let dump = "PRAGMA foreign_keys=OFF; BEGIN /**/ IMMEDIATE TRANSACTION; a; b; END; \
                    PRAGMA foreign_keys('on')";
        assert_eq!(texts(dump, false).unwrap(), ["a;b;"]);
        let off = "PRAGMA foreign_keys=false";
        assert_eq!(texts(dump, true).unwrap(), [off, "a;b;"]);
    }

    #[test]
    fn text_without_an_equivalent_request_is_not_converted() {
        for text in [
            "BEGIN; a;",
            "a; COMMIT;",
            "BEGIN; BEGIN; a; COMMIT;",
            "BEGIN; a; ROLLBACK;",
            "a; PRAGMA foreign_keys=ON; b;",
            "PRAGMA main.\"foreign_keys\"=ON; a;",
            "PRAGMA writable_schema=ON; a;",
            "a; '",
            "",
        ] {
            assert_eq!(texts(text, false), None, "{text}");
        }
        assert_eq!(convert(&b"SELECT 1;"[..], false, 8), None);
    }

    #[test]
    fn many_statements_have_few_results() {
        let text = "INSERT INTO t VALUES (1);".repeat(5000);
        let texts = texts(&text, false).unwrap();
        assert_eq!((texts.len(), texts.concat()), (8, text));
    }
}
