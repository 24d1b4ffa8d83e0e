//! The idempotency key table that a state machine stores. It is opaque, shared, and encoded on
//! demand.

use bytes::{Bytes, BytesMut};
use std::fmt;
use std::sync::Arc;

/// The chunks of an encoded table, in order.
pub type TableChunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// A function that encodes a table. Every call produces the same bytes.
pub type EncodeTable = Arc<dyn Fn() -> TableChunks + Send + Sync>;

/// A table of idempotency keys that is encoded only when its bytes are needed. The default table is
/// empty.
///
/// The table is part of an [`AppliedState`](crate::AppliedState) and can be many megabytes in size.
/// Consecutive entries without keys share one table, and a state machine encodes the table only
/// when it writes or sends the state that the table belongs to (safety rule 5: versioned metadata).
#[derive(Clone, Default)]
pub struct KeyTable {
    head: Option<EncodeTable>,
    tail: Option<EncodeTable>,
}

impl KeyTable {
    /// Creates a table that is encoded by `encode`, or an empty table for `None`.
    #[must_use]
    pub fn new(encode: Option<EncodeTable>) -> Self {
        Self {
            head: encode,
            tail: None,
        }
    }

    /// Appends the cluster's users, which [`encoder`](Self::encoder) omits. They rarely change, so
    /// a state machine can store them separately.
    #[doc(hidden)]
    #[must_use]
    pub fn with_tail(self, tail: Option<&EncodeTable>) -> Self {
        Self {
            tail: tail.cloned(),
            ..self
        }
    }

    /// See [`with_tail`](Self::with_tail).
    #[doc(hidden)]
    #[must_use]
    pub fn tail(&self) -> Option<&EncodeTable> {
        self.tail.as_ref()
    }

    /// Returns the encoding function, or `None` if the table is empty.
    #[must_use]
    pub fn encoder(&self) -> Option<&EncodeTable> {
        self.head.as_ref()
    }

    /// Returns the encoded table. An empty table is encoded as zero bytes.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        let mut all = BytesMut::new();
        for encode in self.head.iter().chain(&self.tail) {
            encode().for_each(|chunk| all.extend(chunk));
        }
        all.freeze()
    }
}

impl PartialEq for KeyTable {
    fn eq(&self, other: &Self) -> bool {
        let shared = [(&self.head, &other.head), (&self.tail, &other.tail)]
            .iter()
            .all(|pair| match pair {
                (Some(one), Some(two)) => Arc::ptr_eq(one, two),
                (one, two) => one.is_none() && two.is_none(),
            });
        shared || self.bytes() == other.bytes()
    }
}

impl Eq for KeyTable {}

impl fmt::Debug for KeyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = if self.head.is_some() { "…" } else { "" };
        write!(f, "KeyTable({content})")
    }
}
