//! Expiry of client keys by age, which keeps a table from staying full (safety rule 28: key
//! expiry).
//!
//! The retention in entries can't make room in a full table, because rejected writes append no
//! entries. The leader therefore proposes an [`Expiry`]. It names a log index and a size, so
//! applying it depends on no clock and no option of a node.

use super::{KeyLimits, Keys};
use crate::LogIndex;
use serde::{Deserialize, Serialize};

/// Maximum number of bytes that one entry evicts, which bounds the delay of the next entry.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// An instruction to evict the oldest client keys, whatever the retention in entries is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expiry {
    /// Keys that this entry or a later one has recorded are kept.
    pub before: LogIndex,
    /// Eviction ends once the table fits in this size.
    pub keep_bytes: u64,
}

impl Keys {
    /// Returns the size of the client table, as its limits count it.
    pub(crate) fn client_bytes(&self) -> u64 {
        self.clients.bytes()
    }

    /// Returns the next step if the table is over three quarters full, and has keys from entries
    /// before `before`. The last quarter takes the keys that arrive until the step is applied.
    pub(crate) fn due_expiry(&self, limits: KeyLimits, before: LogIndex) -> Option<Expiry> {
        let bytes = self.clients.bytes();
        if bytes <= limits.full_bytes() / 4 * 3 || self.clients.oldest()? >= before {
            return None;
        }
        let step = (limits.table_bytes / 4).clamp(1, STEP_BYTES_MAX);
        let keep_bytes = bytes - step;
        Some(Expiry { before, keep_bytes })
    }

    /// Returns the tables after `expiry`.
    pub(crate) fn after_expiry(&self, expiry: Expiry) -> Self {
        let mut keys = self.clone();
        let is_old = |at| at < expiry.before;
        keys.clients.evict(expiry.keep_bytes, is_old);
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::keys::{Key, KeyKind};
    use crate::{EntryId, Term};

    const LIMITS: KeyLimits = KeyLimits {
        retention_entries: 1000,
        table_bytes: 800,
    };

    /// Returns tables with one key of 100 bytes from each of the first `entries` entries.
    fn keys(entries: u64) -> Keys {
        let mut keys = Keys::default();
        for index in 0..entries {
            let at = EntryId {
                term: Term(1),
                index: LogIndex(index),
            };
            for kind in [KeyKind::Client, KeyKind::Gateway] {
                let key = Key {
                    kind,
                    name: format!("{index:036}").into(),
                    digest: 0,
                    known: LogIndex(0),
                    reply: None,
                };
                keys.record(&key, at, None);
            }
        }
        keys
    }

    #[test]
    fn expiry_is_due_only_if_the_table_is_crowded_and_has_old_keys() {
        assert_eq!(keys(24).due_expiry(LIMITS, LogIndex(9)), None);
        assert_eq!(keys(25).due_expiry(LIMITS, LogIndex(0)), None);
        let expiry = Expiry {
            before: LogIndex(1),
            keep_bytes: 2300,
        };
        assert_eq!(keys(25).due_expiry(LIMITS, LogIndex(1)), Some(expiry));
    }

    #[test]
    fn expiry_stops_at_its_index_or_its_size_and_spares_gateway_keys() {
        for (before, keep_bytes, evicted) in [(3, 0, 3), (9, 800, 2), (9, 799, 3), (99, 0, 10)] {
            let before = LogIndex(before);
            let after = keys(10).after_expiry(Expiry { before, keep_bytes });
            assert_eq!(after.client_bytes(), 1000 - 100 * evicted);
            assert_eq!(after.clients.horizon(), LogIndex(evicted));
            assert_eq!(after.gateways, keys(10).gateways);
        }
    }
}
