//! Idempotency keys, as supplied by clients and as stored in entries.

use crate::{DatabaseId, LogIndex};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// Maximum length of a key.
const NAME_BYTES_MAX: usize = 64;

/// A client-chosen identifier for a request. A request that is repeated with the same key is
/// executed only once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    kind: KeyKind,
    name: Bytes,
    known: Option<LogIndex>,
    digest: Option<u64>,
}

/// An invalid idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an idempotency key must have 1 to 64 printable ASCII characters")]
pub struct InvalidKey;

impl IdempotencyKey {
    /// Creates a key from 1 to 64 printable ASCII characters. Different requests must use different
    /// keys.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidKey`] for any other text.
    pub fn new(name: &str) -> Result<Self, InvalidKey> {
        let printable = |byte: u8| (0x20..0x7f).contains(&byte);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(printable) {
            return Err(InvalidKey);
        }
        let name = Bytes::copy_from_slice(name.as_bytes());
        Ok(Self {
            kind: KeyKind::Client,
            name,
            known: None,
            digest: None,
        })
    }

    /// Attaches a log index that was known when the key was created, for example from an earlier
    /// response or the node's applied position. Every retry must use the same index. With an index,
    /// a retry is never executed after the key has been evicted. Without one, such a retry is
    /// treated as a new request.
    #[must_use]
    pub fn known_at(self, index: LogIndex) -> Self {
        let known = Some(index);
        Self { known, ..self }
    }

    /// Moves the key to the small table that serves the server's own retries, which evicts it after
    /// about 40,000 newer keys. Combine it with [`known_at`](Self::known_at).
    #[must_use]
    pub fn short_lived(self) -> Self {
        let kind = KeyKind::Gateway;
        Self { kind, ..self }
    }

    /// Makes the key identify its request by `content` instead of the whole encoded request. Use
    /// this if a retry may differ from the first attempt in a part that `content` omits.
    #[must_use]
    pub fn for_content(self, content: &[u8]) -> Self {
        let digest = Some(xxh3_64(content));
        Self { digest, ..self }
    }

    /// Derives the key for the next attempt, once the attempt with this key is known not to have
    /// run. Every node derives the same key, so a client's retry also finds the new attempt.
    #[must_use]
    pub fn successor(&self) -> Self {
        let name = format!("~retry-{:032x}", xxh3_128(&self.name)).into();
        Self {
            name,
            ..self.clone()
        }
    }

    /// Returns the key as stored in an entry, for the encoded `request`. `now` is used if the key
    /// has no log index.
    pub(crate) fn of_request(&self, request: &[u8], now: LogIndex) -> Key {
        Key {
            kind: self.kind,
            name: self.name.clone(),
            digest: self.digest.unwrap_or_else(|| xxh3_64(request)),
            known: self.known.unwrap_or(now),
            reply: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum KeyKind {
    Client,
    Gateway,
}

/// The key of a request, as forwarded to the leader and stored in an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub kind: KeyKind,
    pub name: Bytes,
    /// The xxh3 hash of the request, which detects reuse of the key for a different request.
    pub digest: u64,
    /// A log index that was known when the key was created.
    pub known: LogIndex,
    /// The reply for retries, if it was computed before the entry was proposed (page mode).
    pub reply: Option<Bytes>,
}

impl crate::Cancellation {
    /// Gives this handle the name of the writes to `database` that have `key`.
    #[doc(hidden)]
    pub fn name_after(&self, key: &IdempotencyKey, database: DatabaseId) {
        self.rename(xxh3_64(&key.name) ^ database.0);
    }
}

impl Key {
    /// Returns the [name](crate::Cancellation::name) of the writes to `database` that have this
    /// key.
    pub(crate) fn short_name(&self, database: DatabaseId) -> u64 {
        xxh3_64(&self.name) ^ database.0
    }

    /// Returns this key as the leader records it for a request to `database`. No client can choose
    /// the first byte, so the keys of different databases never meet.
    pub(crate) fn within(self, database: DatabaseId) -> Self {
        if database == DatabaseId::DEFAULT {
            return self;
        }
        let name = [&[0][..], &database.0.to_le_bytes(), &self.name]
            .concat()
            .into();
        Self { name, ..self }
    }

    /// Creates a gateway key for the encoded `request`. `counter` is unique within one run of one
    /// process.
    pub(crate) fn of_gateway(
        (node, boot, counter): (u64, u64, u64),
        request: &[u8],
        now: LogIndex,
    ) -> Self {
        let name = [node, boot, counter].map(u64::to_le_bytes).concat();
        Self {
            kind: KeyKind::Gateway,
            name: name.into(),
            digest: xxh3_64(request),
            known: now,
            reply: None,
        }
    }

    /// Returns whether a key received from another member is well formed.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=NAME_BYTES_MAX).contains(&self.name.len()) && self.reply.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_short_and_printable() {
        for good in ["a", "2f8a-41 b~", &"x".repeat(64)] {
            assert!(IdempotencyKey::new(good).is_ok(), "{good}");
        }
        for bad in ["", "tab\t", "newline\n", "ä", "\u{7f}", &"x".repeat(65)] {
            assert_eq!(IdempotencyKey::new(bad), Err(InvalidKey), "{bad:?}");
        }
    }

    /// Nodes of different releases must derive the same successor.
    #[test]
    fn successor_is_stable_and_keeps_the_index() {
        let key = IdempotencyKey::new("k").unwrap().known_at(LogIndex(3));
        let name = format!("~retry-{:032x}", xxh3_128(b"k"));
        let expected = IdempotencyKey::new(&name).unwrap().known_at(LogIndex(3));
        assert_eq!(key.successor(), expected);
        assert_ne!(expected.successor(), expected);
    }

    #[test]
    fn digest_distinguishes_requests_and_an_explicit_index_is_kept() {
        let key = IdempotencyKey::new("k").unwrap();
        let (one, two) = (
            key.of_request(b"1", LogIndex(9)),
            key.of_request(b"2", LogIndex(9)),
        );
        assert!(one.digest != two.digest && one.known == LogIndex(9));
        let by_content = key.clone().for_content(b"1").successor();
        assert_eq!(by_content.of_request(b"2", LogIndex(9)).digest, one.digest);
        let known = key.known_at(LogIndex(3)).of_request(b"1", LogIndex(9));
        assert_eq!((known.known, known.digest), (LogIndex(3), one.digest));
        assert!(known.is_valid() && Key::of_gateway((1, 2, 3), b"", LogIndex(1)).is_valid());
    }
}
