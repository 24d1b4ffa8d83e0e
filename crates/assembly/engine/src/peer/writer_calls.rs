//! The calls with which a node obtains the leader's writer and commits pages on it. They are sent
//! between nodes, so their encoding must not change.

use crate::settings::ClusterSettings;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_core::{EntryId, IdempotencyKey, LogIndex, WriteError};

/// The random ID of one claim on the writer.
pub type HoldId = u64;

/// Page numbers, and the concatenated images of those pages.
pub type Chunk = (Vec<u32>, Bytes);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum WriterCall {
    /// Joins the queue for the writer. The response is the hold's [`Progress`].
    Reserve { hold: HoldId, client: String },
    /// Extends the hold's lease, and waits briefly for the writer if the hold doesn't have it yet.
    Renew { hold: HoldId },
    /// Ends the hold.
    Release { hold: HoldId },
    /// Adds pages to the hold's commit, and extends its lease.
    Stage { hold: HoldId, chunks: Vec<Chunk> },
    /// Adds the last pages, commits, and ends the hold.
    Commit {
        hold: HoldId,
        chunks: Vec<Chunk>,
        commit: CommitHeader,
    },
    /// Like `Reserve`, but at the front of the queue, for a client that has had the writer.
    Reclaim { hold: HoldId, client: String },
    /// Like `Commit`, but only if a singleton still has this generation.
    FencedCommit {
        hold: HoldId,
        chunks: Vec<Chunk>,
        commit: CommitHeader,
        generation: u64,
    },
    /// Commits a prefix of consecutive transactions in one entry, and ends the hold. The first
    /// transaction includes the staged pages. `next` is a hold and its client, which gets the
    /// writer directly afterwards.
    CommitChain {
        hold: HoldId,
        commits: Vec<(CommitTerms, Vec<Chunk>)>,
        next: Option<(HoldId, String)>,
    },
}

/// A commit without its pages, and the conditions under which it takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommitTerms {
    pub header: CommitHeader,
    /// The generation that a singleton must still have.
    pub generation: Option<u64>,
    /// Whether the base was undecided, so that its checksum isn't that of its log index.
    pub is_chained: bool,
}

impl CommitTerms {
    /// Returns false for the commit of a singleton's former instance.
    pub fn is_admitted(&self, settings: &ClusterSettings) -> bool {
        (self.generation).is_none_or(|generation| settings.has_generation(generation))
    }
}

/// Everything about a commit except its pages.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommitHeader {
    pub key: [u8; 16],
    pub base_index: LogIndex,
    pub base_checksum: u64,
    /// The new size of the database in pages.
    pub size: u32,
}

/// The state of a hold.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Progress {
    /// Only ordinary writes are ahead.
    Waiting,
    /// Another transaction was ahead when the hold joined the queue.
    Queued,
    /// The hold has the writer. The newest state has this log index and checksum.
    Granted {
        index: LogIndex,
        checksum: u64,
    },
    Released,
    Committed(EntryId),
    /// The entry has this many transactions of a chain.
    CommittedChain(EntryId, usize),
}

/// [`WriteError::NotDone`] means that the leader doesn't have the hold, or no longer has it.
pub type WriterResult = Result<Progress, WriteError>;

/// Returns the idempotency key of a commit. Keys are replicated, so their format must not change.
pub fn commit_key(key: [u8; 16], base_index: LogIndex) -> IdempotencyKey {
    let name = format!("pages {:032x}", u128::from_be_bytes(key));
    let key = IdempotencyKey::new(&name).expect("the key has 38 printable characters");
    key.short_lived().known_at(base_index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::encode;
    use sqlrep_core::Term;

    /// Checks that the encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let (hold, client) = (9, "x".to_owned());
        let chunks = || vec![(vec![1, 2], Bytes::from_static(b"ab"))];
        let commit = CommitHeader {
            key: [7; 16],
            base_index: LogIndex(3),
            base_checksum: 4,
            size: 5,
        };
        let committing = [&b"\x04\x09\x00"[..], &[7; 16], &[3, 4, 5]].concat();
        let reclaim = WriterCall::Reclaim {
            hold,
            client: client.clone(),
        };
        let fenced = [&[6], &committing[1..], &[8]].concat();
        let terms = CommitTerms {
            header: commit,
            generation: Some(8),
            is_chained: true,
        };
        let chain = WriterCall::CommitChain {
            hold,
            commits: vec![(terms, Vec::new())],
            next: Some((6, client.clone())),
        };
        let chained = [&[7, 9, 1], &committing[3..], b"\x01\x08\x01\0\x01\x06\x01x"].concat();
        for (call, expected) in [
            (reclaim, &b"\x05\x09\x01x"[..]),
            (WriterCall::Reserve { hold, client }, b"\x00\x09\x01x"),
            (chain, &chained),
            (WriterCall::Renew { hold }, b"\x01\x09"),
            (WriterCall::Release { hold }, b"\x02\x09"),
            (
                WriterCall::Stage {
                    hold,
                    chunks: chunks(),
                },
                b"\x03\x09\x01\x02\x01\x02\x02ab",
            ),
            (
                WriterCall::Commit {
                    hold,
                    chunks: Vec::new(),
                    commit,
                },
                &committing,
            ),
            (
                WriterCall::FencedCommit {
                    hold,
                    chunks: Vec::new(),
                    commit,
                    generation: 8,
                },
                &fenced,
            ),
        ] {
            assert_eq!(encode(&call)[1..], *expected);
        }
        let (term, index, checksum) = (Term(2), LogIndex(3), 4);
        for (progress, expected) in [
            (Progress::Waiting, &[0][..]),
            (Progress::Queued, &[1]),
            (Progress::Granted { index, checksum }, &[2, 3, 4]),
            (Progress::Released, &[3]),
            (Progress::Committed(EntryId { term, index }), &[4, 2, 3]),
            (
                Progress::CommittedChain(EntryId { term, index }, 9),
                &[5, 2, 3, 9],
            ),
        ] {
            assert_eq!(encode(&progress)[1..], *expected);
        }
        let name = "pages 07070707070707070707070707070707";
        let key = IdempotencyKey::new(name).unwrap().short_lived();
        assert_eq!(commit_key([7; 16], index), key.known_at(index));
    }
}
