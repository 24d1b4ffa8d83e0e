//! What a host remembers about a database: the id with which it writes backups, and the state from
//! which the file was restored.
//!
//! The id belongs to the path, so that an owner stays the owner when its database is replaced. The
//! record of a restore belongs to the file. It is an extended attribute where possible, which
//! follows the file when that is moved, and disappears with it.

use super::checksum::hash_page;
use crate::error::{BackupError, local};
use crate::restore::link_target;
use crate::restore::{Restored, parent_directory};
use crate::store::sync_directory;
use crate::succession::RestoreRecord;
use sqlrep_env::Env;
use sqlrep_file_format::header::page_size;
use sqlrep_ltx::{PageSize, Txid, is_lock_page};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Seek, Write};
use std::path::{Path, PathBuf};

const WRITER_SUFFIX: &str = "-writer";
const RESTORE_SUFFIX: &str = "-restored";

/// Records the origin of a restored database, before it is moved to `to`. This call blocks.
pub fn record_restore(restored: &Restored, to: &Path) -> Result<(), BackupError> {
    let checksum = checksum(restored.path()).map_err(local(to))?;
    let record = RestoreRecord::new(state(restored.txid, restored.unix_ms), checksum);
    write_restore(restored.path(), to, &record)
}

/// Records that there was no backup to restore to `database`. Any backup that another writer
/// stores later is then recognized as foreign.
pub fn record_empty_restore(database: &Path, env: &Env) -> Result<(), BackupError> {
    match read_writer(database)? {
        Some(_) => Ok(()),
        None => write_writer(database, new_writer(env)),
    }
}

/// Identifies a state of a backup. The time distinguishes backups with equal transaction numbers.
pub(super) fn state(txid: Txid, unix_ms: i64) -> String {
    format!("{txid} {unix_ms}")
}

pub(super) fn new_writer(env: &Env) -> u64 {
    env.entropy.next().max(1)
}

pub(super) fn read_writer(database: &Path) -> Result<Option<u64>, BackupError> {
    let text = read(&sibling(database, WRITER_SUFFIX))?;
    Ok(text.and_then(|text| u64::from_str_radix(str::from_utf8(&text).ok()?.trim(), 16).ok()))
}

pub(super) fn write_writer(database: &Path, writer: u64) -> Result<(), BackupError> {
    write(
        &sibling(database, WRITER_SUFFIX),
        &format!("{writer:016x}\n"),
    )
}

pub(super) fn read_restore(database: &Path) -> Result<Option<RestoreRecord>, BackupError> {
    let text = match attribute::get(database) {
        Some(text) => Some(text),
        None => read(&sibling(database, RESTORE_SUFFIX))?,
    };
    Ok(text.map(|text| RestoreRecord::parse(&text)))
}

/// Attaches `record` to `file`, whose final path is `database`.
pub(super) fn write_restore(
    file: &Path,
    database: &Path,
    record: &RestoreRecord,
) -> Result<(), BackupError> {
    let text = record.encode();
    attribute::set(file, &text).or_else(|_| write(&sibling(database, RESTORE_SUFFIX), &text))
}

pub(super) fn remove_restore(database: &Path) -> Result<(), BackupError> {
    if attribute::get(database).is_some() {
        attribute::remove(database).map_err(local(database))?;
    }
    let path = sibling(database, RESTORE_SUFFIX);
    match fs::remove_file(&path) {
        Err(error) if !is_absent(&error) => Err(local(&path)(error)),
        _ => Ok(()),
    }
}

/// Returns the path of a hidden file next to the database, which `rm app.db*` doesn't remove.
fn sibling(database: &Path, suffix: &str) -> PathBuf {
    // Before a restore, a link's target doesn't exist. Opening the database reports a broken link.
    let database = fs::canonicalize(database)
        .or_else(|_| link_target(database))
        .unwrap_or_else(|_| database.to_owned());
    let mut name = OsString::from(".");
    name.push(database.file_name().unwrap_or_default());
    name.push(suffix);
    database.with_file_name(name)
}

/// The name of a database may be too long for a suffix.
fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::InvalidFilename
    )
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, BackupError> {
    match fs::read(path) {
        Err(error) if is_absent(&error) => Ok(None),
        text => text.map(Some).map_err(local(path)),
    }
}

fn write(path: &Path, text: &str) -> Result<(), BackupError> {
    let write = || {
        let mut file = File::create(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        sync_directory(parent_directory(path))
    };
    write().map_err(local(path))
}

/// Returns the checksum of a database without a WAL, or `None` if its header is invalid.
fn checksum(path: &Path) -> io::Result<Option<u64>> {
    let (mut file, mut header) = (File::open(path)?, [0; 18]);
    let bytes = file.metadata()?.len();
    if bytes == 0 {
        return Ok(None);
    }
    file.read_exact(&mut header)?;
    file.rewind()?;
    let Ok(size) = PageSize::new(page_size(&header)) else {
        return Ok(None);
    };
    let mut file = BufReader::with_capacity(1 << 20, file);
    let (mut page, mut checksum) = (vec![0; size.length()], 0);
    for (_, number) in (0..bytes / u64::from(size.bytes())).zip(1..) {
        file.read_exact(&mut page)?;
        if !is_lock_page(number, size) {
            checksum ^= hash_page(number, &page);
        }
    }
    Ok(Some(checksum))
}

/// These calls don't open the file, because closing it would release SQLite's locks.
#[cfg(any(target_os = "linux", target_os = "macos"))]
mod attribute {
    use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
    use std::io;
    use std::path::Path;

    const NAME: &str = "user.sqlrep.restored";

    pub(super) fn get(path: &Path) -> Option<Vec<u8>> {
        let mut value = [0; 512];
        let length = getxattr(path, NAME, &mut value[..]).ok()?;
        Some(value[..length].to_vec())
    }

    pub(super) fn set(path: &Path, value: &str) -> io::Result<()> {
        Ok(setxattr(path, NAME, value.as_bytes(), XattrFlags::empty())?)
    }

    pub(super) fn remove(path: &Path) -> io::Result<()> {
        Ok(removexattr(path, NAME)?)
    }
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
mod attribute {
    use std::io;
    use std::path::Path;

    pub(super) fn get(_: &Path) -> Option<Vec<u8>> {
        None
    }

    pub(super) fn set(_: &Path, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn remove(_: &Path) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_records_have_the_documented_names_and_formats() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let database = path("app.db");
        fs::write(&database, "").unwrap();
        write_writer(&database, 0xab).unwrap();
        assert_eq!(
            fs::read(path(".app.db-writer")).unwrap(),
            b"00000000000000ab\n"
        );
        assert_eq!(read_writer(&database).unwrap(), Some(0xab));

        let record = RestoreRecord::new(state(Txid(2), 3), None);
        assert_eq!(record.state, "0000000000000002 3");
        // A missing file rejects the attribute, as some file systems do.
        for file in [path("missing"), database.clone()] {
            write_restore(&file, &database, &record).unwrap();
            assert!(file == database || path(".app.db-restored").exists());
            assert_eq!(read_restore(&database).unwrap().as_ref(), Some(&record));
            remove_restore(&database).unwrap();
            assert_eq!(read_restore(&database).unwrap(), None);
        }
    }
}
