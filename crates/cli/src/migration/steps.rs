//! Turns the script of a migration into the statements of one transactional request.

use sqlrep_lexer::{StatementKind, tokens};
use sqlrep_script::Script;
use std::io::Read;

/// Outside a trigger, only a failing function can make a statement fail on purpose.
const FAIL: &str = "abs(-9223372036854775807 - min(count(*), 1))";
const FAILURE: &str = "integer overflow";

#[derive(Clone, Copy)]
pub(super) struct Versions {
    pub(super) from: i32,
    pub(super) to: i32,
}

pub(super) struct Step {
    pub(super) sql: String,
    /// The line of the script, unless the statement was added.
    line: Option<u64>,
    /// What it means if the statement fails on purpose.
    check: Option<&'static str>,
}

impl Step {
    const fn plain(sql: String, line: Option<u64>) -> Self {
        Self {
            sql,
            line,
            check: None,
        }
    }

    /// Returns a statement that fails if there are any `rows`.
    fn check(rows: &str, line: Option<u64>, meaning: &'static str) -> Self {
        Self {
            sql: format!("SELECT {FAIL} FROM {rows}"),
            line,
            check: Some(meaning),
        }
    }

    pub(super) fn explain(&self, error: &str) -> String {
        let why = self.check.filter(|_| error == FAILURE).unwrap_or(error);
        self.line
            .map_or(why.to_owned(), |line| format!("line {line}: {why}"))
    }
}

/// Returns the name of a pragma in lower case, and its argument.
fn pragma(sql: &str) -> (String, Option<&str>) {
    let words = Vec::from_iter(
        tokens(sql)
            .skip(1)
            .map(|word| word.trim_matches(['"', '\'', '`', '[', ']'])),
    );
    let ([_, ".", words @ ..] | words) = &words[..];
    (
        words.first().unwrap_or(&"").to_ascii_lowercase(),
        words.get(2).copied(),
    )
}

/// Reads a script. Its own BEGIN and COMMIT are dropped, because all of it is one transaction.
pub(super) fn read(script: impl Read, versions: Versions) -> Result<Vec<Step>, String> {
    let other = format!(
        "pragma_user_version WHERE user_version != {}",
        versions.from
    );
    let mut steps = vec![Step::check(&other, None, "its version has just changed")];
    // The setting at the start, and the line of one that follows a statement.
    let (mut foreign_keys, mut late) = (None, None);
    let (mut has_begun, mut is_open) = (false, false);
    for statement in Script::new(script) {
        let statement = statement.map_err(|error| error.to_string())?;
        let (sql, line) = (statement.sql, statement.line);
        let kind = StatementKind::of(&sql);
        let is_partial = || tokens(&sql).any(|word| word.eq_ignore_ascii_case("to"));
        if kind == StatementKind::Vacuum || (kind == StatementKind::Rollback && !is_partial()) {
            return Err(format!(
                "line {line}: a migration can't contain VACUUM or ROLLBACK"
            ));
        }
        match (kind, late) {
            (StatementKind::Empty, _) => {}
            (StatementKind::Begin | StatementKind::Commit, _) => {
                is_open = kind == StatementKind::Begin
            }
            (StatementKind::Pragma, _) => match pragma(&sql) {
                (name, Some(_)) if name == "foreign_keys" && has_begun => late = Some(line),
                (name, Some(_)) if name == "foreign_keys" => {
                    foreign_keys = Some(Step::plain(sql, Some(line)))
                }
                // Nobody would see the rows in which it reports violations.
                (name, table) if name == "foreign_key_check" => {
                    let table = table.map(|it| format!("('{}')", it.replace('\'', "''")));
                    let rows = format!("pragma_{name}{}", table.unwrap_or_default());
                    steps.push(Step::check(&rows, Some(line), "rows violate a foreign key"));
                }
                _ => steps.push(Step::plain(sql, Some(line))),
            },
            (_, Some(line)) => {
                return Err(format!(
                    "line {line}: PRAGMA foreign_keys has no effect in the middle of a \
                     transaction; move it to the start or the end of the script"
                ));
            }
            (_, None) => {
                has_begun = true;
                steps.push(Step::plain(sql, Some(line)));
            }
        }
    }
    match (is_open, steps.len()) {
        (true, _) => return Err("the script has a BEGIN without a COMMIT".to_owned()),
        (_, 1) => return Err("the script has no statements".to_owned()),
        _ => steps.push(Step::plain(
            format!("PRAGMA user_version = {}", versions.to),
            None,
        )),
    }
    // The node applies that pragma before the BEGIN only if it comes first.
    Ok(foreign_keys.into_iter().chain(steps).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSIONS: Versions = Versions { from: 0, to: 1 };

    #[test]
    fn a_script_that_one_transaction_would_change_is_rejected() {
        for (script, error) in [
            ("-- nothing", "no statements"),
            ("BEGIN; DROP TABLE t;", "without a COMMIT"),
            ("DROP TABLE t;\nROLLBACK", "line 2: a migration can't"),
            (
                "SELECT 1;\nPRAGMA main.\"Foreign_Keys\"(0);\nDROP TABLE t",
                "line 2: PRAGMA",
            ),
        ] {
            let why = read(script.as_bytes(), VERSIONS).err().unwrap();
            assert!(why.contains(error), "{why}");
        }
    }

    #[test]
    fn the_steps_run_once_and_report_violated_foreign_keys() {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let run = |script: &str| {
            let steps = read(script.as_bytes(), VERSIONS).unwrap();
            steps.iter().find_map(|step| {
                let mut statement = sqlite.prepare(&step.sql).unwrap();
                let error = statement.raw_query().next().err()?;
                Some(step.explain(&error.to_string()))
            })
        };
        let orphan = "PRAGMA foreign_keys=OFF; CREATE TABLE t(id PRIMARY KEY, up REFERENCES t);
            INSERT INTO t VALUES (1, 2); PRAGMA foreign_key_check(\"t\")";
        assert_eq!(run(orphan).unwrap(), "line 2: rows violate a foreign key");
        let repair = "\u{feff}BEGIN;\r\nDELETE FROM t; PRAGMA foreign_key_check; END;";
        assert_eq!(run(repair), None);
        assert_eq!(run(repair).unwrap(), "its version has just changed");
    }
}
