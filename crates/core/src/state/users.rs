//! The replicated users: a record for each name, which is opaque to this crate.
//!
//! They are stored after the catalog's databases, as pairs of a name and a record up to the end of
//! the table.

use crate::codec::{self, CodecError};
use crate::{CatalogError, EncodeTable, KeyTable, UserChange};
use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use std::ops::Bound;
use std::sync::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Number of users in one chunk of the encoding.
const CHUNK_USERS: usize = 64;

type Records = RedBlackTreeMapSync<String, Bytes>;

/// The users as of one entry. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRecords {
    records: Records,
    digest: u64,
    /// Replaced only by a change, so that a checkpoint recognizes the users that it has stored.
    encoded: KeyTable,
}

impl UserRecords {
    /// Returns the record of a user.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.records.get(name)
    }

    /// Returns all users in the order of their names.
    pub fn all(&self) -> impl ExactSizeIterator<Item = (&String, &Bytes)> {
        self.records.iter()
    }

    /// Returns a hash of all names and records, which is 0 if there are none.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// Applies all of `changes`, or none.
    pub(super) fn apply(&mut self, changes: &[UserChange]) -> Result<(), CatalogError> {
        if changes
            .iter()
            .any(|it| self.get(&it.name) != it.from.as_ref())
        {
            return Err(CatalogError::UserChanged);
        }
        for change in changes {
            self.set(&change.name, change.to.clone());
        }
        self.renew_encoder();
        Ok(())
    }

    fn set(&mut self, name: &str, record: Option<Bytes>) {
        let hash = |record: &Bytes| xxh3_64_with_seed(record, xxh3_64(name.as_bytes()));
        self.digest ^= self.get(name).map_or(0, hash) ^ record.as_ref().map_or(0, hash);
        self.records.remove_mut(name);
        if let Some(record) = record {
            self.records.insert_mut(name.to_owned(), record);
        }
    }

    fn renew_encoder(&mut self) {
        let records = self.records.clone();
        let encode: EncodeTable = Arc::new(move || Box::new(chunks(records.clone())));
        self.encoded = KeyTable::new((!self.records.is_empty()).then_some(encode));
    }

    /// Returns `None` if there are no users.
    pub(super) fn encoder(&self) -> Option<&EncodeTable> {
        self.encoded.encoder()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, CodecError> {
        let mut users = Self::default();
        while !bytes.is_empty() {
            let ((name, record), read) = codec::read::<(String, Bytes)>(bytes)?;
            users.set(&name, Some(record));
            bytes = &bytes[read..];
        }
        users.renew_encoder();
        Ok(users)
    }
}

fn chunks(records: Records) -> impl Iterator<Item = Bytes> + Send {
    let mut start = Bound::<String>::Unbounded;
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        for user in records
            .range((start.clone(), Bound::Unbounded))
            .take(CHUNK_USERS)
        {
            codec::append(&mut chunk, &user);
            start = Bound::Excluded(user.0.clone());
        }
        (!chunk.is_empty()).then(|| chunk.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CatalogChange;

    fn change(name: &str, from: Option<&'static str>, to: Option<&'static str>) -> UserChange {
        let (name, from, to) = (name.to_owned(), from.map(Bytes::from), to.map(Bytes::from));
        UserChange { name, from, to }
    }

    #[test]
    fn encodings_are_stable() {
        let (mut users, add) = (UserRecords::default(), vec![change("a", None, Some("xy"))]);
        users.apply(&add).unwrap();
        assert_eq!(users.encoded.bytes(), &b"\x01a\x02xy"[..]);
        assert_eq!(
            codec::encode(&CatalogChange::Users(add))[1..],
            *b"\x06\x01\x01a\0\x01\x02xy"
        );
        assert_eq!(codec::encode(&CatalogError::UserChanged)[1..], [5]);
    }

    #[test]
    fn changes_apply_together_and_only_to_the_records_that_they_expect() {
        let mut users = UserRecords::default();
        let all = |from, to| Vec::from_iter((0..200).map(|at| change(&at.to_string(), from, to)));
        users.apply(&all(None, Some("x"))).unwrap();
        let copy = UserRecords::decode(&users.encoded.bytes()).unwrap();
        let late = [change("new", None, Some("y")), change("7", None, Some("y"))];
        assert_eq!(users.apply(&late), Err(CatalogError::UserChanged));
        assert_eq!(users, copy);
        users.apply(&all(Some("x"), None)).unwrap();
        assert_eq!(users, UserRecords::default());
    }
}
