//! The state of a shell, and the execution of statements and dot commands.
//!
//! Invariant: [`Session::run`] returns every failure as an error. A failed statement prints
//! nothing, although earlier statements on the same line have printed their results.

use super::command::{DotCommand, HELP};
use super::connection::Connection;
use super::dump::{self, HeldDump};
use super::error::{BatchError, ShellError};
use super::format::{Format, Layout, Rows};
use super::import::Import;
use super::interrupt::{Interrupts, Running};
use super::level::Level;
use super::parts::{Located, Parts};
use super::plan;
use super::statements::{Part, Statements};
use super::write_batch::WriteBatch;
use crate::client::{Client, ClientError};
use crate::commands::files::FileError;
use crate::commands::{files, status};
use crate::output::readable::Units;
use crate::output::terminal;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusqlite::types::Value;
use sqlrep_env::Clock;
use sqlrep_lexer::terminator;
use sqlrep_script::{DEFENSIVE_OFF, Encoding, ScriptError, clears_missing_sequence};
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

/// Maximum nesting depth of `.read`. It stops a file that reads itself.
const READ_DEPTH_MAX: usize = 16;

/// Whether the shell continues or exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    Quit,
}

/// The requests that the shell sends to a node. Tests implement this trait with a mock.
pub(super) trait Node {
    /// Runs one statement with text parameters on the shell's connection.
    fn execute(&mut self, sql: &str, parameters: &[&str], level: Level)
    -> Result<Rows, ShellError>;
    /// Runs writes in the open transaction, until one of them fails.
    fn execute_batch(&mut self, statements: &[String], level: Level) -> Result<(), BatchError>;
    fn in_transaction(&self) -> bool;
    fn status(&self) -> Result<String, ClientError>;
    fn nodes(&self) -> Result<String, ClientError>;
    fn extensions(&self) -> Result<String, ClientError>;
    /// Writes the database to a file.
    fn save(&self, file: &Path) -> Result<(), FileError>;
    /// Writes these tables as SQL, or all tables if the list is empty.
    fn dump(&mut self, tables: &[String], out: &mut dyn Write) -> Result<(), ShellError>;
    fn restore(&self, file: &Path) -> Result<(), FileError>;
    fn load(&self, dump: &mut dyn Read) -> Result<(), FileError>;
    fn import(&mut self, import: &Import) -> Result<(), ShellError>;
}

impl Node for Connection<Client> {
    fn execute(
        &mut self,
        sql: &str,
        parameters: &[&str],
        level: Level,
    ) -> Result<Rows, ShellError> {
        Self::execute(self, sql, parameters, level)
    }

    fn execute_batch(&mut self, statements: &[String], level: Level) -> Result<(), BatchError> {
        Self::execute_batch(self, statements, level)
    }

    fn in_transaction(&self) -> bool {
        Self::in_transaction(self)
    }

    fn status(&self) -> Result<String, ClientError> {
        // `.output` may have redirected the text to a file.
        status::summary(&self.link().limited(), Units::Exact)
    }

    fn nodes(&self) -> Result<String, ClientError> {
        status::nodes(&self.link().limited())
    }

    fn extensions(&self) -> Result<String, ClientError> {
        status::extensions(&self.link().limited())
    }

    fn save(&self, file: &Path) -> Result<(), FileError> {
        files::save(self.link(), file, false)
    }

    fn dump(&mut self, tables: &[String], mut out: &mut dyn Write) -> Result<(), ShellError> {
        for table in tables {
            if table.contains(',') || table.trim() != table || table.is_empty() {
                return Err(ShellError::Command(format!(
                    "can't select the table {table:?}, because the name is empty, or has a comma \
                     or outer white space; dump the whole database instead"
                )));
            }
            // The node ignores unknown names. The lookup fails for a user who may only make
            // backups, and the download reports any other failure.
            let found = Self::execute(self, STORED_TABLE, &[table], Level::Weak);
            if found.is_ok_and(|rows| rows.values.is_empty()) {
                return Err(ShellError::Command(format!("no such table: {table}")));
            }
        }
        let path = format!(
            "/db/backup?fmt=sql&tables={}",
            utf8_percent_encode(&tables.join(","), NON_ALPHANUMERIC)
        );
        let name = Path::new("the dump");
        files::download(self.link(), &path, &mut out, name)?;
        Ok(())
    }

    fn restore(&self, file: &Path) -> Result<(), FileError> {
        files::restore(self.link(), file)
    }

    fn load(&self, dump: &mut dyn Read) -> Result<(), FileError> {
        files::load_dump(self.link(), dump)
    }

    fn import(&mut self, import: &Import) -> Result<(), ShellError> {
        import.run(self)
    }
}

/// The state of a shell.
pub(super) struct Session<'a, N> {
    pub(super) node: N,
    pub(super) clock: &'a dyn Clock,
    pub(super) out: &'a mut dyn Write,
    /// The file that `.output` has selected in place of `out`.
    pub(super) file: Option<File>,
    pub(super) interrupts: Arc<Interrupts>,
    pub(super) format: Format,
    pub(super) layout: Layout,
    pub(super) level: Level,
    /// The encoding of the files that `.read` and `.import` read.
    pub(super) encoding: Option<Encoding>,
    pub(super) timer: bool,
    pub(super) depth: usize,
}

impl<N: Node> Session<'_, N> {
    /// Adds a line from the prompt, and runs the statements and dot commands that it completes.
    pub(super) fn line(
        &mut self,
        line: &str,
        pending: &mut Statements,
    ) -> Result<Next, ShellError> {
        for part in pending.push_line(line) {
            if self.part(&part, 1)? == Next::Quit {
                return Ok(Next::Quit);
            }
        }
        Ok(Next::Continue)
    }

    /// Marks the start of work that Ctrl-C can cancel.
    fn begin(&self) -> Result<Running, ShellError> {
        self.interrupts.begin().ok_or_else(|| {
            let text = "interrupted between two statements; the earlier one has completed";
            ShellError::Command(text.to_owned())
        })
    }

    /// Runs a statement or dot command that ends in this line.
    fn part(&mut self, part: &Part, last_line: u64) -> Result<Next, ShellError> {
        let _running = self.begin()?;
        match part {
            Part::Command(command) => {
                self.command(DotCommand::parse(command).map_err(ShellError::Command)?)
            }
            Part::Statement(sql) => match self.run(sql) {
                Ok(()) => Ok(Next::Continue),
                Err(error) => Err(self.add_line(error, last_line)),
            },
        }
    }

    /// Names the line of a statement that failed, if it is in a file.
    fn add_line(&self, error: ShellError, last_line: u64) -> ShellError {
        match error {
            ShellError::Sql(message) if self.depth > 0 => {
                ShellError::Sql(format!("line {last_line}: {message}"))
            }
            error => error,
        }
    }

    /// Runs a part of a script, together with any writes after it that can share its request.
    fn advance(&mut self, next: &Located, rest: &mut Parts<impl Read>) -> Result<Next, ShellError> {
        // Outside a transaction, each statement must be committed before the next one is sent.
        let may_batch = self.node.in_transaction() && !self.timer;
        let Some(batch) = may_batch.then(|| WriteBatch::take(next, rest)).flatten() else {
            return self.part(&next.part, next.last_line);
        };
        let _running = self.begin()?;
        match self.node.execute_batch(&batch.statements, self.level) {
            Ok(()) => Ok(Next::Continue),
            Err(BatchError { step, error }) => {
                let line = batch.last_lines.get(step).unwrap_or(&next.last_line);
                Err(self.add_line(error, *line))
            }
        }
    }

    /// Runs each text as a separate script, until the first error or `.quit`.
    pub(super) fn texts(&mut self, texts: &[String]) -> Result<(), ShellError> {
        for text in texts {
            if self.script(text.as_bytes())? == Next::Quit {
                break;
            }
        }
        Ok(())
    }

    /// Runs a script until its first error. The last statement needs no semicolon.
    pub(super) fn script(&mut self, script: impl Read) -> Result<Next, ShellError> {
        let mut parts = Parts::new(script);
        while let Some(next) = parts.next().transpose()? {
            if matches!(&next.part, Part::Command(command) if command == DEFENSIVE_OFF) {
                continue;
            }
            if !self.node.in_transaction()
                && let Some(dump) = HeldDump::take(&next, &mut parts)?
            {
                self.run_dump(dump)?;
            } else if self.advance(&next, &mut parts)? == Next::Quit {
                return Ok(Next::Quit);
            }
        }
        Ok(Next::Continue)
    }

    fn run_dump(&mut self, mut dump: HeldDump) -> Result<(), ShellError> {
        if dump.needs_load {
            let _running = self.begin()?;
            return Ok(self.node.load(&mut dump.text)?);
        }
        let mut parts = Parts::new(dump.text);
        while let Some(next) = parts.next().transpose()? {
            match (self.advance(&next, &mut parts), &next.part) {
                (Err(ShellError::Sql(message)), Part::Statement(sql))
                    if clears_missing_sequence(sql, &message) => {}
                (result, _) => {
                    result?;
                }
            }
        }
        Ok(())
    }

    /// Runs a statement and prints its results.
    pub(super) fn run(&mut self, statement: &str) -> Result<(), ShellError> {
        let begun = self.clock.now();
        let rows = self.node.execute(statement, &[], self.level)?;
        let took = self.clock.now().since(begun);
        let mut layout = self.layout;
        layout.width = layout.width.filter(|_| self.file.is_none());
        let tree = plan::tree(statement, &rows).filter(|_| self.format == Format::Table);
        let text = tree.map_or_else(|| self.format.lay_out(&rows, layout), Ok);
        self.print(&text.map_err(ShellError::Command)?)?;
        if self.timer {
            self.print(&format!("{:.3} ms\n", took.as_secs_f64() * 1000.0))?;
        }
        Ok(())
    }

    /// Rolls back the open transaction, if any, when the shell exits.
    pub(super) fn close(&mut self) -> Result<(), ShellError> {
        if self.node.in_transaction() {
            self.node.execute("ROLLBACK", &[], self.level)?;
        }
        Ok(())
    }

    fn print(&mut self, text: &str) -> Result<(), ShellError> {
        let out = output(&mut self.file, self.out);
        out.write_all(text.as_bytes())?;
        Ok(out.flush()?)
    }

    fn command(&mut self, command: DotCommand) -> Result<Next, ShellError> {
        match command {
            DotCommand::Quit => return Ok(Next::Quit),
            DotCommand::Read(path) => return self.read(&path),
            DotCommand::Help => self.print(HELP)?,
            DotCommand::Backup(file) => self.node.save(&file)?,
            DotCommand::Dump(tables) => {
                self.node.dump(&tables, output(&mut self.file, self.out))?
            }
            DotCommand::Headers(on) => self.layout.headers = on,
            DotCommand::Output(None) => self.file = None,
            DotCommand::Output(Some(path)) => {
                let failed = |error| ShellError::Command(format!("{}: {error}", path.display()));
                self.file = Some(File::create(&path).map_err(failed)?);
            }
            DotCommand::Indexes(table) => {
                self.print_first_column(INDEXES, &[table.as_deref().unwrap_or("%")], |_| "\n")?;
            }
            DotCommand::Restore(file) => self.outside_transaction()?.restore(&file)?,
            DotCommand::Import(mut import) => {
                import.delimiter = import.delimiter.or(self.layout.delimiter);
                import.encoding = import.encoding.or(self.encoding);
                self.outside_transaction()?.import(&import)?;
            }
            DotCommand::Consistency(None) => self.print(&format!("{}\n", self.level.name()))?,
            DotCommand::Consistency(Some(level)) => self.level = level,
            DotCommand::Mode(None) => self.print(&format!("{}\n", self.format.name()))?,
            DotCommand::Mode(Some(format)) => {
                self.format = format;
                self.layout.delimiter = format.delimiter().or(self.layout.delimiter);
            }
            DotCommand::Separator(delimiter) => self.layout.delimiter = Some(delimiter),
            DotCommand::Timer(on) => self.timer = on,
            DotCommand::Extensions => {
                let extensions = self.node.extensions()?;
                self.print(&extensions)?;
            }
            DotCommand::Nodes => {
                let nodes = self.node.nodes()?;
                self.print(&nodes)?;
            }
            DotCommand::Status => {
                let status = self.node.status()?;
                self.print(&status)?;
            }
            DotCommand::Tables => self.print_first_column(TABLES, &[], |_| "\n")?,
            DotCommand::Schema(None) => self.print_first_column(SCHEMA, &[], terminator)?,
            DotCommand::Schema(Some(table)) => {
                self.print_first_column(SCHEMA_OF, &[&table], terminator)?
            }
        }
        Ok(Next::Continue)
    }

    /// Returns the node for an operation that can't run in a transaction. Fails if one is open.
    fn outside_transaction(&mut self) -> Result<&mut N, ShellError> {
        match self.node.in_transaction() {
            false => Ok(&mut self.node),
            true => {
                let text = "a transaction is open; COMMIT or ROLLBACK first";
                Err(ShellError::Command(text.to_owned()))
            }
        }
    }

    /// Runs a query on [`OBJECTS`], and prints the first column of each row as plain text,
    /// regardless of the output format. `ending` returns what follows a text.
    fn print_first_column(
        &mut self,
        sql: &str,
        parameters: &[&str],
        ending: fn(&str) -> &'static str,
    ) -> Result<(), ShellError> {
        let sql = format!("{OBJECTS} {sql}");
        for row in self.node.execute(&sql, parameters, self.level)?.values {
            if let Some(Value::Text(text)) = row.first() {
                self.print(&(terminal::escape_control(text) + ending(text)))?;
            }
        }
        Ok(())
    }

    fn read(&mut self, path: &Path) -> Result<Next, ShellError> {
        let invalid = |cause: String| ShellError::Command(format!("{}: {cause}", path.display()));
        if self.depth >= READ_DEPTH_MAX {
            return Err(invalid(".read commands are nested too deeply".to_owned()));
        }
        if !self.node.in_transaction() && self.encoding.is_none() && dump::needs_load(path) {
            self.node.restore(path)?;
            return Ok(Next::Continue);
        }
        let file = File::open(path).map_err(|error| invalid(error.to_string()))?;
        self.depth += 1;
        let done = self.script(files::decode(file, self.encoding));
        self.depth -= 1;
        done.map_err(|error| match error {
            ShellError::Script(ScriptError::Nul { line: 1 }) => {
                invalid(format!("{error}; .restore loads a SQLite file"))
            }
            ShellError::Sql(_) | ShellError::Script(_) => invalid(error.to_string()),
            other => other,
        })
    }
}

fn output<'a>(file: &'a mut Option<File>, standard: &'a mut dyn Write) -> &'a mut dyn Write {
    match file {
        Some(file) => file,
        None => standard,
    }
}

/// The objects of the database and the connection's temporary ones. As in SQLite's shell, `temp.`
/// precedes the name of a temporary object, also in its stored definition.
const OBJECTS: &str = r"
    WITH objects AS (
        SELECT 0 AS is_temp, type, name, tbl_name, sql FROM main.sqlite_schema
        UNION ALL SELECT 1, type, 'temp.' || name, tbl_name,
            substr(sql, 1, start) || 'temp.' || substr(sql, start + 1)
        FROM (SELECT *, instr(sql, upper(type)) + length(type) AS start FROM temp.sqlite_schema)
    )";

const INDEXES: &str =
    "SELECT name FROM objects WHERE type = 'index' AND tbl_name LIKE ? ORDER BY 1";

const TABLES: &str = r"
    SELECT name FROM objects
    WHERE type IN ('table', 'view') AND tbl_name NOT LIKE 'sqlite\_%' ESCAPE '\' ORDER BY 1";

const SCHEMA: &str = r"
    SELECT sql FROM objects WHERE sql IS NOT NULL AND tbl_name NOT LIKE 'sqlite\_%' ESCAPE '\'
    ORDER BY is_temp, tbl_name, type DESC, name";

const SCHEMA_OF: &str = "
    SELECT sql FROM objects WHERE sql IS NOT NULL AND lower(tbl_name) = lower(?)
    ORDER BY is_temp, type DESC, name";

/// Finds a table or view that a dump can contain.
const STORED_TABLE: &str = "SELECT 1 FROM main.sqlite_schema WHERE lower(tbl_name) = lower(?)";

#[cfg(test)]
mod tests;
