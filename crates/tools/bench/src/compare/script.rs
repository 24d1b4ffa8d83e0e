//! A script in a subset of pgbench's syntax: SQL statements, `\set` commands and `:variables`.
//!
//! A script becomes one request. Variables are bound as parameters, as an application would bind
//! them, so that the nodes can reuse their prepared statements.

use super::changes::has_changes;
use super::error::{CompareError, Problem};
use super::expression::{Expression, parse_assignment, resolve};
use crate::http::client::post;
use serde_json::Value;
use sqlrep_env::Entropy;
use sqlrep_lexer::{StatementKind, classify, statements, tokens};
use sqlrep_script::{Lines, RawText};
use std::io::Read;

const SCRIPT_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq)]
struct Statement {
    line: usize,
    sql: String,
    /// The index of the assignment for each `?` in `sql`.
    parameters: Vec<usize>,
}

impl Statement {
    fn kind(&self) -> StatementKind {
        match classify(&self.sql) {
            (StatementKind::With, rest) => StatementKind::after_with(rest),
            (kind, _) => kind,
        }
    }

    fn is_transaction_boundary(&self) -> bool {
        let has_savepoint = || tokens(&self.sql).any(|word| word.eq_ignore_ascii_case("TO"));
        match self.kind() {
            StatementKind::Rollback => !has_savepoint(),
            kind => matches!(kind, StatementKind::Begin | StatementKind::Commit),
        }
    }
}

/// A parsed script, which has at least one statement.
#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) file: String,
    /// The line and the expression of each `\set`.
    assignments: Vec<(usize, Expression)>,
    statements: Vec<Statement>,
    /// The indexes of the statements that write. Empty if a response doesn't show all changes.
    writes: Vec<usize>,
}

impl Script {
    pub(super) fn parse(file: &str, input: impl Read) -> Result<Self, CompareError> {
        let text = decode(file, input)?;
        let (mut names, mut assignments, mut all) = (Vec::new(), Vec::new(), Vec::new());
        let (mut rest, mut line) = (&*text, 1);
        while let Some(first) = tokens(rest).find(|token| *token != ";") {
            let (skipped, start) = rest.split_at(offset_in(rest, first));
            line += count_newlines(skipped);
            let command = if first == "\\" {
                let command = first_logical_line(start);
                let (name, expression) =
                    parse_meta_command(command, &names).map_err(|it| it.at(file, line))?;
                names.push(name);
                assignments.push((line, expression));
                command
            } else {
                let sql = statements(start).next().unwrap_or(start);
                all.push(parse_statement(file, line, sql, &names)?);
                sql
            };
            line += count_newlines(command);
            rest = &start[command.len()..];
        }
        let statements = unwrap_transaction(file, &all)?.to_vec();
        Ok(Self {
            file: file.to_owned(),
            assignments,
            writes: find_writes(&statements),
            statements,
        })
    }

    pub(super) fn is_read_only(&self) -> bool {
        let mut kinds = self.statements.iter().map(Statement::kind);
        kinds.all(|kind| matches!(kind, StatementKind::Select | StatementKind::Values))
    }

    /// Stops looking for changes if a write names one of the `redirected` views and tables.
    pub(super) fn exempt(&mut self, redirected: &[String]) {
        let unquote = |name: &str| name.replace(['"', '\'', '`', '[', ']'], "").to_lowercase();
        let names = Vec::from_iter(redirected.iter().map(|name| unquote(name)));
        let is_redirected = |at: &usize| {
            tokens(&self.statements[*at].sql).any(|word| names.contains(&unquote(word)))
        };
        if self.writes.iter().any(is_redirected) {
            self.writes.clear();
        }
    }

    /// Returns whether a successful response shows that the script's writes changed no row.
    pub(super) fn is_unchanged(&self, body: &[u8]) -> bool {
        !self.writes.is_empty() && !has_changes(body, &self.writes)
    }

    /// Returns `FILE:LINE` for a statement. A failed commit is attributed to the last statement.
    pub(super) fn locate(&self, statement: usize) -> String {
        let line = self.statements[statement.min(self.statements.len() - 1)].line;
        format!("{}:{line}", self.file)
    }

    /// Appends an HTTP request with new values of the variables to `out`.
    pub(super) fn build(
        &self,
        entropy: &dyn Entropy,
        out: &mut Vec<u8>,
    ) -> Result<(), CompareError> {
        let mut values = Vec::new();
        for (line, expression) in &self.assignments {
            let value = expression.evaluate(&values, entropy);
            values.push(value.map_err(|problem| problem.at(&self.file, *line))?);
        }
        let encode = |statement: &Statement| {
            let parameters = statement.parameters.iter().map(|at| values[*at].into());
            Value::from_iter([Value::from(&*statement.sql)].into_iter().chain(parameters))
        };
        let body: Value = self.statements.iter().map(encode).collect();
        // Without `blob_array`, a query fails on a BLOB from an expression or an untyped column.
        let path = match self.statements.len() {
            1 => "/db/request?blob_array",
            _ => "/db/request?blob_array&transaction",
        };
        post(out, path, &body.to_string());
        Ok(())
    }
}

fn find_writes(statements: &[Statement]) -> Vec<usize> {
    use StatementKind::{Create, Delete, Insert, Other, Pragma, Update, Vacuum};
    let mut writes = Vec::new();
    for (index, statement) in statements.iter().enumerate() {
        match statement.kind() {
            Insert | Update | Delete => writes.push(index),
            // These can change the database without changing a row.
            Create | Pragma | Vacuum | Other => return Vec::new(),
            _ => {}
        }
    }
    writes
}

/// Returns the text of a file, with a line feed after each line.
fn decode(file: &str, input: impl Read) -> Result<String, CompareError> {
    let mut text = String::new();
    for (number, line) in (1..).zip(Lines::new(input)) {
        text += &line.map_err(|source| CompareError::Read {
            file: file.to_owned(),
            source,
        })?;
        text.push('\n');
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(Problem::TooLong.at(file, number));
        }
    }
    Ok(text)
}

fn offset_in(text: &str, token: &str) -> usize {
    token.as_ptr().addr() - text.as_ptr().addr()
}

fn count_newlines(text: &str) -> usize {
    text.matches('\n').count()
}

/// Returns the first line of `text`, with the lines that a trailing backslash joins to it.
fn first_logical_line(text: &str) -> &str {
    let mut prefixes = text.match_indices('\n').map(|(end, _)| &text[..end]);
    prefixes.find(|line| !line.ends_with('\\')).unwrap_or(text)
}

fn parse_meta_command(command: &str, names: &[String]) -> Result<(String, Expression), Problem> {
    let command = command[1..].replace("\\\n", "\n");
    let mut words = tokens(&command);
    match words.next().unwrap_or_default() {
        word if word.eq_ignore_ascii_case("set") => parse_assignment(&Vec::from_iter(words), names),
        other => Err(Problem::MetaCommand(other.to_owned())),
    }
}

/// Replaces the variables of a statement that begins on `line` with positional parameters.
fn parse_statement(
    file: &str,
    line: usize,
    text: &str,
    names: &[String],
) -> Result<Statement, CompareError> {
    let (mut sql, mut parameters, mut copied) = (String::new(), Vec::new(), 0);
    let mut words = tokens(text);
    while let Some(token) = words.next() {
        let start = offset_in(text, token);
        let locate = |problem: Problem| problem.at(file, line + count_newlines(&text[..start]));
        let problem = match (token, words.clone().next()) {
            (":", Some(name)) if name != ":" => {
                parameters.push(resolve(names, name).map_err(locate)?);
                sql.extend([&text[copied..start], "?"]);
                copied = offset_in(text, name) + name.len();
                continue;
            }
            ("\\", Some("set")) => Problem::Unterminated,
            ("\\", name) => Problem::MetaCommand(name.unwrap_or_default().to_owned()),
            _ if token.starts_with(['?', '@', '$', ':']) => Problem::Parameter(token.to_owned()),
            _ => continue,
        };
        return Err(locate(problem));
    }
    sql.push_str(text[copied..].trim_end());
    let sql = RawText::default().cast(&sql, line as u64);
    let sql = sql.map_err(|source| CompareError::Read {
        file: file.to_owned(),
        source,
    })?;
    Ok(Statement {
        line,
        sql: sql.into_owned(),
        parameters,
    })
}

/// Removes an enclosing BEGIN and COMMIT, because the request is a transaction already.
fn unwrap_transaction<'a>(
    file: &str,
    all: &'a [Statement],
) -> Result<&'a [Statement], CompareError> {
    let enclosing = (StatementKind::Begin, StatementKind::Commit);
    let inside = match all {
        [first, inside @ .., last] if (first.kind(), last.kind()) == enclosing => inside,
        _ => all,
    };
    // A leading BEGIN is at fault only if nothing else is.
    let leading = inside
        .first()
        .is_some_and(|one| one.kind() == StatementKind::Begin);
    let (begin, rest) = inside.split_at(usize::from(leading));
    match rest
        .iter()
        .chain(begin)
        .find(|one| one.is_transaction_boundary())
    {
        Some(statement) => Err(Problem::Transaction.at(file, statement.line)),
        None if inside.is_empty() => Err(Problem::Empty.at(file, 1)),
        None => Ok(inside),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use sqlrep_env::SimulatedEntropy;

    const TEXT: &str = "\\set a 1 + \\\n 2 -- it's three\nBEGIN;\n/* \\x :b */\n\
                        SELECT :a, ':a;\n\\é\"'; \\set a :a * 2\nDELETE FROM t WHERE x=:a;\nEND";

    fn body(input: &[u8]) -> Result<Value, CompareError> {
        let mut request = Vec::new();
        Script::parse("f", input)?.build(&SimulatedEntropy::new(0), &mut request)?;
        let request = String::from_utf8(request).unwrap();
        Ok(serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap())
    }

    #[test]
    fn script_gives_the_same_request_however_an_editor_saves_it() {
        let expected = json!([
            ["SELECT ?, ':a;\n\\é\"';", 3],
            ["DELETE FROM t WHERE x=?;", 6]
        ]);
        let windows = format!("\u{feff}{TEXT}\n").replace('\n', "\r\n");
        let little = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        let big = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_be_bytes));
        for input in [TEXT.as_bytes(), windows.as_bytes(), &little, &big] {
            assert_eq!(body(input).unwrap(), expected);
            assert_eq!(Script::parse("f", input).unwrap().locate(1), "f:7");
        }
    }

    #[test]
    fn errors_name_the_file_and_the_line() {
        for (text, start) in [
            ("-- nothing", "f:1: the script has no SQL"),
            ("\n\\sleep 1", "f:2: unsupported meta-command \\sleep"),
            ("SELECT\n1 \\gset", "f:2: unsupported meta-command \\gset"),
            ("SELECT 1\n\\set a 1", "f:2: the statement before"),
            ("SELECT\n\n:a;\n\\set a 1", "f:3: undefined variable :a"),
            ("PRAGMA a;\nBEGIN;\nSELECT 1;\nEND", "f:2: a script is one"),
            ("BEGIN;\nSELECT 1;", "f:1: a script is one"),
            ("SELECT ?", "f:1: unsupported parameter"),
            ("BEGIN;\nSELECT 1;\nROLLBACK;", "f:3: a script is one"),
            ("\n\\set a 1 / 0\nSELECT :a", "f:2: integer overflow"),
        ] {
            let error = body(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn no_truncated_script_causes_a_panic() {
        let valid = (0..TEXT.len()).filter(|end| body(&TEXT.as_bytes()[..*end]).is_ok());
        assert!(valid.count() < TEXT.len());
    }

    #[test]
    fn hint_for_an_undefined_size_is_a_constant() {
        for (text, end) in [
            ("SELECT :scale", "scale 1"),
            ("\\set a random(1, :rows)", "rows 1"),
            ("SELECT :id", "id random(1, 1000)"),
        ] {
            let error = body(text.as_bytes()).unwrap_err().to_string();
            assert!(error.ends_with(end), "{error}");
        }
    }

    #[test]
    fn request_is_unchanged_only_if_its_response_proves_it() {
        for (sql, results, expected) in [
            ("DELETE FROM t", r#"{"last_insert_id":1}"#, true),
            (
                "DELETE FROM t; DELETE FROM u",
                r#"{},{"rows_affected":1}"#,
                false,
            ),
            (
                "SAVEPOINT s; DELETE FROM t",
                r#"{"rows_affected":1},{}"#,
                true,
            ),
            (
                "DELETE FROM t RETURNING *",
                r#"{"columns":["values"]}"#,
                true,
            ),
            ("DELETE FROM t RETURNING *", r#"{"values":[[1]]}"#, false),
            (
                "SELECT 1; DELETE FROM t",
                r#"{"columns":["\"}\\"],"values":[[1]]},{}"#,
                true,
            ),
            ("SELECT 1 WHERE 0", "{}", false),
            ("DELETE FROM t; DROP TABLE t", "{},{}", false),
            ("DELETE FROM main.[My View]", "{}", false),
        ] {
            let mut script = Script::parse("f", sql.as_bytes()).unwrap();
            script.exempt(&["my view".to_owned()]);
            let body = format!("{{\"results\":[{results}]}}");
            assert_eq!(script.is_unchanged(body.as_bytes()), expected, "{sql}");
        }
    }
}
