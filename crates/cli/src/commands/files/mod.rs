//! File transfers to and from a node: `sqlrep backup`, `sqlrep load`, and the shell's `.backup`,
//! `.dump` and `.restore`.
//!
//! Invariant: a downloaded file appears complete or not at all. An uploaded database is a
//! consistent snapshot, even if another program is writing to it.

mod each;
mod mistakes;
mod mounted;
mod paced;
mod replaced;

use crate::client::each::Each;
use crate::client::remote::DatabaseAddress;
use crate::client::{Client, ClientError};
use crate::commands::backups::KeyArgument;
use crate::exit::Exit;
use crate::output::progress::Progress;
use crate::output::terminal;
use clap::Args;
use jiff::Timestamp;
use paced::Paced;
use sqlrep_backup::{BackupError, BackupKey, decrypt_if_encrypted};
use sqlrep_server::{LocalFile, Mount};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_user_file::paths::with_suffix;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

/// The file name that stands for standard input or output.
const STDIO: &str = "-";

/// Flags of `sqlrep backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArguments {
    /// Output file, or - for standard output. The format is a SQLite database, or a SQL script if
    /// the name ends in .sql. A final .gz adds gzip compression. With --each, {} stands for the
    /// name of the database
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: DatabaseAddress,

    /// Omit free pages, as VACUUM does. Default: copy all pages, which is faster
    #[arg(long)]
    pub(crate) vacuum: bool,

    /// Download this node's own copy, which needs no leader or quorum but may lack the newest
    /// writes. Default: the cluster's newest state
    #[arg(long)]
    pub(crate) local: bool,

    #[command(flatten)]
    pub(crate) key: KeyArgument,

    #[command(flatten)]
    each: Each,
}

/// Flags of `sqlrep load`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArguments {
    /// SQLite database or SQL script to load, or - for standard input. It may be compressed with
    /// gzip, and another program may have it open
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: DatabaseAddress,

    #[command(flatten)]
    pub(crate) key: KeyArgument,
}

/// The options of a download, apart from those that the file name selects.
#[derive(Default)]
struct SaveOptions {
    vacuum: bool,
    local: bool,
    key: Option<BackupKey>,
}

/// The reason why a file transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{file}: {source}")]
    File { file: String, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> FileError {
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
    let began = Timestamp::now();
    let loaded = key.and_then(|key| restore_with(&client, &arguments.file, key.as_ref()));
    if let Ok(true) = loaded {
        report_replacement(&client, &arguments.node, began);
    } else if loaded.is_ok() {
        terminal::closing_note(&format!("Ran the SQL script at {}.", client.target()));
    }
    exit_code(loaded.map(drop))
}

fn report_replacement(client: &Client, node: &DatabaseAddress, began: Timestamp) {
    let name = node.database.as_deref().unwrap_or(DEFAULT_DATABASE);
    let target = client.target();
    terminal::note(&format!(
        "note: replaced the database {name:?} of the cluster at {target}\n"
    ));
    // A user who may load a database needn't be allowed to read the status.
    let status = client.quick().json("/status");
    if !status.is_ok_and(|status| status["sqlrep"]["backup"].is_null()) {
        let flags = [node.flags(), vec![format!("--to={began:.3}")]]
            .concat()
            .join(" ");
        terminal::note(&format!(
            "note: to return to the continuous backup from before the load: sqlrep rewind {flags}\n"
        ));
    }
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

/// Downloads the node's database to a file. The extension `.sql` selects a SQL script, and `.gz`
/// selects compression.
pub(crate) fn save(client: &Client, file: &Path, vacuum: bool) -> Result<(), FileError> {
    let options = SaveOptions {
        vacuum,
        ..SaveOptions::default()
    };
    save_with(client, (file, file), &options)
}

/// The path that the user has `given` selects the format, whatever a database is called.
fn save_with(
    client: &Client,
    (given, file): (&Path, &Path),
    options: &SaveOptions,
) -> Result<(), FileError> {
    let (name, key) = (
        given.to_string_lossy().to_ascii_lowercase(),
        options.key.as_ref(),
    );
    if name.ends_with(".age") && key.is_none() {
        let what = "the name ends in .age, but there is no key; use sqlrep backup --backup-key";
        return Err(file_error(file)(io::Error::other(what)));
    }
    let name = name.strip_suffix(".age").unwrap_or(&name);
    let plain = name.strip_suffix(".gz").unwrap_or(name);
    let mut path = "/db/backup?fmt=".to_owned();
    path.push_str(if plain.ends_with(".sql") {
        "sql"
    } else {
        "binary"
    });
    if plain != name {
        path.push_str("&compress");
    }
    if options.vacuum {
        path.push_str("&vacuum");
    }
    if options.local {
        path.push_str("&noleader");
    }
    if given == Path::new(STDIO) {
        return download_with(client, &path, terminal::stdout(), file, key).map(drop);
    }
    mistakes::check_export(file).map_err(file_error(file))?;
    mounted::check_same_database(client, file).map_err(file_error(file))?;
    mounted::check_unused(file).map_err(file_error(file))?;
    check_no_journal(file)?;
    let directory = file
        .parent()
        .filter(|directory| *directory != Path::new(""));
    let directory = directory.unwrap_or(Path::new("."));
    let new = sqlrep_backup::create_temp_file(directory, ".backup").map_err(file_error(file))?;
    if let Some(cluster) = download_with(client, &path, Paced::new(new.as_file()), file, key)? {
        Mount::record_origin(new.path(), cluster);
    }
    new.as_file().sync_all().map_err(file_error(file))?;
    // An application may have connected during a long download.
    mounted::check_unused(file).map_err(file_error(file))?;
    let was_mount = mounted::mounted_database(file)
        .map_err(file_error(file))?
        .is_some();
    replaced::keep(file).map_err(file_error(file))?;
    let persisted = new.persist(file);
    persisted.map_err(|error| file_error(file)(error.error))?;
    // Replacing a marker moves the database out of its cluster.
    Mount::remove_guard(file).map_err(file_error(file))?;
    if was_mount {
        terminal::note(&format!(
            "note: {} was a mount, and is now a local database whose writes aren't replicated; to \
             mount it again, move the file away and restart the node\n",
            file.display()
        ));
    }
    sync_directory(directory).map_err(file_error(directory))
}

/// Like [`download`], but encrypts the backup if there is a key.
fn download_with(
    client: &Client,
    path: &str,
    mut to: impl Write,
    file: &Path,
    key: Option<&BackupKey>,
) -> Result<Option<u64>, FileError> {
    let Some(key) = key else {
        return download(client, path, &mut to, file);
    };
    let mut encrypted = key.encrypt(to).map_err(file_error(file))?;
    let cluster = download(client, path, &mut encrypted, file)?;
    let finished = encrypted.finish().and_then(|mut to| to.flush());
    finished.map(|()| cluster).map_err(file_error(file))
}

/// Fails if SQLite would apply the WAL or journal of an earlier database to a new one at `file`.
/// Deleting it could lose the last commits of a database that is open or was moved away.
fn check_no_journal(file: &Path) -> Result<(), FileError> {
    for suffix in ["-wal", "-journal"] {
        let journal = with_suffix(file, suffix);
        // SQLite ignores a file that is empty or has a zeroed header.
        let mut first = [0];
        let error = match File::open(&journal).and_then(|mut it| it.read(&mut first)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => error,
            Ok(_) if first == [0] => continue,
            Ok(_) => io::Error::other(
                "SQLite would apply this file to the backup; stop the programs that use the \
                 database, and move the file away if it remains",
            ),
        };
        return Err(file_error(&journal)(error));
    }
    Ok(())
}

/// Syncs a directory, so that a rename in it is durable. A permission error is ignored: Windows
/// can't open a directory as a file, and a write-only directory can't be opened either.
fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Number of bytes at the start of a dump that include its warning, even if they are compressed.
const DUMP_START_BYTES: usize = 64 << 10;

/// Copies a backup to `to`, and prints a dump's warning. Fails unless the whole body arrives.
/// Returns the ID of the cluster, if the node reports it.
pub(crate) fn download(
    client: &Client,
    path: &str,
    to: &mut impl Write,
    file: &Path,
) -> Result<Option<u64>, FileError> {
    let (headers, mut from) = client.download(path)?;
    let number =
        |name: &str, radix| u64::from_str_radix(headers.get(name)?.to_str().ok()?, radix).ok();
    let (bytes, cluster) = (number("content-length", 10), number("x-sqlrep-cluster", 16));
    let mut progress = Progress::new("received", bytes);
    let mut chunk = vec![0; 256 << 10];
    let mut start = Vec::new();
    loop {
        let broken = |error: io::Error| {
            ClientError::Malformed(format!("the download was interrupted: {error}"))
        };
        match from.read(&mut chunk).map_err(broken)? {
            0 => break,
            read => {
                to.write_all(&chunk[..read]).map_err(file_error(file))?;
                start.extend_from_slice(&chunk[..read.min(DUMP_START_BYTES - start.len())]);
                progress.add(read);
            }
        }
    }
    to.flush().map_err(file_error(file))?;
    drop(progress);
    if let Some(warning) = sqlrep_script::dump_warning(&start) {
        terminal::note(&format!("warning: {warning}\n"));
    }
    if headers.contains_key("x-sqlrep-other-databases") && !client.has_selection() {
        terminal::note(
            "note: this is only the default database; sqlrep db list shows the others, \
             --database selects one, and --each '*' all\n",
        );
    }
    Ok(cluster)
}

/// Uploads a SQLite database or SQL script for the node to load, and prints the node's warnings.
pub(crate) fn restore(client: &Client, file: &Path) -> Result<(), FileError> {
    restore_with(client, file, None).map(drop)
}

/// Returns whether the file has replaced the database.
fn restore_with(client: &Client, file: &Path, key: Option<&BackupKey>) -> Result<bool, FileError> {
    let (has_replaced, warnings) = if file == Path::new(STDIO) {
        send(client, io::stdin().lock(), file, key)?
    } else {
        mistakes::check_import(file).map_err(file_error(file))?;
        let local = LocalFile::open(file).map_err(file_error(file))?;
        let bytes = local.file().metadata().map_err(file_error(file))?.len();
        let from = ProgressReader {
            progress: Progress::new("sent", Some(bytes)),
            from: local.file(),
        };
        send(client, from, file, key)?
    };
    for warning in warnings {
        terminal::note(&format!("warning: {warning}\n"));
    }
    Ok(has_replaced)
}

fn send(
    client: &Client,
    from: impl Read,
    file: &Path,
    key: Option<&BackupKey>,
) -> Result<(bool, Vec<String>), FileError> {
    let mut from = BufReader::new(decrypt_if_encrypted(file, from, key)?);
    // Earlier releases accept an empty load, which hides a failed export.
    if from.fill_buf().map_err(file_error(file))?.is_empty() {
        let what = "the file is empty: expected a SQLite database or SQL text";
        return Err(file_error(file)(io::Error::other(what)));
    }
    let mut source = Source { from, error: None };
    let uploaded = client.upload("/db/load", &mut source);
    match source.error {
        // The upload is incomplete, so the node has certainly loaded nothing.
        Some(error) => Err(file_error(file)(error)),
        None => Ok(uploaded?),
    }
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
