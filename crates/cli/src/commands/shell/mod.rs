//! `sqlrep shell`: runs SQL on a node over HTTP, with input from a terminal, a pipe or `-c`.
//!
//! On a terminal, the shell shows an error and continues. With a pipe or `-c`, it exits with code 1
//! at the first error, because later statements of a script usually depend on earlier ones. All
//! statements run on one emulated SQLite connection. A transaction that is still open when the
//! shell exits is rolled back.

mod arguments;
mod command;
mod completion;
mod connection;
mod dump;
mod each;
mod error;
mod format;
mod hrana;
mod import;
mod interrupt;
mod level;
mod link;
mod parts;
mod plan;
mod session;
mod stateless;
mod statements;
mod words;
mod write_batch;

pub(crate) use arguments::ShellArguments;

use crate::commands::files;
use crate::exit::Exit;
use crate::output::terminal;
use completion::Completion;
use connection::Connection;
use error::ShellError;
use format::Layout;
use interrupt::Interrupts;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use session::{Next, Node, Session};
use sqlrep_env::Env;
use statements::Statements;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;

const HISTORY_LINES_MAX: usize = 1000;

pub(crate) fn run(arguments: &ShellArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    if arguments.each.is_given() {
        return crate::client::each::exit_code(each::run(client.unlimited(), arguments));
    }
    let target = client.target().clone();
    let env = Env::real();
    let completion = Completion(client.quick());
    let cancel_key = format!("{:016x}{:016x}", env.entropy.next(), env.entropy.next());
    let (client, interrupts) = (
        client.with_cancel_key(cancel_key),
        Arc::<Interrupts>::default(),
    );
    if let Err(error) = interrupts.listen(client.clone()) {
        return exit_code(Err(error.into()));
    }
    let mut out = terminal::stdout();
    let mut session = Session {
        node: Connection::new(client.unlimited(), env.clone()),
        clock: &*env.clock,
        out: &mut out,
        file: None,
        interrupts,
        format: arguments.format(),
        layout: Layout::default(),
        level: arguments.level,
        encoding: arguments.encoding,
        timer: false,
        depth: 0,
    };
    let done = if !arguments.commands.is_empty() {
        session.texts(&arguments.commands)
    } else if io::stdin().is_terminal() {
        terminal::note(&format!("sqlrep shell, {target}; .help lists commands\n"));
        interactive(&mut session, completion)
    } else {
        let script = files::decode(io::stdin().lock(), arguments.encoding);
        session.script(script).map(drop)
    };
    if done.is_ok() && session.node.in_transaction() {
        terminal::note("warning: rolling back the open transaction\n");
    }
    let closed = session.close();
    exit_code(done.and(closed))
}

fn exit_code(done: Result<(), ShellError>) -> Exit {
    match done {
        Ok(()) => Exit::Ok,
        // The process that reads the output has exited early, as `head` does.
        Err(ShellError::Io(error)) if error.kind() == ErrorKind::BrokenPipe => Exit::Ok,
        Err(error) => {
            terminal::error(error);
            Exit::Failed
        }
    }
}

fn interactive<N: Node>(
    session: &mut Session<'_, N>,
    completion: Completion,
) -> Result<(), ShellError> {
    let io_error = |error: ReadlineError| ShellError::Io(io::Error::other(error));
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .max_history_size(HISTORY_LINES_MAX)
        .map_err(io_error)?
        .build();
    let mut editor = Editor::with_config(config).map_err(io_error)?;
    editor.set_helper(Some(completion));
    let history = history_file();
    if let Some(path) = &history {
        warn_about_history(editor.load_history(path));
    }
    let end = prompt(session, &mut editor);
    if let Some(path) = &history {
        warn_about_history(editor.save_history(path));
    }
    end.map_err(io_error)
}

fn prompt<N: Node>(
    session: &mut Session<'_, N>,
    editor: &mut Editor<Completion, FileHistory>,
) -> Result<(), ReadlineError> {
    let mut pending = Statements::default();
    loop {
        let prompt = match (pending.is_empty(), session.node.in_transaction()) {
            (true, false) => "sqlrep> ",
            (true, true) => "sqlrep*> ",
            (false, _) => "   ...> ",
        };
        let line = match editor.readline(prompt) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => {
                pending.clear();
                continue;
            }
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(error),
        };
        editor.add_history_entry(&line)?;
        session.interrupts.reset();
        let width = editor.dimensions().map(|(columns, _)| columns);
        session.layout.width = width.filter(|_| io::stdout().is_terminal());
        match session.line(&line, &mut pending) {
            Ok(Next::Quit) => return Ok(()),
            Ok(Next::Continue) => {}
            Err(error) => {
                pending.clear();
                terminal::error(error);
            }
        }
    }
}

/// Warns about a failure to load or save the history, unless the file just doesn't exist. The shell
/// works without a history.
fn warn_about_history(result: rustyline::Result<()>) {
    match result {
        Ok(()) => {}
        Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => terminal::note(&format!(
            "warning: failed to access the shell history: {error}\n"
        )),
    }
}

fn history_file() -> Option<PathBuf> {
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty())?;
    Some(PathBuf::from(home).join(".sqlrep_history"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_pipe_exits_successfully() {
        let closed = ShellError::Io(ErrorKind::BrokenPipe.into());
        assert_eq!(exit_code(Err(closed)), Exit::Ok);
        assert_eq!(
            exit_code(Err(ShellError::Sql("x".to_owned()))),
            Exit::Failed
        );
    }
}
