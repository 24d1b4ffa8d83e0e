//! Downloads a database to a file, which appears complete or not at all.

use super::arguments::STDIO;
use super::error::{FileError, file_error};
use super::paced::Paced;
use super::{mistakes, mounted, replaced};
use crate::client::{Client, ClientError};
use crate::output::progress::Progress;
use crate::output::terminal;
use sqlrep_backup::BackupKey;
use sqlrep_server::Mount;
use sqlrep_user_file::check_replaceable;
use sqlrep_user_file::paths::with_suffix;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// The options of a download, apart from those that the file name selects.
#[derive(Default)]
pub(super) struct SaveOptions {
    pub(super) vacuum: bool,
    pub(super) local: bool,
    pub(super) key: Option<BackupKey>,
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
pub(super) fn save_with(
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
    if is_stream(file) {
        let stream = File::options().write(true).open(file);
        return download_with(client, &path, stream.map_err(file_error(file))?, file, key)
            .map(drop);
    }
    let file = &mounted::follow_links(file).map_err(file_error(file))?;
    mounted::check_same_database(client, file).map_err(file_error(file))?;
    mounted::check_unused(file).map_err(file_error(file))?;
    check_no_journal(file)?;
    check_replaceable(file).map_err(file_error(file))?;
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
    check_replaceable(file).map_err(file_error(file))?;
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

/// Returns whether `file` is a pipe or a device such as `/dev/null`, which must not be replaced.
fn is_stream(file: &Path) -> bool {
    let kind = file.metadata().map(|found| found.file_type());
    kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device())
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
