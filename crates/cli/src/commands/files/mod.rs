//! File transfers to and from a node: `sqlrep backup`, `sqlrep load`, and the shell's `.backup`,
//! `.dump` and `.restore`.
//!
//! Invariant: a downloaded file appears complete or not at all. An uploaded database is a
//! consistent snapshot, even if another program is writing to it.

mod arguments;
mod each;
mod error;
mod mistakes;
mod mounted;
mod paced;
mod replaced;
mod save;
mod undo;

pub(crate) use arguments::{BackupArguments, LoadArguments};
pub(crate) use error::FileError;
pub(crate) use mounted::check_restorable;
pub(crate) use save::{download, save};

use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::output::progress::Progress;
use crate::output::terminal;
use arguments::STDIO;
use error::file_error;
use save::{SaveOptions, save_with};
use sqlrep_backup::{BackupError, BackupKey, decrypt_if_encrypted};
use sqlrep_script::{ENCODING_REMEDY, Encoding};
use sqlrep_server::LocalFile;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use undo::Undo;

/// Runs `sqlrep backup`.
pub(crate) fn backup(arguments: &BackupArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    let options = arguments.key.read().map(|key| SaveOptions {
        vacuum: arguments.vacuum,
        local: arguments.local,
        key,
    });
    let options = options.map_err(FileError::from);
    if let (Ok(options), true) = (&options, arguments.each.is_given()) {
        return crate::client::each::exit_code(each::export(client, arguments, options));
    }
    let saved = options
        .and_then(|options| save_with(&client, (&arguments.file, &arguments.file), &options));
    if saved.is_ok() && arguments.file != Path::new(STDIO) {
        let (target, file) = (client.target(), arguments.file.display());
        terminal::closing_note(&format!("Exported the database at {target} to {file}."));
    }
    exit_code(saved)
}

/// Runs `sqlrep load`.
pub(crate) fn load(arguments: &LoadArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    let key = arguments.key.read().map_err(FileError::from);
    let undo = Undo::prepare(&client);
    let loaded = key.and_then(|key| {
        let options = LoadOptions {
            key,
            encoding: arguments.encoding,
        };
        restore_with(&client, &arguments.file, &options)
    });
    let loaded = loaded.map_err(|error| match error {
        FileError::Client(ClientError::Rejected(cause)) => {
            ClientError::Rejected(suggest_encoding(&cause, "pass")).into()
        }
        other => other,
    });
    if let Ok(true) = loaded {
        let name = (arguments.node.database.as_deref()).unwrap_or(DEFAULT_DATABASE);
        let target = client.target();
        terminal::note(&format!(
            "note: replaced the database {name:?} of the cluster at {target}\n"
        ));
        undo.print(&arguments.node);
    } else if loaded.is_ok() {
        terminal::closing_note(&format!("Ran the SQL script at {}.", client.target()));
    }
    exit_code(loaded.map(drop))
}

fn exit_code(done: Result<(), FileError>) -> Exit {
    match done {
        Ok(()) => Exit::Ok,
        Err(error) => {
            terminal::error(&error);
            match error {
                FileError::Backup(BackupError::Settings { .. }) => Exit::Usage,
                _ => Exit::Failed,
            }
        }
    }
}

/// How to read a file that is loaded.
#[derive(Default)]
struct LoadOptions {
    key: Option<BackupKey>,
    encoding: Option<Encoding>,
}

/// Uploads a SQLite database or SQL script for the node to load, and prints the node's warnings.
pub(crate) fn restore(client: &Client, file: &Path) -> Result<(), FileError> {
    restore_with(client, file, &LoadOptions::default()).map(drop)
}

/// Like [`restore`], for a dump that isn't in a file.
pub(crate) fn load_dump(client: &Client, dump: impl Read) -> Result<(), FileError> {
    send(client, dump, Path::new("the dump"), &LoadOptions::default()).map(drop)
}

/// Returns whether the file has replaced the database.
fn restore_with(client: &Client, file: &Path, options: &LoadOptions) -> Result<bool, FileError> {
    if file == Path::new(STDIO) {
        return send(client, io::stdin().lock(), file, options);
    }
    mistakes::check_import(file).map_err(file_error(file))?;
    let local = LocalFile::open(file).map_err(file_error(file))?;
    let bytes = local.file().metadata().map_err(file_error(file))?.len();
    let from = ProgressReader {
        progress: Progress::new("sent", Some(bytes)),
        from: local.file(),
    };
    send(client, from, file, options)
}

/// Converts a script to UTF-8, if the user has named its encoding.
pub(crate) fn decode<'a>(script: impl Read + 'a, encoding: Option<Encoding>) -> Box<dyn Read + 'a> {
    match encoding {
        Some(encoding) => Box::new(encoding.decode(script)),
        None => Box::new(script),
    }
}

/// Returns the message of an error, and adds `--encoding` if the error is about the encoding.
/// `action` tells the user where to put that option. The message may come from a node.
pub(crate) fn suggest_encoding(error: &impl ToString, action: &str) -> String {
    let message = error.to_string();
    match message.ends_with(ENCODING_REMEDY) {
        true => format!("{message}, or {action} --encoding NAME, such as windows-1252 or utf-16le"),
        false => message,
    }
}

fn send(
    client: &Client,
    from: impl Read,
    file: &Path,
    options: &LoadOptions,
) -> Result<bool, FileError> {
    let from = decrypt_if_encrypted(file, from, options.key.as_ref())?;
    let mut from = BufReader::new(decode(from, options.encoding));
    // Earlier releases accept an empty load, which hides a failed export.
    if from.fill_buf().map_err(file_error(file))?.is_empty() {
        let what = "the file is empty: expected a SQLite database or SQL text";
        return Err(file_error(file)(io::Error::other(what)));
    }
    let mut source = Source { from, error: None };
    let uploaded = client.upload("/db/load", &mut source);
    if let Some(error) = source.error.take() {
        // The upload is incomplete, so the node has certainly loaded nothing.
        return Err(file_error(file)(error));
    }
    // This ends the progress display before the warnings.
    drop(source);
    let (has_replaced, warnings) = uploaded?;
    for warning in warnings {
        terminal::note(&format!("warning: {warning}\n"));
    }
    Ok(has_replaced)
}

/// A reader that keeps its error, which the client would report as an unknown outcome.
struct Source<R> {
    from: R,
    error: Option<io::Error>,
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.from.read(into).map_err(|error| {
            let kind = error.kind();
            self.error = (kind != io::ErrorKind::Interrupted).then_some(error);
            kind.into()
        })
    }
}

struct ProgressReader<'a> {
    from: &'a File,
    progress: Progress,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.progress.add(read);
        Ok(read)
    }
}
