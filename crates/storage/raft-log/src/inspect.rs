//! Offline inspection of a log. The vote and the segments are checked and reported independently.
//!
//! Inspection runs the recovery code, including the repair of a torn tail, so it writes to the
//! disk. To leave a data directory unchanged, pass a [`sqlrep_disk::OverlayDisk`]. No worker is
//! started.

use crate::recover::{SegmentFile, read_segments};
use crate::vote::VoteFile;
use crate::{LogError, LogIdentity};
use sqlrep_core::{EntryId, LogIndex, Term, Vote};
use sqlrep_disk::Disk;

/// A summary of the log's segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    /// The first entry that isn't purged, or `None` if the log is empty.
    pub first: Option<LogIndex>,
    /// The last entry, whether or not it is purged.
    pub last: Option<EntryId>,
    /// The last purged entry.
    pub purged: Option<EntryId>,
    /// Number of segment files, including preallocated ones.
    pub segments: u64,
    /// Total size of the segment files.
    pub file_bytes: u64,
    /// Size of the torn tail: the bytes that an interrupted write left after the last valid frame.
    /// Opening the log overwrites them.
    pub torn_bytes: u64,
}

/// A summary of the file `log/vote`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoteSummary {
    /// The vote, or `None` if the node has never voted.
    pub vote: Option<Vote>,
    /// Whether only one of the two copies is valid and current, because of a crash or bit rot.
    /// Opening the log rewrites both.
    pub single: bool,
}

/// Reads and verifies the vote and every frame, as opening the log would. `identity` is the
/// expected owner of the log.
///
/// # Errors
///
/// The segments and the vote each have their own result; see
/// [`RaftLog::open`](crate::RaftLog::open) for the errors. Reading the segments stops at the first
/// corruption.
pub fn inspect(
    disk: &dyn Disk,
    identity: LogIdentity,
) -> (Result<LogSummary, LogError>, Result<VoteSummary, LogError>) {
    match read_segments(disk, identity) {
        Ok(None) => (Ok(LogSummary::default()), Ok(VoteSummary::default())),
        Ok(Some(read)) => {
            let bytes = |ready: &SegmentFile| ready.bytes;
            let found = LogSummary {
                first: read.index.first(),
                last: read.index.last(),
                purged: read.index.purged(),
                segments: read.files.len() as u64,
                file_bytes: read.files.values().map(bytes).sum(),
                torn_bytes: read.torn_bytes,
            };
            (Ok(found), vote(disk, identity, read.term))
        }
        Err(error) => (Err(error), vote(disk, identity, None)),
    }
}

fn vote(
    disk: &dyn Disk,
    identity: LogIdentity,
    log_term: Option<Term>,
) -> Result<VoteSummary, LogError> {
    let single = !VoteFile::copies_match(disk, identity)?;
    let (_, vote) = VoteFile::open(disk, identity, log_term)?;
    Ok(VoteSummary { vote, single })
}
