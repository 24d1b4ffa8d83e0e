//! Copies the user's database. SQLite never opens the original, because even a read-only connection
//! creates or changes the side files of a database in WAL mode.

use super::error::CompareError;
use sqlrep_user_file::UserFile;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// Copies exactly the committed transactions of `file` into `directory`, and returns the new path.
pub(super) fn copy(file: &Path, directory: &Path) -> Result<PathBuf, CompareError> {
    let failed = |source| CompareError::Copy {
        file: file.to_owned(),
        source,
    };
    // The side files are beside the target of a symbolic link.
    let original = UserFile::open(&file.canonicalize().map_err(failed)?).map_err(failed)?;
    let original = original.ok_or_else(|| CompareError::NotDatabase(file.to_owned()))?;
    let check_unused = || match original.is_unchanged().map_err(failed)? {
        true => Ok(()),
        false => Err(CompareError::InUse(file.to_owned())),
    };
    check_unused()?;
    let copy = directory.join("copy.db");
    let copied = original
        .committed(|| tempfile::tempdir_in(directory))
        .and_then(|mut committed| io::copy(&mut committed, &mut File::create(&copy)?));
    // A concurrent write is the better explanation for a copy that looks corrupt.
    check_unused()?;
    copied.map(|_| copy).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_vfs::rusqlite::Connection;
    use std::fs;

    #[test]
    fn copy_has_the_commits_of_the_wal_and_the_original_is_unchanged() {
        let [live, crashed, target] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let sqlite = Connection::open(live.path().join("a")).unwrap();
        let sql = "PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 7 AS x";
        sqlite.execute_batch(sql).unwrap();
        let names = ["a", "a-wal"];
        for name in names {
            fs::copy(live.path().join(name), crashed.path().join(name)).unwrap();
        }
        let copied = Connection::open(copy(&crashed.path().join("a"), target.path()).unwrap());
        assert_eq!(
            copied
                .unwrap()
                .query_row("SELECT x FROM t", [], |row| row.get(0)),
            Ok(7)
        );
        let read = |directory: &Path| names.map(|name| fs::read(directory.join(name)).unwrap());
        assert_eq!(read(crashed.path()), read(live.path()));
        assert_eq!(fs::read_dir(&crashed).unwrap().count(), 2);
        let other = copy(&crashed.path().join("a-wal"), target.path());
        assert!(matches!(other, Err(CompareError::NotDatabase(_))));
    }
}
