//! The contents of the manifest.

use crate::error::BackupError;
use crate::stamp::Stamp;
use crate::store::Store;
use sqlrep_env::DatabaseId;
use sqlrep_ltx::{Header, PageSize, Txid};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::Xxh3;

/// The named databases of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The databases by ID.
    pub databases: BTreeMap<DatabaseId, Listed>,
    /// The cluster settings that a restore needs, and the writer's own values, by name.
    pub settings: BTreeMap<String, String>,
}

impl Manifest {
    /// The setting that is `true` while a new manifest doesn't list all databases yet.
    pub const PARTIAL: &str = "partial";

    /// The setting with the last entry that the names and limits reflect. No restore uses it.
    pub const CATALOG_INDEX: &str = "catalog_index";

    /// The setting with the last transaction that a restore must not lack.
    pub(super) const REVISION: &str = "revision";

    pub(super) fn revision(&self) -> Option<Txid> {
        self.settings.get(Self::REVISION)?.parse().ok().map(Txid)
    }

    /// Returns the highest requirement that this manifest meets as the transaction `txid`. That
    /// number isn't enough, because a writer reuses the numbers of lost files that it didn't need.
    pub(super) fn meets_up_to(&self, txid: Txid) -> Txid {
        self.revision().map_or(txid, |revision| revision.min(txid))
    }

    /// Returns `false` if `row` may look empty only because this manifest is partial.
    #[must_use]
    pub fn is_filled_in(&self, row: &Listed) -> bool {
        row.upload.is_some() || !self.is_partial()
    }

    /// Returns whether the cluster had databases that this manifest doesn't list yet.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.settings
            .get(Self::PARTIAL)
            .is_some_and(|it| it == "true")
    }

    /// Checks that this manifest of the destination `root` lists all databases.
    ///
    /// # Errors
    ///
    /// Fails if it is partial.
    pub fn check_complete(&self, root: &dyn Store) -> Result<(), BackupError> {
        if !self.is_partial() {
            return Ok(());
        }
        Err(BackupError::Unknown {
            what: format!(
                "{}: the list of databases is incomplete, because the cluster hadn't finished \
                 building it; a cluster with --restore-incomplete restores the listed databases, \
                 and `sqlrep restore` restores any database from its path below dbs/",
                root.name()
            ),
        })
    }

    /// Returns the databases that are neither deleted nor purged.
    pub fn live(&self) -> impl Iterator<Item = &Listed> {
        self.databases.values().filter(|row| row.is_live())
    }

    /// Returns the live database with this name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Listed> {
        self.live().find(|row| row.name == name)
    }
}

/// A row of the manifest. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    /// The ID, which names the database's backup.
    pub id: DatabaseId,
    /// The database's last name.
    pub name: String,
    /// The size limit, or 0 for none.
    pub bytes_max: u64,
    /// The time of the deletion.
    pub deleted_ms: Option<i64>,
    /// The time at which the cluster was first seen without the database.
    pub purged_ms: Option<i64>,
    /// The newest stored state, or `None` if the database is empty.
    pub upload: Option<Upload>,
    /// The time of the next compaction, snapshot or deletion, if one is outstanding.
    pub due_ms: Option<i64>,
}

impl Listed {
    /// Returns whether the database has its name.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.deleted_ms.is_none() && self.purged_ms.is_none()
    }

    /// Returns the checksum of the stored state, which is 0 for an empty database.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.upload.map_or(0, |upload| upload.stamp.checksum)
    }

    /// Returns what a restore can't learn from the database's own files.
    pub(super) fn description(&self) -> (&str, u64, bool, bool) {
        (
            &self.name,
            self.bytes_max,
            self.is_live(),
            self.upload.is_some(),
        )
    }

    pub(super) fn digest(&self) -> u64 {
        match self.is_live() {
            true => digest(self.id, &self.name, self.bytes_max, self.checksum()),
            false => 0,
        }
    }
}

/// Returns a live database's share of the checksum of all named databases, which is the XOR of
/// the shares.
#[must_use]
pub fn digest(id: DatabaseId, name: &str, bytes_max: u64, checksum: u64) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(
        [id.0, bytes_max, checksum]
            .map(u64::to_le_bytes)
            .as_flattened(),
    );
    hash.update(name.as_bytes());
    hash.digest()
}

/// What a writer must know about the newest file of a backup in order to continue it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upload {
    /// The last transaction.
    pub txid: Txid,
    /// The cluster's state after that transaction.
    pub stamp: Stamp,
    /// The page size.
    pub page_size: PageSize,
    /// Number of pages in the database.
    pub pages: u32,
    /// The time of the transaction.
    pub unix_ms: i64,
}

impl Upload {
    /// Returns `None` unless a cluster wrote the file.
    #[must_use]
    pub fn of(header: &Header) -> Option<Self> {
        Some(Self {
            txid: header.max,
            stamp: Stamp::of(header)?,
            page_size: header.page_size,
            pages: header.pages,
            unix_ms: header.unix_ms,
        })
    }

    /// Returns a header that stands for the file in a [`Writer`](crate::Writer).
    #[must_use]
    pub fn header(self) -> Header {
        let origin = self.stamp.origin();
        Header {
            node: origin.node,
            reserved: origin.reserved,
            ..Header::new(
                self.page_size,
                self.pages,
                self.txid,
                self.txid,
                self.unix_ms,
            )
        }
    }
}
