//! The catalog: the names and the status of the named databases, and the users.
//!
//! The catalog is too large for the metadata, so it is stored after the idempotency keys, in the
//! same table: the number of rows, and the rows in the order of their IDs. An empty catalog adds no
//! bytes. Every change of the catalog records a key, so a catalog never follows an empty table.
//!
//! Invariant: the outcome of a change depends only on the log.
//!
//! A request carries a *binding*: the database's ID, and the entry that gave the database its name.
//! A node with an outdated catalog therefore can't reach a database under a name that it has lost.
//! An unknown name never means the default database.
//!
//! The users follow the rows up to the end of the table, each as a name and a record. If there are
//! users, the number of rows is present even if it is 0.

use crate::codec::{self, CodecError};
use crate::state::{Keys, UserRecords};
use crate::{
    Binding, CatalogChange, CatalogError, Contents, DatabaseId, DatabaseRow, FORK_BYTES_MAX,
    KeyTable, LogIndex, StateMachine,
};
use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::ops::Bound;
use std::sync::Arc;

/// Number of rows in one chunk of the encoding.
const CHUNK_ROWS: usize = 256;

/// The named databases as of one entry. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    rows: RedBlackTreeMapSync<DatabaseId, DatabaseRow>,
    live: RedBlackTreeMapSync<String, DatabaseId>,
    /// The deleted databases, by the time of their deletion.
    deleted: RedBlackTreeSetSync<(u64, DatabaseId)>,
    users: UserRecords,
}

impl Catalog {
    /// Returns the replicated users.
    #[must_use]
    pub const fn users(&self) -> &UserRecords {
        &self.users
    }

    /// Returns the live database with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&DatabaseRow> {
        self.get(*self.live.get(name)?)
    }

    /// Returns a live or deleted database.
    #[must_use]
    pub fn get(&self, id: DatabaseId) -> Option<&DatabaseRow> {
        self.rows.get(&id)
    }

    /// Returns the live databases in the order of their names.
    pub fn live(&self) -> impl Iterator<Item = &DatabaseRow> {
        self.live.values().map(|id| &self.rows[id])
    }

    /// Returns the deleted databases in the order of their deletion.
    pub fn deleted(&self) -> impl Iterator<Item = &DatabaseRow> {
        self.deleted.iter().map(|(_, id)| &self.rows[id])
    }

    /// Returns the numbers of live and of deleted databases.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.live.size(), self.deleted.size())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns whether `other` has a clone of this catalog's databases, in constant time.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.rows.ptr_eq(&other.rows)
    }

    /// Returns whether `binding` is current. That of the default database always is.
    #[must_use]
    pub fn is_bound(&self, binding: Binding) -> bool {
        let row = self.get(binding.id);
        row.map_or(binding == Binding::default(), |row| row.binding == binding)
    }

    /// Applies the change in the entry `at`, and returns the database's new binding. `new` is the
    /// ID for a new database, and `bytes_of` returns the size of an existing one.
    pub(crate) fn apply(
        &mut self,
        change: &CatalogChange,
        (at, new): (LogIndex, DatabaseId),
        bytes_of: impl FnOnce(DatabaseId) -> u64,
    ) -> Result<Binding, CatalogError> {
        let old = |database: &Binding| {
            let row = self.get(database.id).filter(|row| row.binding == *database);
            row.ok_or(CatalogError::Unbound)
        };
        let rebound = |id| Binding { id, since: at };
        let row = match change {
            CatalogChange::Create {
                name,
                contents,
                bytes_max,
                deleted_ms,
                count_max,
                ..
            } => {
                self.check_new(new, name, *count_max)?;
                if let Contents::CopyOf(source) = contents {
                    if !self.is_bound(*source) {
                        return Err(CatalogError::Unbound);
                    }
                    if bytes_of(source.id) > FORK_BYTES_MAX {
                        return Err(CatalogError::SourceTooLarge);
                    }
                }
                DatabaseRow {
                    binding: rebound(new),
                    name: name.clone(),
                    deleted_ms: *deleted_ms,
                    bytes_max: *bytes_max,
                }
            }
            CatalogChange::Name { database, name } => {
                let bytes_max = old(database)?.bytes_max;
                if self.live.get(name).is_some_and(|id| *id != database.id) {
                    return Err(CatalogError::Exists);
                }
                DatabaseRow {
                    binding: rebound(database.id),
                    name: name.clone(),
                    deleted_ms: None,
                    bytes_max,
                }
            }
            CatalogChange::Delete { database, now_ms } => DatabaseRow {
                binding: rebound(database.id),
                deleted_ms: Some(*now_ms),
                ..old(database)?.clone()
            },
            CatalogChange::Limit {
                database,
                bytes_max,
            } => DatabaseRow {
                bytes_max: *bytes_max,
                ..old(database)?.clone()
            },
            CatalogChange::Replace {
                database,
                replaced,
                now_ms,
            } => {
                let (new, gone) = (old(database)?.clone(), old(replaced)?.clone());
                if gone.deleted_ms.is_some() || database == replaced {
                    return Err(CatalogError::Unbound);
                }
                let name = gone.name.clone();
                self.remove(replaced.id);
                self.insert(DatabaseRow {
                    binding: rebound(replaced.id),
                    deleted_ms: Some(*now_ms),
                    ..gone
                });
                DatabaseRow {
                    binding: rebound(database.id),
                    name,
                    deleted_ms: None,
                    ..new
                }
            }
            CatalogChange::Users(all) => return self.users.apply(all).map(|()| Binding::default()),
            CatalogChange::Purge { database } => {
                old(database)?;
                self.remove(database.id);
                return Ok(*database);
            }
        };
        let binding = row.binding;
        self.remove(binding.id);
        self.insert(row);
        Ok(binding)
    }

    fn check_new(&self, id: DatabaseId, name: &str, count_max: u32) -> Result<(), CatalogError> {
        if id == DatabaseId::DEFAULT || self.rows.contains_key(&id) {
            return Err(crate::WriteError::NotDone.into());
        }
        if self.live.contains_key(name) {
            return Err(CatalogError::Exists);
        }
        match self.rows.size() < count_max as usize {
            true => Ok(()),
            false => Err(CatalogError::TooMany(count_max)),
        }
    }

    /// Passes the size limits to the storage of the databases.
    pub(crate) fn apply_limits<M: StateMachine>(&self, machine: &M) {
        if let Some(databases) = machine.databases() {
            let rows = self.rows.clone();
            databases.limit(Box::new(move |id| {
                rows.get(&id).map_or(0, |row| row.bytes_max)
            }));
        }
    }

    fn insert(&mut self, row: DatabaseRow) {
        let id = row.binding.id;
        match row.deleted_ms {
            None => self.live.insert_mut(row.name.clone(), id),
            Some(time) => self.deleted.insert_mut((time, id)),
        }
        self.rows.insert_mut(id, row);
    }

    fn remove(&mut self, id: DatabaseId) {
        let Some(row) = self.rows.get(&id) else {
            return;
        };
        match row.deleted_ms {
            None => self.live.remove_mut(&row.name),
            Some(time) => self.deleted.remove_mut(&(time, id)),
        };
        self.rows.remove_mut(&id);
    }

    /// Returns `keys` and this catalog in the form that a state machine stores.
    pub(crate) fn table_with(&self, keys: &Keys) -> KeyTable {
        if self.rows.is_empty() && self.users.encoder().is_none() {
            return keys.shared();
        }
        let (keys, catalog) = (keys.clone(), self.clone());
        let encode = move || Box::new(keys.chunks().chain(catalog.clone().into_chunks())) as _;
        KeyTable::new(Some(Arc::new(encode))).with_tail(self.users.encoder())
    }

    fn into_chunks(self) -> impl Iterator<Item = Bytes> + Send {
        let (mut start, mut count) = (Bound::Unbounded, Some(self.rows.size() as u64));
        std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            if let Some(count) = count.take() {
                codec::append(&mut chunk, &count);
            }
            for (id, row) in self.rows.range((start, Bound::Unbounded)).take(CHUNK_ROWS) {
                codec::append(&mut chunk, row);
                start = Bound::Excluded(*id);
            }
            (!chunk.is_empty()).then(|| chunk.into())
        })
    }

    /// Decodes the bytes that follow the keys.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut catalog = Self::default();
        if bytes.is_empty() {
            return Ok(catalog);
        }
        let (count, mut at) = codec::read::<u64>(bytes)?;
        for _ in 0..count {
            let (row, read) = codec::read::<DatabaseRow>(&bytes[at..])?;
            let is_taken = row.deleted_ms.is_none() && catalog.live.contains_key(&row.name);
            if is_taken || catalog.rows.contains_key(&row.binding.id) {
                return Err(CodecError::Meaning("a database is listed twice".to_owned()));
            }
            catalog.insert(row);
            at += read;
        }
        catalog.users = UserRecords::decode(&bytes[at..])?;
        Ok(catalog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(name: &str, source: Option<Binding>) -> CatalogChange {
        CatalogChange::Create {
            name: name.to_owned(),
            id: None,
            contents: source.map_or(Contents::Empty, Contents::CopyOf),
            bytes_max: 0,
            deleted_ms: None,
            count_max: 1000,
        }
    }

    fn apply(
        catalog: &mut Catalog,
        change: &CatalogChange,
        at: u64,
    ) -> Result<Binding, CatalogError> {
        let before = catalog.clone();
        let result = catalog.apply(change, (LogIndex(at), DatabaseId(at)), |id| id.0 << 20);
        assert!(result.is_ok() || *catalog == before);
        let encoded: Vec<u8> = catalog.clone().into_chunks().flatten().collect();
        assert_eq!(Catalog::decode(&encoded).unwrap(), *catalog);
        result
    }

    #[test]
    fn a_name_belongs_to_one_live_database_and_a_change_ends_the_binding() {
        let catalog = &mut Catalog::default();
        let first = apply(catalog, &create("a", None), 1).unwrap();
        assert_eq!(
            apply(catalog, &create("a", None), 2),
            Err(CatalogError::Exists)
        );
        let delete = |database| CatalogChange::Delete {
            database,
            now_ms: 9,
        };
        let deleted = apply(catalog, &delete(first), 3).unwrap();
        assert!(catalog.find("a").is_none() && !catalog.is_bound(first));
        let second = apply(catalog, &create("a", None), 5).unwrap();
        let name = |database, name: &str| CatalogChange::Name {
            database,
            name: name.to_owned(),
        };
        for (change, error) in [
            (name(deleted, "a"), CatalogError::Exists),
            (name(first, "b"), CatalogError::Unbound),
            (delete(first), CatalogError::Unbound),
            (delete(Binding::default()), CatalogError::Unbound),
            (
                CatalogChange::Purge { database: first },
                CatalogError::Unbound,
            ),
            (create("b", Some(first)), CatalogError::Unbound),
            (create("b", Some(second)), CatalogError::SourceTooLarge),
        ] {
            assert_eq!(apply(catalog, &change, 6), Err(error));
        }
        let restored = apply(catalog, &name(deleted, "b"), 7).unwrap();
        assert_eq!((restored.id, catalog.deleted().count()), (first.id, 0));
        apply(catalog, &CatalogChange::Purge { database: second }, 8).unwrap();
        assert_eq!(Vec::from_iter(catalog.live().map(|row| &*row.name)), ["b"]);
    }

    #[test]
    fn a_replacement_ends_both_bindings_or_neither() {
        let catalog = &mut Catalog::default();
        let [a, b, c] = [(1, "a"), (2, "b"), (3, "c")]
            .map(|(at, name)| apply(catalog, &create(name, None), at).unwrap());
        let replace = |database, replaced| CatalogChange::Replace {
            database,
            replaced,
            now_ms: 9,
        };
        let moved = apply(catalog, &replace(a, b), 4).unwrap();
        assert_eq!(
            (moved.id, catalog.find("b").unwrap().binding),
            (a.id, moved)
        );
        let gone = catalog.get(b.id).unwrap().clone();
        assert_eq!((&*gone.name, gone.deleted_ms), ("b", Some(9)));
        assert!(catalog.find("a").is_none());
        for change in [(a, c), (c, b), (c, gone.binding), (c, c)].map(|it| replace(it.0, it.1)) {
            assert_eq!(apply(catalog, &change, 5), Err(CatalogError::Unbound));
        }
    }

    #[test]
    fn a_full_catalog_rejects_a_database_and_is_encoded_in_chunks() {
        let catalog = &mut Catalog::default();
        for at in 1..=1000 {
            let at = (LogIndex(at), DatabaseId(at));
            catalog
                .apply(&create(&at.0.to_string(), None), at, |_| 0)
                .unwrap();
        }
        assert_eq!(
            apply(catalog, &create("a", None), 1001),
            Err(CatalogError::TooMany(1000))
        );
        assert_eq!(catalog.clone().into_chunks().count(), 4);
    }

    /// Checks that the encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let catalog = &mut Catalog::default();
        let database = apply(catalog, &create("ab", None), 7).unwrap();
        let limit = CatalogChange::Limit {
            database,
            bytes_max: 6,
        };
        assert_eq!(apply(catalog, &limit, 8), Ok(database));
        let database = apply(catalog, &create("c", None), 8).unwrap();
        apply(
            catalog,
            &CatalogChange::Delete {
                database,
                now_ms: 5,
            },
            9,
        )
        .unwrap();
        let encoded: Vec<u8> = catalog.clone().into_chunks().flatten().collect();
        assert_eq!(
            encoded,
            b"\x02\x07\x07\x02ab\x00\x06\x08\x09\x01c\x01\x05\x00"
        );
    }
}
