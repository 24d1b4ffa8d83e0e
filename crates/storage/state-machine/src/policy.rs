//! The policy that decides when to checkpoint and how fast. This module performs no I/O.
//!
//! A restart replays the log from the durable position, so the main trigger is the estimated replay
//! time (safety rule 10: bounded replay). The byte limit bounds the memory used by page images, the
//! entry limit bounds the part of the log that cannot be purged, and the age limit ensures that an
//! idle database is eventually written to its base file.
//!
//! A checkpoint yields to log syncs between its steps. The maximum wait, its *patience*, shrinks as
//! version memory fills up (safety rule 12: paced checkpoints). With the defaults, a checkpoint
//! triggered by 64 MiB of images takes about 130 steps and waits at most 2.6 s in total. The log
//! keeps growing during that time, which lengthens replay accordingly.

use std::time::Duration;

/// The work that has accumulated since the durable position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// Time spent applying entries, which a restart would have to spend again.
    pub replay: Duration,
    /// Size in bytes of the page images that a checkpoint would write.
    pub image_bytes: u64,
    /// Number of entries applied.
    pub entries: u64,
    /// Time since the last checkpoint ended.
    pub age: Duration,
}

/// Thresholds that trigger a checkpoint when any of them is reached. Lower values mean faster
/// restarts but more disk writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Maximum estimated replay time. Defaults to 500 ms, so that a restart takes under a second.
    pub replay_max: Duration,
    /// Maximum size of the page images not yet checkpointed. Defaults to 64 MiB, half of the
    /// default version memory.
    pub image_bytes_max: u64,
    /// Maximum number of entries since the last checkpoint. Defaults to 1,000,000.
    pub entries_max: u64,
    /// Maximum time since the last checkpoint, if any entry was applied. Defaults to 60 s.
    pub age_max: Duration,
    /// Maximum time that one checkpoint step waits for log syncs while memory is plentiful. The
    /// default of 20 ms allows a few syncs of a busy log per step, and a checkpoint rate of 50
    /// MiB/s.
    pub patience_max: Duration,
}

/// The memory usage of page versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Current size of the page images in bytes.
    pub bytes: u64,
    /// The memory limit. Above it, images are spilled to disk and reads are aborted (safety rule
    /// 11: pins and spilling).
    pub bytes_max: u64,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self {
            replay_max: Duration::from_millis(500),
            image_bytes_max: 64 << 20,
            entries_max: 1_000_000,
            age_max: Duration::from_secs(60),
            patience_max: Duration::from_millis(20),
        }
    }
}

impl CheckpointPolicy {
    /// Returns whether a checkpoint is due.
    #[must_use]
    pub fn due(&self, pressure: &Pressure) -> bool {
        pressure.entries > 0
            && (pressure.replay >= self.replay_max
                || pressure.image_bytes >= self.image_bytes_max
                || pressure.entries >= self.entries_max
                || pressure.age >= self.age_max)
    }

    /// Returns how long a checkpoint step may wait for log syncs. The result is `patience_max`
    /// while at most half of the memory is used. It then falls linearly and reaches zero when three
    /// quarters are used, which is the level at which spilling stops.
    #[must_use]
    pub fn patience(&self, memory: Memory) -> Duration {
        let quarter = memory.bytes_max / 4;
        let above_half = memory.bytes.saturating_sub(2 * quarter);
        let left_permille = quarter.saturating_sub(above_half) * 1000 / quarter.max(1);
        self.patience_max * u32::try_from(left_permille).expect("a permille value is at most 1000")
            / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 10: replay time, bytes and entries can each trigger a checkpoint on their own.
    #[test]
    fn each_threshold_triggers_only_if_entries_were_applied() {
        let policy = CheckpointPolicy::default();
        let quiet = Pressure {
            entries: 1,
            ..Pressure::default()
        };
        assert!(!policy.due(&quiet));
        for pressure in [
            Pressure {
                replay: Duration::from_millis(500),
                ..quiet
            },
            Pressure {
                image_bytes: 64 << 20,
                ..quiet
            },
            Pressure {
                entries: 1_000_000,
                ..quiet
            },
            Pressure {
                age: Duration::from_secs(60),
                ..quiet
            },
        ] {
            assert!(policy.due(&pressure), "{pressure:?}");
            assert!(!policy.due(&Pressure {
                entries: 0,
                ..pressure
            }));
        }
    }

    /// Rule 12: the wait for log syncs shrinks as version memory fills, and reaches zero before the
    /// memory is full.
    #[test]
    fn patience_shrinks_as_memory_fills() {
        let policy = CheckpointPolicy::default();
        let patience = |bytes| {
            policy.patience(Memory {
                bytes,
                bytes_max: 1000,
            })
        };
        let ms = Duration::from_millis;
        assert_eq!([0, 500].map(patience), [ms(20); 2]);
        assert_eq!([550, 625, 700].map(patience), [ms(16), ms(10), ms(4)]);
        assert_eq!([750, 1000, u64::MAX].map(patience), [Duration::ZERO; 3]);
        let none = Memory {
            bytes: 0,
            bytes_max: 0,
        };
        assert_eq!(policy.patience(none), Duration::ZERO);
    }
}
