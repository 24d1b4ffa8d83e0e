//! The file at the root of a destination that says which manifest a restore needs.
//!
//! Without it, a manifest that has lost its newest files would pass for an earlier one, and that of
//! a previous owner for the current owner's.
//!
//! Invariant: the file names a transaction only after it is stored. It must therefore be read
//! before the manifest's files are listed. A late write by a former leader only weakens the check.

use super::MANIFEST_PATH;
use crate::error::BackupError;
use crate::owner::Owner;
use crate::store::Store;
use serde_json::{Value, json};
use sqlrep_ltx::Txid;

const NOTE: &str = "sqlrep-databases";

/// What a restore expects of the manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requirement {
    /// The transaction that the manifest must reach, or 0 if none has been stored yet.
    pub txid: Txid,
    /// The cluster that has stored that transaction.
    pub cluster: u64,
    /// A log entry of that cluster after which the transaction has no changes.
    pub index: u64,
    /// The previous owner, from before an unrelated cluster stores its default database until it
    /// has stored its manifest. It is unknown if the destination was empty.
    pub replaced: Option<Owner>,
}

impl Requirement {
    /// Returns `None` if the destination `root` doesn't need a manifest.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn read(root: &dyn Store) -> Result<Option<Self>, BackupError> {
        // A damaged file still shows that there must be a manifest.
        let any = Self {
            txid: Txid(1),
            ..Self::default()
        };
        let text = root.note(NOTE).await?;
        Ok(text.map(|text| Self::decode(&text).unwrap_or(any)))
    }

    fn decode(text: &[u8]) -> Option<Self> {
        let note: Value = serde_json::from_slice(text).ok()?;
        Some(Self {
            txid: Txid(note["txid"].as_i64()?.try_into().ok()?),
            cluster: u64::from_str_radix(note["cluster"].as_str()?, 16).ok()?,
            index: note["index"].as_u64()?,
            replaced: note["replaced"].as_str().and_then(|it| it.parse().ok()),
        })
    }

    fn encode(self) -> String {
        let note = json!({
            "cluster": format!("{:016x}", self.cluster),
            "index": self.index,
            "replaced": self.replaced.map(|owner| owner.to_string()),
            "txid": self.txid.0,
        });
        note.to_string()
    }

    /// Replaces the file at the destination `root`.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn write(self, root: &dyn Store) -> Result<(), BackupError> {
        root.set_note(NOTE, Some(self.encode().into())).await
    }
}

/// Returns the error for a manifest that has a `fault`. `result` is what a restore would yield.
pub(super) fn unmet(root: &dyn Store, fault: &str, result: &str) -> BackupError {
    BackupError::Unknown {
        what: format!(
            "{}: {MANIFEST_PATH} {fault}; start the cluster that wrote the backup to repair it, \
             restore each database from its path below dbs/, or delete the file {NOTE} to restore \
             {result}",
            root.name()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the example in `docs/formats.md`, "The manifest of a backup".
    #[test]
    fn the_file_has_the_documented_keys() {
        let text = r#"{"cluster":"00000000000000ab","index":42,"replaced":null,"txid":7}"#;
        let mut required = Requirement::decode(text.as_bytes()).unwrap();
        assert_eq!(
            (required.txid.0, required.cluster, required.index),
            (7, 0xab, 42)
        );
        assert_eq!(required.encode(), text);
        required.replaced = Some(Owner::Cluster(u64::MAX));
        assert_eq!(
            Requirement::decode(required.encode().as_bytes()),
            Some(required)
        );
        for damaged in ["", "[]", "{}", &text.replace('7', "18446744073709551615")] {
            assert_eq!(Requirement::decode(damaged.as_bytes()), None);
        }
    }
}
