//! Turns the script of a migration into the statements of one transactional request.

use super::foreign_keys::ForeignKeys;
use sqlrep_lexer::{StatementKind, tokens};
use sqlrep_script::{Lines, Script};

/// Outside a trigger, only a failing function can make a statement fail on purpose.
const FAIL: &str = "abs(-9223372036854775807 - min(count(*), 1))";
const FAILURE: &str = "integer overflow";

const VIOLATED: &str = "rows violate a foreign key";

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

/// Tools such as dbmate and goose keep the statements that undo a migration in the same file.
fn reject_down_section(script: &[u8]) -> Result<(), String> {
    for (line, text) in (1u64..).zip(Lines::new(script)) {
        let text = text
            .map_err(|error| error.to_string())?
            .to_ascii_lowercase();
        let comment = text.trim_start().strip_prefix("--").unwrap_or_default();
        let words = comment.split(|it: char| !it.is_alphanumeric());
        if let ["down" | "downs" | "undo"]
        | ["down", "migration"]
        | ["migrate" | "goose", "down", ..] =
            Vec::from_iter(words.filter(|it| !it.is_empty()))[..]
        {
            return Err(format!(
                "line {line}: this section would undo the migration; remove it from the script"
            ));
        }
    }
    Ok(())
}

/// Reads a script. Its own BEGIN and COMMIT are dropped, because all of it is one transaction.
pub(super) fn read(script: &[u8], versions: Versions) -> Result<Vec<Step>, String> {
    reject_down_section(script)?;
    let other = format!(
        "pragma_user_version WHERE user_version != {}",
        versions.from
    );
    let mut steps = vec![Step::check(&other, None, "its version has just changed")];
    let (mut foreign_keys, mut is_open) = (ForeignKeys::default(), false);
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
        match kind {
            StatementKind::Empty => {}
            StatementKind::Begin | StatementKind::Commit => is_open = kind == StatementKind::Begin,
            StatementKind::Pragma => match pragma(&sql) {
                (name, Some(value)) if name == "foreign_keys" => {
                    foreign_keys.request(value, line)?
                }
                (name, Some(value))
                    if name == "user_version" && value.parse() != Ok(versions.to) =>
                {
                    return Err(format!(
                        "line {line}: this version differs from --to-version"
                    ));
                }
                // Nobody would see the rows in which it reports violations.
                (name, table) if name == "foreign_key_check" => {
                    let table = table.map(|it| format!("('{}')", it.replace('\'', "''")));
                    let rows = format!("pragma_{name}{}", table.unwrap_or_default());
                    steps.push(Step::check(&rows, Some(line), VIOLATED));
                }
                _ => steps.push(Step::plain(sql, Some(line))),
            },
            _ => {
                foreign_keys.observe(&sql, line);
                steps.push(Step::plain(sql, Some(line)));
            }
        }
    }
    if foreign_keys.needs_final_check() {
        steps.push(Step::check("pragma_foreign_key_check", None, VIOLATED));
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
    let setting = foreign_keys.setting()?;
    let first = setting.map(|it| Step::plain(format!("PRAGMA foreign_keys = {it}"), None));
    Ok(first.into_iter().chain(steps).collect())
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
                "PRAGMA foreign_keys=1;\nDELETE FROM t; PRAGMA main.[Foreign_Keys](0); SELECT 1",
                "line 2: this statement needs",
            ),
            ("PRAGMA foreign_keys=of", "ON or OFF"),
            ("PRAGMA user_version=7", "differs"),
            ("SELECT 1;\r\n-- migrate:down\r\n", "line 2: this section"),
            ("SELECT 1;\n-- +goose Down\n", "line 2: this section"),
            ("SELECT 1;\n-- Down", "line 2: this section"),
        ] {
            let why = read(script.as_bytes(), VERSIONS).err().unwrap();
            assert!(why.contains(error), "{why}");
        }
    }

    #[test]
    fn a_rebuild_keeps_the_rows_that_refer_to_the_table() {
        let (on, off) = ("PRAGMA foreign_keys=ON;", "PRAGMA foreign_keys=OFF;");
        let rebuild = "CREATE TABLE n(id PRIMARY KEY); INSERT INTO n SELECT * FROM p;
            DROP TABLE `P`; ALTER TABLE n RENAME TO p;";
        let again = "DROP TABLE p; CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES (1)";
        for (script, expected) in [
            (rebuild.to_owned(), Some(1)),
            (again.to_owned(), Some(1)),
            (format!("{off}{on}{rebuild}"), Some(1)),
            (format!("SELECT 1;{off}{rebuild}{on}{rebuild}"), Some(1)),
            (format!("{rebuild}{on} INSERT INTO c VALUES (2)"), None),
            (format!("{on} DELETE FROM p;{off}"), Some(0)),
        ] {
            let sqlite = rusqlite::Connection::open_in_memory().unwrap();
            let schema = "PRAGMA foreign_keys=ON; CREATE TABLE p(id PRIMARY KEY);
                CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
                INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)";
            sqlite.execute_batch(schema).unwrap();
            let run = |it: &Step| sqlite.prepare(&it.sql).unwrap().raw_query().next().is_ok();
            let is_done = read(script.as_bytes(), VERSIONS).unwrap().iter().all(run);
            let rows = sqlite.query_row("SELECT count(*) FROM c", [], |row| row.get::<_, i32>(0));
            assert_eq!(is_done.then_some(rows.unwrap()), expected, "{script}");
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
