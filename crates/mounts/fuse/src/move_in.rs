//! Moves the database at an application's path into an empty cluster, in one commit.
//!
//! Invariant: a file with contents is replaced only after that commit, and once a copy is stored.
//! The path always exists, because a program would otherwise create a new database there.

use std::error::Error;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use sqlrep_extension::direct::Connection;
use sqlrep_file_format::page::lock_page;
use sqlrep_pages_wire::{Level, State, Welcome};
use sqlrep_user_file::lock;
use sqlrep_user_file::original::Original;
use sqlrep_user_file::paths::{MOVED, check_free, sync_parent, with_suffix};

use crate::place::Place;

/// Returns the advice for a file that can't be moved into `database`, as a marker names it.
fn load_advice(database: &str) -> String {
    let load = match database {
        "" => "`sqlrep load` to replace the cluster's database".to_owned(),
        name => format!("`sqlrep load --database` to replace the database {name:?}"),
    };
    format!("use {load}, then move the file away, together with any -wal or -journal file")
}

/// Replaces any file at the path with the link. Its database becomes the cluster's database.
pub(crate) fn move_in(
    place: &Place,
    pages: &mut Connection,
    welcome: &Welcome,
    database: &str,
) -> Result<(), Box<dyn Error>> {
    let (path, load) = (place.path(), load_advice(database));
    let found = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let drafts = place.begin_move()?;
    // On shared storage, another machine may have been first.
    if place.is_linked() {
        return Ok(());
    }
    if !found.is_file() {
        let why = "it isn't a regular file; for a link, specify the link's target, or delete the \
                   link if sqlrep has created it with other flags";
        return Err(why.into());
    }
    let original = Original::open(path)?;
    original.revive()?;
    if !original.may_be_database()? {
        return Err("it isn't a SQLite database; specify another path for the application".into());
    }
    let locked = lock(path)?;
    let size = locked.pragma_query_value(None, "page_count", |row| row.get(0))?;
    if size == 0 {
        original.replace(None, locked, || drafts.replace_with_link())?;
        return Ok(original.clean_up()?);
    }
    let state = pages.begin(Some(Level::Linearizable))?;
    if !is_empty(pages, &state)? {
        let why = "the cluster already has data; move the file away to use that data, or";
        return Err(format!("{why} {load}").into());
    }
    let kept = with_suffix(path, MOVED);
    check_free(&kept, |_| false)?;
    check_size(&locked, size, welcome, &load)?;
    let draft = original.copy_into(drafts.directory());
    let draft = draft.map_err(|error| format!("failed to copy it: {error}"))?;
    commit(draft.as_file(), size, pages, welcome.page_size)?;
    let stored = draft.persist_noclobber(&kept).map_err(io::Error::from);
    let replaced = stored.and_then(|copy| {
        sync_parent(path)?;
        original.replace(Some(&copy), locked, || drafts.replace_with_link())
    });
    replaced.map_err(|error| {
        format!(
            "its data is now in the cluster, but replacing it with a link failed: {error}; if the \
             file has changed since, {load}"
        )
    })?;
    tracing::warn!(file = %kept.display(), "moved the database into the cluster, and kept a copy");
    Ok(original.clean_up()?)
}

/// Returns whether the database has neither tables nor a `user_version` or `application_id`.
fn is_empty(pages: &mut Connection, state: &State) -> Result<bool, Box<dyn Error>> {
    let mut first = vec![0; state.page_size as usize];
    pages.read(1, &mut first)?;
    let is_zero = |range: std::ops::Range<usize>| first[range].iter().all(|byte| *byte == 0);
    let (user_version, application_id, cell_count) = (60..64, 68..72, 103..105);
    Ok(state.pages <= 1 && is_zero(user_version) && is_zero(application_id) && is_zero(cell_count))
}

/// Fails unless the database's `size` pages fit into one commit.
fn check_size(
    sqlite: &rusqlite::Connection,
    size: u32,
    welcome: &Welcome,
    load: &str,
) -> Result<(), Box<dyn Error>> {
    let page_size: u32 = sqlite.pragma_query_value(None, "page_size", |row| row.get(0))?;
    if page_size != welcome.page_size {
        let own = welcome.page_size;
        return Err(format!("its page size is {page_size} bytes instead of {own}; {load}").into());
    }
    if size > welcome.transaction_pages_max {
        return Err(format!("it is larger than transaction_pages_max; {load}").into());
    }
    Ok(())
}

fn commit(
    file: &File,
    size: u32,
    pages: &mut Connection,
    page_size: u32,
) -> Result<(), Box<dyn Error>> {
    let mut numbers = (1..=size).filter(|number| *number != lock_page(page_size));
    let next = |image: &mut [u8]| {
        let read = |number| {
            let read = file.read_exact_at(image, u64::from(number - 1) * u64::from(page_size));
            read.map(|()| number)
        };
        let read = numbers.next().map(read).transpose();
        read.map_err(|error| sqlrep_extension::Error::Rejected(error.to_string()))
    };
    Ok(pages.commit(size, next)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::OpenFlags;
    use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE as NO_CHECKPOINT;

    #[test]
    fn a_file_keeps_its_wal_if_a_connection_without_locks_has_committed_to_that() {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::claim(&directory.path().join("db"), None).unwrap();
        let drafts = place.begin_move().unwrap();
        let open = |vfs| {
            let flags = OpenFlags::default();
            rusqlite::Connection::open_with_flags_and_vfs(place.path(), flags, vfs).unwrap()
        };
        let create = "PRAGMA journal_mode = WAL; CREATE TABLE t (x)";
        open("unix").execute_batch(create).unwrap();
        let original = Original::open(place.path()).unwrap();
        let (locked, late) = (lock(place.path()).unwrap(), open("unix-none"));
        let copy = original.copy_into(drafts.directory()).unwrap();
        let write = "PRAGMA locking_mode = EXCLUSIVE; INSERT INTO t VALUES (7)";
        late.execute_batch(write).unwrap();
        late.set_db_config(NO_CHECKPOINT, true).unwrap();
        drop(late);
        assert!(
            original
                .replace(Some(copy.as_file()), locked, || drafts.replace_with_link())
                .is_err()
        );
        let read = open("unix").query_one("SELECT x FROM t", [], |it| it.get(0));
        assert_eq!(read, Ok(7));
    }

    #[test]
    fn a_file_stays_if_a_connection_without_locks_has_come_during_the_move() {
        for is_closed in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let place = Place::claim(&directory.path().join("db"), None).unwrap();
            let drafts = place.begin_move().unwrap();
            let open = || {
                let flags = OpenFlags::default();
                rusqlite::Connection::open_with_flags_and_vfs(place.path(), flags, "unix-none")
            };
            open().unwrap().execute_batch("CREATE TABLE t (x)").unwrap();
            let original = Original::open(place.path()).unwrap();
            let (locked, mut late) = (lock(place.path()).unwrap(), Some(open().unwrap()));
            let copy = original.copy_into(drafts.directory()).unwrap();
            let write = "PRAGMA journal_mode = MEMORY; INSERT INTO t VALUES (7)";
            if let Some(late) = late.take_if(|_| is_closed) {
                late.execute_batch(write).unwrap();
            }
            let replaced =
                original.replace(Some(copy.as_file()), locked, || drafts.replace_with_link());
            assert!(replaced.is_err(), "{is_closed}");
            if let Some(late) = late {
                late.execute_batch(write).unwrap();
            }
            let read = open()
                .unwrap()
                .query_one("SELECT x FROM t", [], |it| it.get(0));
            assert_eq!(read, Ok(7));
        }
    }
}
