//! The limits on the idempotency keys that a cluster retains.

use super::name::KeyKind;

/// Size limit of the gateway table. It holds about 40,000 requests, or a few seconds at peak
/// throughput. A larger table would slow down every forwarded write and enlarge every checkpoint.
pub(super) const GATEWAY_BYTES_MAX: u64 = 4 << 20;

/// Multiple of its size limit at which a table that cannot evict records starts to reject new keys.
pub(super) const FULL_FACTOR: u64 = 4;

/// Retention limits for client keys. They must be equal on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    /// Minimum number of log entries for which a key is kept. A higher value lets clients retry
    /// later, but uses more memory if there are many keys.
    pub retention_entries: u64,
    /// Older keys are kept as long as all keys and their replies fit in this many bytes.
    pub table_bytes: u64,
}

impl Default for KeyLimits {
    fn default() -> Self {
        Self {
            retention_entries: 1_000_000,
            table_bytes: 64 << 20,
        }
    }
}

impl KeyLimits {
    pub(super) const GATEWAY: Self = Self {
        retention_entries: 0,
        table_bytes: GATEWAY_BYTES_MAX,
    };

    /// Returns the limits of the table for `kind`, if these are the limits for client keys.
    pub(super) const fn of(self, kind: KeyKind) -> Self {
        match kind {
            KeyKind::Client => self,
            KeyKind::Gateway => Self::GATEWAY,
        }
    }

    /// Returns the size from which a table rejects new keys.
    pub(crate) const fn full_bytes(self) -> u64 {
        self.table_bytes.saturating_mul(FULL_FACTOR)
    }

    /// Returns limits under which a table is full an eighth earlier. The expiry by age drains a
    /// table further than that.
    pub(crate) const fn with_headroom(self) -> Self {
        Self {
            table_bytes: self.table_bytes - self.table_bytes / 8,
            ..self
        }
    }
}
