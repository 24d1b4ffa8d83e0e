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
pub struct KeyTable(Option<EncodeTable>);

impl KeyTable {
    /// Creates a table that is encoded by `encode`, or an empty table for `None`.
    #[must_use]
    pub fn new(encode: Option<EncodeTable>) -> Self {
        Self(encode)
    }

    /// Returns the encoding function, or `None` if the table is empty.
    #[must_use]
    pub fn encoder(&self) -> Option<&EncodeTable> {
        self.0.as_ref()
    }

    /// Returns the encoded table. An empty table is encoded as zero bytes.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        let mut all = BytesMut::new();
        if let Some(encode) = &self.0 {
            encode().for_each(|chunk| all.extend(chunk));
        }
        all.freeze()
    }
}

impl PartialEq for KeyTable {
    fn eq(&self, other: &Self) -> bool {
        let shared = match (&self.0, &other.0) {
            (Some(one), Some(two)) => Arc::ptr_eq(one, two),
            (one, two) => one.is_none() && two.is_none(),
        };
        shared || self.bytes() == other.bytes()
    }
}

impl Eq for KeyTable {}

impl fmt::Debug for KeyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = if self.0.is_some() { "…" } else { "" };
        write!(f, "KeyTable({content})")
    }
}
