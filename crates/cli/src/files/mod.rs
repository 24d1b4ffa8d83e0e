//! `sqlrep backup` and `sqlrep load`, and the shell's `.backup`, `.dump`, `.restore` and `.import`: files of people on one side, a
//! node on the other.
//!
//! Invariant: a file that is written is whole or isn't there; one that is read is one state, whoever writes it meanwhile.

mod import;
mod paced;
mod progress;

pub(crate) use import::import;

use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::remote::NodeAddress;
use crate::terminal;
use clap::Args;
use paced::Paced;
use progress::Progress;
use sqlrep_server::LocalFile;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Standard input or output instead of a file.
const STANDARD: &str = "-";

/// Flags of `sqlrep backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArguments {
    /// File to write: a SQLite file, or SQL text if its name ends in .sql; packed by gzip if it ends in .gz. - is standard output
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Leave out free pages, as VACUUM does. Default: the pages as they are, which is faster
    #[arg(long)]
    pub(crate) vacuum: bool,
}

/// Flags of `sqlrep load`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArguments {
    /// File to load, which another program may have open; packed by gzip or not. - is standard input
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: NodeAddress,
}

/// Why a file didn't get where it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{file}: {source}")]
    File { file: String, source: io::Error },
    #[error("{file}: {source}")]
    Table {
        file: String,
        source: sqlrep_script::ScriptError,
    },
    #[error(transparent)]
    Client(#[from] ClientError),
}

fn of_file(path: &Path) -> impl Fn(io::Error) -> FileError {
    let file = path.display().to_string();
    move |source| FileError::File {
        file: file.clone(),
        source,
    }
}

/// Runs `sqlrep backup`.
pub(crate) fn backup(arguments: &BackupArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    ended(save(&client, &arguments.file, arguments.vacuum))
}

/// Runs `sqlrep load`.
pub(crate) fn load(arguments: &LoadArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client.unlimited(),
        Err(exit) => return exit,
    };
    ended(restore(&client, &arguments.file))
}

fn ended(done: Result<(), FileError>) -> Exit {
    match done {
        Ok(()) => Exit::Ok,
        Err(error) => {
            terminal::error(error);
            Exit::Failed
        }
    }
}

/// Writes the node's database to a file, as its name says: `.sql` for text, `.gz` for a packed one.
pub(crate) fn save(client: &Client, file: &Path, vacuum: bool) -> Result<(), FileError> {
    let name = file.to_string_lossy().to_ascii_lowercase();
    let plain = name.strip_suffix(".gz").unwrap_or(&name);
    let mut path = "/db/backup?fmt=".to_owned();
    path.push_str(if plain.ends_with(".sql") {
        "sql"
    } else {
        "binary"
    });
    if plain != name {
        path.push_str("&compress");
    }
    if vacuum {
        path.push_str("&vacuum");
    }
    if file == Path::new(STANDARD) {
        return download(client, &path, &mut io::stdout().lock(), file);
    }
    let folder = file.parent().filter(|folder| *folder != Path::new(""));
    let folder = folder.unwrap_or(Path::new("."));
    let new = NamedTempFile::new_in(folder).map_err(of_file(file))?;
    download(client, &path, &mut Paced::new(new.as_file()), file)?;
    new.as_file().sync_all().map_err(of_file(file))?;
    let placed = new.persist(file);
    placed.map_err(|error| of_file(file)(error.error))?;
    sync_names(folder).map_err(of_file(folder))
}

/// Makes the names in a folder durable. Windows opens no folder as a file, and one that may only be written to can't be opened.
fn sync_names(folder: &Path) -> io::Result<()> {
    match File::open(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Copies an answer, and its end says that it is whole.
pub(crate) fn download(
    client: &Client,
    path: &str,
    to: &mut impl Write,
    file: &Path,
) -> Result<(), FileError> {
    let (bytes, mut from) = client.download(path)?;
    let mut progress = Progress::of("received", bytes);
    let mut piece = vec![0; 256 << 10];
    loop {
        let broken =
            |error: io::Error| ClientError::Malformed(format!("the backup broke off: {error}"));
        match from.read(&mut piece).map_err(broken)? {
            0 => return Ok(()),
            read => {
                to.write_all(&piece[..read]).map_err(of_file(file))?;
                progress.add(read);
            }
        }
    }
}

/// Has the node load a SQLite file or SQL text.
pub(crate) fn restore(client: &Client, file: &Path) -> Result<(), FileError> {
    if file == Path::new(STANDARD) {
        return Ok(client.upload("/db/load", &mut io::stdin().lock())?);
    }
    let local = LocalFile::open(file).map_err(of_file(file))?;
    send(client, local.file(), file)
}

fn send(client: &Client, from: &File, file: &Path) -> Result<(), FileError> {
    let bytes = from.metadata().map_err(of_file(file))?.len();
    let mut from = Counted {
        progress: Progress::of("sent", Some(bytes)),
        from,
    };
    Ok(client.upload("/db/load", &mut from)?)
}

struct Counted<'a> {
    from: &'a File,
    progress: Progress,
}

impl Read for Counted<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.from.read(into)?;
        self.progress.add(read);
        Ok(read)
    }
}
