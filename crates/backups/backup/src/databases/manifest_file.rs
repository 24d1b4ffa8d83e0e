//! The manifest as a SQLite database in memory. `manifest_schema` defines its tables.
//!
//! Times are in milliseconds since 1970, and other 64-bit numbers except `bytes_max` are 16
//! hexadecimal digits. The columns from `txid` on are NULL for an empty database. The table
//! `settings` has the cluster settings `databases` and `default_aliases`, and the values that
//! [`Manifest`] names.

use super::manifest::{Listed, Manifest, Upload};
use crate::error::BackupError;
use crate::manifest_schema::SCHEMA;
use crate::plan::Plan;
use crate::stamp::Stamp;
use crate::store::Store;
use crate::verify::{VerifyError, read_back};
use rusqlite::types::Type;
use rusqlite::{Connection, MAIN_DB, Row, params};
use sqlrep_env::{Clock, DatabaseId, Lock};
use sqlrep_ltx::{PageSize, Txid};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const PAGE_BYTES: u32 = 4096;

/// The format version, which is the file's `user_version`.
const VERSION: i64 = 1;

/// The place of the file's checksum, which SQLite knows as `application_id`. Every transaction
/// stores the first page, so the checksum reveals pages from two histories with the same numbers.
const CHECKSUM: Range<usize> = 68..72;

/// Returns the file that `plan` restores.
pub(crate) async fn download(
    store: &Arc<dyn Store>,
    plan: Plan,
    clock: Arc<dyn Clock>,
) -> Result<Vec<u8>, VerifyError> {
    let pages = Arc::new(Lock::new(BTreeMap::new()));
    let shared = pages.clone();
    let visit = move |page: u32, image: &[u8]| {
        let mut pages = shared.lock();
        pages.insert(page, image.to_vec());
    };
    read_back(store.clone(), plan, clock, visit).await?;
    let pages = std::mem::take(&mut *pages.lock());
    let image: Vec<u8> = pages.into_values().flatten().collect();
    if image[CHECKSUM] != [0; 4] && image[CHECKSUM] != checksum(&image) {
        return Err(invalid(&**store, "its files don't belong together").into());
    }
    Ok(image)
}

fn checksum(image: &[u8]) -> [u8; 4] {
    let [.., a, b, c, d] = xxh3_64(&image[CHECKSUM.end..]).to_be_bytes();
    [a, b, c, d]
}

pub(super) fn invalid(store: &dyn Store, why: impl std::fmt::Display) -> BackupError {
    BackupError::Unknown {
        what: format!(
            "{}: failed to use the list of databases: {why}",
            store.name()
        ),
    }
}

pub(super) struct ManifestFile(Connection);

impl ManifestFile {
    pub(super) fn new() -> rusqlite::Result<Self> {
        let sqlite = Connection::open_in_memory()?;
        let pragmas = format!("PRAGMA page_size = {PAGE_BYTES}; PRAGMA user_version = {VERSION};");
        sqlite.execute_batch(&(pragmas + SCHEMA))?;
        Ok(Self(sqlite))
    }

    /// Opens a file from `store`, and reads its rows.
    pub(super) fn open(store: &dyn Store, image: &[u8]) -> Result<(Self, Manifest), BackupError> {
        let open = || {
            let mut sqlite = Connection::open_in_memory()?;
            sqlite.deserialize_read_exact(MAIN_DB, image, image.len(), false)?;
            let version: i64 = sqlite.pragma_query_value(None, "user_version", |row| row.get(0))?;
            Ok((Self(sqlite), version))
        };
        let failed = |error: rusqlite::Error| invalid(store, error);
        let (file, version) = open().map_err(failed)?;
        if version != VERSION {
            let why = format!("it has format {version}, but this release reads format {VERSION}");
            return Err(invalid(store, why));
        }
        let manifest = file.read().map_err(failed)?;
        Ok((file, manifest))
    }

    fn read(&self) -> rusqlite::Result<Manifest> {
        let mut databases = self.0.prepare("SELECT * FROM databases")?;
        let databases = databases.query_map([], |row| listed(row).map(|it| (it.id, it)))?;
        let mut settings = self.0.prepare("SELECT name, value FROM settings")?;
        let settings = settings.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        Ok(Manifest {
            databases: databases.collect::<Result<_, _>>()?,
            settings: settings.collect::<Result<_, _>>()?,
        })
    }

    /// Copies the settings and the rows `ids` from `manifest`, and returns the resulting file.
    pub(super) fn update(
        &mut self,
        manifest: &Manifest,
        ids: impl Iterator<Item = DatabaseId>,
    ) -> rusqlite::Result<Vec<u8>> {
        // The free space of a page would otherwise keep the name of a purged database.
        self.0.pragma_update(None, "secure_delete", true)?;
        let transaction = self.0.transaction()?;
        for (name, value) in &manifest.settings {
            transaction.execute("REPLACE INTO settings VALUES (?, ?)", [name, value])?;
        }
        for id in ids {
            match manifest.databases.get(&id) {
                Some(row) => write(&transaction, row)?,
                None => transaction.execute("DELETE FROM databases WHERE id = ?", [hex(id.0)])?,
            };
        }
        transaction.commit()?;
        let mut image = self.0.serialize(MAIN_DB)?.to_vec();
        let checksum = checksum(&image);
        image[CHECKSUM].copy_from_slice(&checksum);
        Ok(image)
    }
}

/// SQLite's integers are signed, and IDs appear in paths in this form.
fn hex(number: u64) -> String {
    format!("{number:016x}")
}

fn write(sqlite: &Connection, row: &Listed) -> rusqlite::Result<usize> {
    let sql = "REPLACE INTO databases VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
    let upload = row.upload;
    sqlite.prepare_cached(sql)?.execute(params![
        hex(row.id.0),
        row.name,
        row.bytes_max.cast_signed(),
        row.deleted_ms,
        row.purged_ms,
        row.due_ms,
        upload.map(|it| hex(it.txid.0)),
        upload.map(|it| hex(it.stamp.cluster)),
        upload.map(|it| hex(it.stamp.index)),
        upload.map(|it| hex(it.stamp.checksum)),
        upload.map(|it| it.page_size.bytes()),
        upload.map(|it| it.pages),
        upload.map(|it| it.unix_ms),
    ])
}

fn listed(row: &Row<'_>) -> rusqlite::Result<Listed> {
    let malformed = |name: &str| rusqlite::Error::InvalidColumnType(0, name.to_owned(), Type::Text);
    let number = |name: &str| {
        u64::from_str_radix(&row.get::<_, String>(name)?, 16).map_err(|_| malformed(name))
    };
    let upload = |unix_ms| {
        let page_size = PageSize::new(row.get("page_bytes")?);
        Ok::<_, rusqlite::Error>(Upload {
            txid: Txid(number("txid")?),
            stamp: Stamp {
                cluster: number("cluster")?,
                index: number("log_index")?,
                checksum: number("checksum")?,
            },
            page_size: page_size.map_err(|_| malformed("page_bytes"))?,
            pages: row.get("pages")?,
            unix_ms,
        })
    };
    Ok(Listed {
        id: DatabaseId(number("id")?),
        name: row.get("name")?,
        bytes_max: row.get::<_, i64>("bytes_max")?.cast_unsigned(),
        deleted_ms: row.get("deleted_ms")?,
        purged_ms: row.get("purged_ms")?,
        upload: row
            .get::<_, Option<i64>>("unix_ms")?
            .map(upload)
            .transpose()?,
        due_ms: row.get("due_ms")?,
    })
}

#[cfg(test)]
#[cfg(feature = "destinations")]
mod tests {
    use super::*;
    use crate::store::DirectoryStore;

    #[test]
    fn a_removed_row_leaves_no_bytes_in_the_file() {
        let mut file = ManifestFile::new().unwrap();
        for (id, name) in [(1, "kept"), (2, "forgotten"), (3, "also kept")] {
            let insert = "INSERT INTO databases (id, name, bytes_max) VALUES (?, ?, 0)";
            file.0.execute(insert, (hex(id), name)).unwrap();
        }
        let removed = [DatabaseId(2)].into_iter();
        let image = file.update(&Manifest::default(), removed).unwrap();
        let text = String::from_utf8_lossy(&image);
        assert!(text.contains("also kept") && !text.contains("forgotten"));
    }

    /// Checks that the tables are stable.
    #[test]
    fn a_row_has_the_documented_columns_and_a_newer_format_is_rejected() {
        let mut file = ManifestFile::new().unwrap();
        let insert = "INSERT INTO databases VALUES ('00000000000000ab', 'a''b', 9, 1, 2, 3, \
                      '0000000000000010', 'ffffffffffffffff', '0000000000000011', \
                      '0000000000000012', 512, 4, 5)";
        file.0.execute(insert, []).unwrap();
        let image = file.update(&Manifest::default(), [].into_iter()).unwrap();
        assert_eq!(image[68..72], xxh3_64(&image[72..]).to_be_bytes()[4..]);
        let store = DirectoryStore::new("unused".into());
        let (_, manifest) = ManifestFile::open(&store, &image).unwrap();
        let expected = Listed {
            id: DatabaseId(0xab),
            name: "a'b".to_owned(),
            bytes_max: 9,
            deleted_ms: Some(1),
            purged_ms: Some(2),
            due_ms: Some(3),
            upload: Some(Upload {
                txid: Txid(16),
                stamp: Stamp {
                    cluster: u64::MAX,
                    index: 17,
                    checksum: 18,
                },
                page_size: PageSize::new(512).unwrap(),
                pages: 4,
                unix_ms: 5,
            }),
        };
        assert_eq!(manifest.databases[&DatabaseId(0xab)], expected);
        let mut copy = ManifestFile::new().unwrap();
        copy.update(&manifest, [DatabaseId(0xab)].into_iter())
            .unwrap();
        assert_eq!(copy.read().unwrap(), manifest);

        copy.0.execute_batch("PRAGMA user_version = 2").unwrap();
        let image = copy.update(&manifest, [].into_iter()).unwrap();
        let error = ManifestFile::open(&store, &image).err().unwrap();
        assert!(error.to_string().contains("format 2"), "{error}");
    }
}
