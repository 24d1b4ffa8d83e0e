//! Records where the times of a backup's files jump backwards.
//!
//! After such a step, either the earlier times were ahead or the later times are behind, and the
//! writer can't tell which. It therefore keeps both, and a restore rejects a time that selects a
//! state on each side. The steps are kept in a note, because compaction discards most file times.
//!
//! The note is a JSON array with the three fields of each [`ClockStep`], such as `[[26,90000,5]]`.
//! It is written before the file that follows the step.

use crate::error::BackupError;
use crate::store::Store;
use jiff::Timestamp;
use sqlrep_ltx::Txid;
use std::fmt;

pub(crate) const NOTE: &str = "sqlrep-clock";

/// Largest difference between clocks that counts as ordinary skew, in milliseconds.
pub(crate) const SKEW_MAX_MS: i64 = 10_000;

/// Maximum number of steps in the note. The oldest steps are dropped first.
const STEPS_MAX: usize = 1024;

/// A backward jump between the times of two consecutive files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockStep {
    /// The last transaction before the step.
    pub(crate) last: Txid,
    /// Time of that transaction, in milliseconds since 1970.
    pub(crate) from_ms: i64,
    /// Time of the next file.
    pub(crate) to_ms: i64,
}

impl fmt::Display for ClockStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to, last) = (
            format_time(self.from_ms),
            format_time(self.to_ms),
            self.last,
        );
        write!(
            f,
            "the writer's clock went back from {from} to {to} after transaction {last}"
        )
    }
}

pub(crate) fn format_time(unix_ms: i64) -> String {
    let time = Timestamp::from_millisecond(unix_ms);
    time.map_or_else(|_| unix_ms.to_string(), |time| time.to_string())
}

impl ClockStep {
    /// Returns the recorded steps, ordered by transaction.
    pub(crate) async fn read(store: &dyn Store) -> Result<Vec<Self>, BackupError> {
        let Some(note) = store.note(NOTE).await? else {
            return Ok(Vec::new());
        };
        decode(&note).ok_or_else(|| BackupError::Unknown {
            what: format!(
                "{NOTE} of {} is damaged, so the times of the backup can't be trusted; restore \
                 with --txid, or delete that file",
                store.name()
            ),
        })
    }

    /// Adds this step to the note. It must be recorded before the next file is stored.
    pub(crate) async fn record(self, store: &dyn Store) -> Result<(), BackupError> {
        tracing::warn!(step = %self, "a clock is or was wrong; a restore to a time in this range needs --txid");
        let mut steps = match Self::read(store).await {
            // Uploads must continue, and the damaged note already prevents restores by time.
            Err(BackupError::Unknown { .. }) => return Ok(()),
            steps => steps?,
        };
        steps.retain(|step| step.last != self.last);
        steps.push(self);
        let newest = &steps[steps.len().saturating_sub(STEPS_MAX)..];
        store.set_note(NOTE, Some(encode(newest).into())).await
    }
}

fn encode(steps: &[ClockStep]) -> String {
    let steps = steps
        .iter()
        .map(|step| (step.last.0, step.from_ms, step.to_ms));
    serde_json::json!(steps.collect::<Vec<_>>()).to_string()
}

fn decode(note: &[u8]) -> Option<Vec<ClockStep>> {
    let mut steps: Vec<(u64, i64, i64)> = serde_json::from_slice(note).ok()?;
    steps.sort_unstable();
    let step = |(last, from_ms, to_ms)| ClockStep {
        last: Txid(last),
        from_ms,
        to_ms,
    };
    Some(steps.into_iter().map(step).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the format is stable.
    #[test]
    fn note_has_fixed_bytes() {
        let steps = vec![ClockStep {
            last: Txid(26),
            from_ms: 90_000,
            to_ms: 5,
        }];
        assert_eq!(encode(&steps), "[[26,90000,5]]");
        assert_eq!(decode(b"[[26,90000,5]]"), Some(steps));
        assert_eq!(decode(b""), None);
    }

    #[tokio::test]
    async fn a_full_note_drops_its_oldest_step() {
        let directory = tempfile::tempdir().unwrap();
        let store = crate::store::DirectoryStore::new(directory.path().to_owned());
        let step = |last| ClockStep {
            last: Txid(last),
            from_ms: 90_000,
            to_ms: 5,
        };
        let steps = Vec::from_iter((0..=STEPS_MAX as u64).map(step));
        let full = encode(&steps[..STEPS_MAX]);
        store.set_note(NOTE, Some(full.into())).await.unwrap();
        steps[STEPS_MAX].record(&store).await.unwrap();
        assert_eq!(ClockStep::read(&store).await.unwrap(), steps[1..]);
    }
}
