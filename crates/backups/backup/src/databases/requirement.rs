//! The file at the root of a destination that says which manifest a restore needs.
//!
//! Without it, a manifest that has lost its newest files would pass for an earlier one.
//!
//! Invariant: the file names a transaction only after it is stored. It must therefore be read
//! before the manifest's files are listed. A late write by a former leader can only lower it.
//!
//! ```text
//! {"cluster":"00000000000000ab","index":42,"owners":[],"txid":7}
//! ```

use super::paths::manifest_stamp;
use crate::error::BackupError;
use crate::owner::Owner;
use crate::plan::REQUIREMENT_NOTE;
use crate::store::{MANIFEST_PATH, Store};
use serde_json::{Value, json};
use sqlrep_ltx::Txid;

/// What a restore expects of the manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requirement {
    /// The transaction that the manifest must reach, or 0 if none has been stored yet.
    pub txid: Txid,
    /// The cluster that has stored or continued that transaction.
    pub cluster: u64,
    /// A log entry of that cluster after which the transaction has no changes.
    pub index: u64,
    /// The owners whose default databases go with each other's manifests. Until the first manifest,
    /// it is the owner whose default database needs none.
    pub owners: Vec<Owner>,
}

impl Requirement {
    /// Returns `None` if the destination `root` doesn't need a manifest.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn read(root: &dyn Store) -> Result<Option<Self>, BackupError> {
        // A damaged file still shows that there must be a manifest.
        let text = root.note(REQUIREMENT_NOTE).await?;
        Ok(text.map(|text| Self::decode(&text).unwrap_or_else(Self::any)))
    }

    fn any() -> Self {
        Self {
            txid: Txid(1),
            ..Self::default()
        }
    }

    fn decode(text: &[u8]) -> Option<Self> {
        let note: Value = serde_json::from_slice(text).ok()?;
        let owners = note["owners"].as_array()?.iter();
        Some(Self {
            txid: Txid(note["txid"].as_i64()?.try_into().ok()?),
            cluster: u64::from_str_radix(note["cluster"].as_str()?, 16).ok()?,
            index: note["index"].as_u64()?,
            owners: owners.filter_map(|it| it.as_str()?.parse().ok()).collect(),
        })
    }

    fn encode(&self) -> String {
        let note = json!({
            "cluster": format!("{:016x}", self.cluster),
            "index": self.index,
            "owners": Vec::from_iter(self.owners.iter().map(Owner::to_string)),
            "txid": self.txid.0,
        });
        note.to_string()
    }

    /// Returns whether the default database of `owner` goes with the manifest of `writer`.
    pub(super) fn pairs(&self, owner: Owner, writer: Owner) -> bool {
        owner == writer || [owner, writer].iter().all(|it| self.owners.contains(it))
    }

    /// Records that the next default database at `root` needs a manifest, unlike that of `owner`.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn announce(root: &dyn Store, owner: Option<Owner>) -> Result<(), BackupError> {
        if Self::read(root).await?.is_some() {
            return Ok(());
        }
        let required = Self {
            owners: Vec::from_iter(owner),
            ..Self::default()
        };
        required.write(root).await
    }

    /// Records that `successor` continues the databases of `owner`, so that the backup stays
    /// restorable between its first default database and its first manifest.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn inherit(
        root: &dyn Store,
        owner: Owner,
        successor: Owner,
    ) -> Result<(), BackupError> {
        let Some((_, stamp)) = manifest_stamp(root).await? else {
            return Ok(());
        };
        let mut required = Self::read(root).await?.unwrap_or_else(Self::any);
        let writer = Owner::Cluster(stamp.cluster);
        if required.pairs(owner, writer) {
            required.owners = vec![writer, owner, successor];
            required.owners.dedup();
            required.write(root).await?;
        }
        Ok(())
    }

    pub(super) async fn write(&self, root: &dyn Store) -> Result<(), BackupError> {
        root.set_note(REQUIREMENT_NOTE, Some(self.encode().into()))
            .await
    }
}

/// Returns the error for a manifest that has a `fault`. `result` is what a restore would yield.
pub(super) fn unmet(root: &dyn Store, fault: &str, result: &str) -> BackupError {
    BackupError::Unknown {
        what: format!(
            "{}: {MANIFEST_PATH} {fault}; let the cluster that wrote the backup repair it, \
             restore each database from its path below dbs/, or start a cluster with \
             --restore-incomplete to restore {result}",
            root.name()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the format is stable.
    #[test]
    fn the_file_has_the_documented_keys() {
        let text = r#"{"cluster":"00000000000000ab","index":42,"owners":[],"txid":7}"#;
        let mut required = Requirement::decode(text.as_bytes()).unwrap();
        assert_eq!(
            (required.txid.0, required.cluster, required.index),
            (7, 0xab, 42)
        );
        assert_eq!(required.encode(), text);
        required.owners = vec![Owner::Cluster(u64::MAX), Owner::External];
        assert_eq!(
            Requirement::decode(required.encode().as_bytes()),
            Some(required)
        );
        for damaged in ["", "[]", "{}", &text.replace('7', "18446744073709551615")] {
            assert_eq!(Requirement::decode(damaged.as_bytes()), None);
        }
    }
}
