//! Recognizes the dumps that the shell has the node load, because a connection can't run them.
//!
//! A file is examined as a whole. A pipe can be read only once, and a dump may turn out to need a
//! load only in its last lines, so a dump within a script is held back until it is complete.

use super::error::ShellError;
use super::parts::{Located, Parts, first_line};
use super::statements::Part;
use sqlrep_lexer::tokens;
use sqlrep_script::Script;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::path::Path;
use tempfile::SpooledTempFile;

const FOREIGN_KEYS_OFF: &str = "PRAGMA foreign_keys = OFF";
const BEGIN: &str = "BEGIN TRANSACTION";
const WRITABLE_SCHEMA_ON: &str = "PRAGMA writable_schema = ON";

/// Size of the largest dump that runs statement by statement. A dump is one transaction, which
/// blocks all other writers during a round trip for each row, and which has size limits.
const DUMP_BYTES_MAX: usize = 1 << 20;

/// Returns whether a file is a large dump or writes the schema table, as a dump of a virtual table
/// does. A load prints nothing, so the result is false for a file with queries or dot commands. It
/// is also false for an unreadable file, whose error is reported when the file is run.
pub(super) fn needs_load(path: &Path) -> bool {
    // A pipe can be read only once.
    path.is_file() && File::open(path).is_ok_and(|file| is_for_load(Script::new(file)))
}

fn is_for_load(script: Script<impl Read>) -> bool {
    let (mut is_dump, mut writes_schema, mut bytes) = (true, false, 0);
    for (index, statement) in script.enumerate() {
        let Ok(statement) = statement else {
            return false;
        };
        if is_query(&statement.sql) {
            return false;
        }
        is_dump &= match index {
            0 => starts_with(&statement.sql, FOREIGN_KEYS_OFF),
            1 => starts_with(&statement.sql, BEGIN),
            _ => true,
        };
        writes_schema |= starts_with(&statement.sql, WRITABLE_SCHEMA_ON);
        bytes += statement.sql.len();
    }
    writes_schema || (is_dump && bytes > DUMP_BYTES_MAX)
}

/// Returns whether a statement begins with these tokens, which are separated by spaces.
fn starts_with(sql: &str, expected: &str) -> bool {
    let mut found = tokens(sql);
    let is_next = |word: &str| found.next().is_some_and(|it| it.eq_ignore_ascii_case(word));
    expected.split(' ').all(is_next)
}

fn is_query(sql: &str) -> bool {
    let keywords = ["SELECT", "WITH", "VALUES", "EXPLAIN"];
    keywords.iter().any(|keyword| starts_with(sql, keyword))
}

/// The statements of a dump within a script.
pub(super) struct HeldDump {
    /// The statements, in the same lines as in the script, so that errors name those lines.
    pub(super) text: SpooledTempFile,
    pub(super) needs_load: bool,
}

impl HeldDump {
    /// Takes a dump from a script, if one begins with `first`. No transaction may be open.
    pub(super) fn take<R: Read>(
        first: &Located,
        rest: &mut Parts<R>,
    ) -> Result<Option<Self>, ShellError> {
        let Some(endings) = find_endings(first, rest) else {
            return Ok(None);
        };
        let mut spool = Spool {
            file: BufWriter::new(tempfile::spooled_tempfile(DUMP_BYTES_MAX)),
            line: 1,
        };
        spool.push(first).map_err(spool_error)?;
        // If the script ends first, a load reports that the dump is truncated.
        let mut is_only_dump = true;
        while let Some(next) = rest.peek() {
            if next.as_ref().is_ok_and(|next| needs_connection(&next.part)) {
                is_only_dump = false;
                break;
            }
            let Some(next) = rest.next().transpose()? else {
                break;
            };
            spool.push(&next).map_err(spool_error)?;
            if endings.iter().any(|ending| is_statement(&next, ending)) {
                break;
            }
        }
        let dump = spool.finish(is_only_dump).map_err(spool_error)?;
        Ok(Some(dump))
    }
}

/// Returns the statements that can end a dump, if one begins with `first`.
fn find_endings<R: Read>(first: &Located, rest: &mut Parts<R>) -> Option<&'static [&'static str]> {
    // `.dump --data-only` has no transaction, and ends with the AUTOINCREMENT counters.
    if is_statement(first, WRITABLE_SCHEMA_ON) {
        return Some(&["PRAGMA writable_schema = OFF"]);
    }
    let mut begins_with = |start: &str, next: &str| {
        is_statement(first, start)
            && matches!(rest.peek(), Some(Ok(second)) if is_statement(second, next))
    };
    // The second form comes from `.recover`.
    let is_dump =
        begins_with(FOREIGN_KEYS_OFF, BEGIN) || begins_with("BEGIN ;", WRITABLE_SCHEMA_ON);
    is_dump.then_some(&["COMMIT", "END", "ROLLBACK ;"])
}

fn is_statement(located: &Located, start: &str) -> bool {
    matches!(&located.part, Part::Statement(sql) if starts_with(sql, start))
}

/// Returns whether a part is a dot command, or prints rows that a load would discard.
fn needs_connection(part: &Part) -> bool {
    let Part::Statement(sql) = part else {
        return true;
    };
    let is_pragma_query = starts_with(sql, "PRAGMA") && !sql.contains('=');
    is_query(sql) || is_pragma_query || tokens(sql).any(|it| it.eq_ignore_ascii_case("RETURNING"))
}

/// Stores statements in memory, or in a temporary file if they are large.
struct Spool {
    file: BufWriter<SpooledTempFile>,
    /// The number of the line that is being written.
    line: u64,
}

impl Spool {
    fn push(&mut self, located: &Located) -> io::Result<()> {
        let (Part::Statement(sql) | Part::Command(sql)) = &located.part;
        for _ in self.line..first_line(sql, located.last_line) {
            self.file.write_all(b"\n")?;
        }
        self.line = located.last_line;
        self.file.write_all(sql.as_bytes())
    }

    fn finish(self, is_only_dump: bool) -> io::Result<HeldDump> {
        let mut text = self.file.into_inner().map_err(|it| it.into_error())?;
        text.rewind()?;
        let needs_load = is_only_dump && is_for_load(Script::new(&mut text));
        text.rewind()?;
        Ok(HeldDump { text, needs_load })
    }
}

fn spool_error(error: io::Error) -> ShellError {
    ShellError::Command(format!(
        "failed to store the dump in a temporary file: {error}; nothing of it was run, so set \
         TMPDIR and retry, or use sqlrep load"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dumps_that_a_connection_cannot_run_are_loaded() {
        let begin = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
        let large = format!("INSERT INTO t VALUES ('{}');", "x".repeat(DUMP_BYTES_MAX));
        let schema = "PRAGMA writable_schema=ON;";
        for (parts, expected) in [
            ([begin, "INSERT INTO t VALUES (1);", "COMMIT;"], false),
            ([begin, &large, "COMMIT;"], true),
            ([begin, schema, "COMMIT;"], true),
            (["BEGIN;", &large, "COMMIT;"], false),
            ([begin, &large, "COMMIT; SELECT 1;"], false),
            ([begin, schema, "COMMIT;\n.tables"], false),
        ] {
            let text = parts.concat();
            assert_eq!(
                is_for_load(Script::new(text.as_bytes())),
                expected,
                "{text:.80}"
            );
        }
    }
}
