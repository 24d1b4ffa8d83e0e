//! The file `log/vote`, which stores the newest vote in two slots (safety rule 6: two slots).
//!
//! A vote is written and synced to each slot in turn. The slot with the newest valid vote is
//! overwritten last, so the disk always has at least one complete copy. Readers use the newest
//! valid copy.
//!
//! | offset in slot | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 4 | `vote` |
//! | 4 | 1 | format version, 1 |
//! | 5 | 1 | whether a quorum granted the vote |
//! | 6 | 1 | whether the node field is set |
//! | 7 | 1 | zero |
//! | 8 | 8 | sequence number, incremented for each vote |
//! | 16 | 8 | term |
//! | 24 | 8 | node |
//! | 32 | 8 | owner: node id |
//! | 40 | 8 | owner: directory id |
//! | 48 | 4 | crc32 of all preceding bytes |
//!
//! The second slot starts at offset 4096.

use crate::{LogError, LogIdentity};
use sqlrep_core::{NodeId, Term, Vote};
use sqlrep_disk::{Disk, File, OpenMode};
use std::sync::Arc;

pub(crate) const PATH: &str = "log/vote";
/// Size of a slot. It is one physical page of the drive, so that no write touches both slots.
const SLOT_BYTES: u64 = 4096;
const RECORD_BYTES: usize = 52;
const MAGIC: [u8; 4] = *b"vote";
const FORMAT: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    Empty,
    Damaged,
    Foreign,
    Format(u8),
    Valid(u64, Vote),
}

impl Slot {
    fn sequence(self) -> u64 {
        match self {
            Self::Valid(sequence, _) => sequence,
            _ => 0,
        }
    }
}

pub(crate) struct VoteFile {
    file: Arc<dyn File>,
    identity: LogIdentity,
    sequence: u64,
    /// The slot that holds the newest valid vote, and is therefore overwritten last.
    newest: u64,
}

impl VoteFile {
    /// Creates and syncs a file without a vote. The caller must sync the directory.
    pub(crate) fn create(disk: &dyn Disk, identity: LogIdentity) -> Result<Self, LogError> {
        let file = disk.open(PATH, OpenMode::New)?;
        file.preallocate(2 * SLOT_BYTES)?;
        file.sync()?;
        Ok(Self {
            file,
            identity,
            sequence: 0,
            newest: 1,
        })
    }

    /// Opens the file and returns the newest valid vote, or `None` if there never was one. If the
    /// slots differ, both are rewritten.
    ///
    /// # Errors
    ///
    /// Fails if a vote was saved earlier but neither slot is valid, or if `log_term`, the highest
    /// term of an entry, proves that a newer vote was lost.
    pub(crate) fn open(
        disk: &dyn Disk,
        identity: LogIdentity,
        log_term: Option<Term>,
    ) -> Result<(Self, Option<Vote>), LogError> {
        let file = disk.open(PATH, OpenMode::Existing)?;
        let slots = [
            read(&*file, identity, 0)?,
            read(&*file, identity, SLOT_BYTES)?,
        ];
        for slot in slots {
            check_supported(slot)?;
        }
        let newest = u64::from(slots[1].sequence() >= slots[0].sequence());
        let sequence = slots[0].sequence().max(slots[1].sequence());
        let mut votes = Self {
            file,
            identity,
            sequence,
            newest,
        };
        let vote = match slots {
            [first @ Slot::Valid(_, vote), second] if first == second => Some(vote),
            // One slot is torn or corrupt, or the slots hold different votes.
            [Slot::Valid(..), _] | [_, Slot::Valid(..)] => {
                let Slot::Valid(_, vote) = slots[usize::from(newest == 1)] else {
                    unreachable!("the slot with the highest sequence number is valid");
                };
                check_not_lost(Some(vote), log_term)?;
                votes.record(vote)?;
                return Ok((votes, Some(vote)));
            }
            // The second slot is written only after the first is synced, so the very first vote was
            // never completed.
            [_, Slot::Empty] => None,
            _ => {
                return Err(LogError::Corrupt {
                    file: PATH.to_owned(),
                    offset: 0,
                    what: "both copies of the vote are corrupt".to_owned(),
                });
            }
        };
        if vote.is_none() {
            check_not_lost(None, log_term)?;
        }
        Ok((votes, vote))
    }

    /// Returns whether both slots hold the same valid vote, or both are empty.
    pub(crate) fn copies_match(disk: &dyn Disk, identity: LogIdentity) -> Result<bool, LogError> {
        let file = disk.open(PATH, OpenMode::Existing)?;
        let slots = [
            read(&*file, identity, 0)?,
            read(&*file, identity, SLOT_BYTES)?,
        ];
        Ok(slots[0] == slots[1] && matches!(slots[0], Slot::Valid(..) | Slot::Empty))
    }

    /// Returns whether no vote was ever written.
    pub(crate) fn is_blank(disk: &dyn Disk) -> Result<bool, LogError> {
        let file = disk.open(PATH, OpenMode::Existing)?;
        let mut bytes =
            vec![0; 2 * usize::try_from(SLOT_BYTES).expect("the slot size fits in a usize")];
        file.read_at(0, &mut bytes)?;
        Ok(bytes.iter().all(|byte| *byte == 0))
    }

    /// Makes `vote` durable, with two writes and two syncs.
    pub(crate) fn record(&mut self, vote: Vote) -> Result<(), LogError> {
        self.sequence += 1;
        let bytes = encode(self.identity, self.sequence, vote);
        for number in [1 - self.newest, self.newest] {
            self.file.write_at(number * SLOT_BYTES, &bytes)?;
            self.file.sync()?;
        }
        Ok(())
    }
}

/// Rule 6: an entry is written only after a vote of its term, so a newer entry proves that a vote
/// was lost.
fn check_not_lost(vote: Option<Vote>, log_term: Option<Term>) -> Result<(), LogError> {
    let vote = vote.map_or(Term(0), |vote| vote.term);
    match log_term {
        Some(log) if log > vote => Err(LogError::VoteLost { vote, log }),
        _ => Ok(()),
    }
}

fn check_supported(slot: Slot) -> Result<(), LogError> {
    let file = PATH.to_owned();
    match slot {
        Slot::Format(found) => Err(LogError::Format {
            file,
            found,
            known: FORMAT,
        }),
        Slot::Foreign => Err(LogError::Foreign {
            file,
            found: "another node or directory".to_owned(),
            expected: "this node".to_owned(),
        }),
        _ => Ok(()),
    }
}

fn encode(identity: LogIdentity, sequence: u64, vote: Vote) -> Vec<u8> {
    let mut out = Vec::from(MAGIC);
    let (granted, node) = (u8::from(vote.committed), u8::from(vote.node.is_some()));
    out.extend([FORMAT, granted, node, 0]);
    out.extend(sequence.to_le_bytes());
    out.extend(vote.term.0.to_le_bytes());
    out.extend(vote.node.map_or(0, NodeId::get).to_le_bytes());
    out.extend(identity.node.get().to_le_bytes());
    out.extend(identity.directory.0.to_le_bytes());
    let crc = crc32fast::hash(&out);
    out.extend(crc.to_le_bytes());
    out
}

fn read(file: &dyn File, identity: LogIdentity, offset: u64) -> Result<Slot, LogError> {
    let mut bytes = [0; RECORD_BYTES];
    let found = file.read_at(offset, &mut bytes)?;
    Ok(decode(identity, &bytes[..found]))
}

fn decode(identity: LogIdentity, bytes: &[u8]) -> Slot {
    if bytes.iter().all(|byte| *byte == 0) {
        return Slot::Empty;
    }
    let Ok(bytes) = <&[u8; RECORD_BYTES]>::try_from(bytes) else {
        return Slot::Damaged;
    };
    let long = |at: usize| {
        u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has 8 bytes"))
    };
    if bytes[48..] != crc32fast::hash(&bytes[..48]).to_le_bytes() || bytes[..4] != MAGIC {
        return Slot::Damaged;
    }
    if bytes[4] != FORMAT {
        return Slot::Format(bytes[4]);
    }
    if (long(32), long(40)) != (identity.node.get(), identity.directory.0) {
        return Slot::Foreign;
    }
    let (Ok(term), Some(node)) = (Term::try_from(long(16)), NodeId::new(long(24))) else {
        return Slot::Damaged;
    };
    if i64::try_from(long(8)).is_err() {
        return Slot::Damaged; // No node writes that many votes.
    }
    let vote = Vote {
        term,
        node: (bytes[6] == 1).then_some(node),
        committed: bytes[5] == 1,
    };
    Slot::Valid(long(8), vote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::DirectoryId;
    use sqlrep_disk::{Loss, SimulatedDisk};

    fn identity() -> LogIdentity {
        LogIdentity {
            node: NodeId::new(1).unwrap(),
            directory: DirectoryId(2),
        }
    }

    fn vote(term: u64) -> Vote {
        Vote {
            term: Term(term),
            node: NodeId::new(1),
            committed: term.is_multiple_of(2),
        }
    }

    fn disk(votes: &[u64]) -> (SimulatedDisk, VoteFile) {
        let disk = SimulatedDisk::new(1);
        disk.create_dir("log").unwrap();
        disk.sync_dir("").unwrap();
        let mut file = VoteFile::create(&disk, identity()).unwrap();
        disk.sync_dir("log").unwrap();
        votes
            .iter()
            .for_each(|term| file.record(vote(*term)).unwrap());
        (disk, file)
    }

    fn open(disk: &SimulatedDisk, log: u64) -> Result<Option<Vote>, LogError> {
        VoteFile::open(disk, identity(), Some(Term(log))).map(|(_, vote)| vote)
    }

    /// Rule 6: corruption of one slot is tolerated, corruption of both is reported, and a remaining
    /// vote that is older than the log is rejected.
    #[test]
    fn one_corrupt_slot_is_tolerated_and_two_are_reported() {
        for slot in [0, SLOT_BYTES] {
            let (rotten, _) = disk(&[3, 4]);
            rotten.flip(PATH, slot + 20, 1);
            assert_eq!(open(&rotten, 4).unwrap(), Some(vote(4)));
            assert_eq!(
                rotten.read_file(PATH).unwrap()[..52],
                rotten.read_file(PATH).unwrap()[4096..4148],
                "both slots must be repaired"
            );
        }
        let (both, _) = disk(&[3, 4]);
        both.flip(PATH, 20, 1);
        both.flip(PATH, SLOT_BYTES + 20, 1);
        let error = open(&both, 4).unwrap_err();
        assert!(matches!(error, LogError::Corrupt { .. }), "{error}");
        let (old, _) = disk(&[3]);
        old.flip(PATH, 20, 1);
        let error = open(&old, 4).unwrap_err();
        let lost = LogError::VoteLost {
            vote: Term(3),
            log: Term(4),
        };
        assert_eq!(error.to_string(), lost.to_string());
        let (none, _) = disk(&[]);
        let error = open(&none, 1).unwrap_err();
        assert!(matches!(error, LogError::VoteLost { .. }), "{error}");
        assert_eq!(open(&none, 0).unwrap(), None);
    }

    /// Rule 6: a power loss at any call while saving a vote, or while recovering from such a crash,
    /// leaves a valid vote.
    #[test]
    fn crash_at_any_call_leaves_a_valid_vote() {
        for nth in 1.. {
            let (disk, mut file) = disk(&[1]);
            disk.crash_at(nth);
            let done = file.record(vote(2)).is_ok();
            for seed in 0..6 {
                for again in 1..6 {
                    let after = disk.crash(Loss::Random { seed });
                    after.crash_at(again);
                    let first = open(&after, 0);
                    let found = open(&after.crash(Loss::Random { seed: seed + 9 }), 0)
                        .unwrap()
                        .unwrap();
                    assert!(
                        found == vote(2) || (found == vote(1) && !done),
                        "{nth}: {found:?}"
                    );
                    if let Ok(first) = first {
                        assert_eq!(
                            first,
                            Some(found),
                            "a vote that was recovered once must not be lost"
                        );
                    }
                }
            }
            if done {
                assert_eq!(nth, 5);
                return;
            }
        }
    }

    /// Rule 6: a torn first vote counts as no vote, even if the file was opened before.
    #[test]
    fn torn_first_vote_counts_as_no_vote() {
        for seed in 0..20 {
            let (disk, _) = disk(&[]);
            let (mut file, _) = VoteFile::open(&disk, identity(), None).unwrap();
            disk.crash_at(1 + seed % 4);
            assert!(file.record(vote(1)).is_err());
            let found = open(&disk.crash(Loss::Random { seed }), 0).unwrap();
            assert!(found.is_none_or(|found| found == vote(1)));
        }
    }

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let (disk, _) = disk(&[3, 4]);
        let expected = b"vote\x01\x01\x01\0\x02\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\
            \x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x3d\xc3\x89\xbe";
        let file = disk.read_file(PATH).unwrap();
        assert_eq!(file[..52], *expected);
        assert_eq!(file[4096..4096 + 52], *expected);
        assert_eq!(file.len(), 8192);
    }

    proptest! {
        #[test]
        fn decoding_never_panics_and_detects_a_bit_flip(bytes in proptest::collection::vec(any::<u8>(), 0..60), term in 0..1u64 << 60, at in 0..RECORD_BYTES, bit in 0u8..8) {
            decode(identity(), &bytes);
            let mut bytes = encode(identity(), 7, vote(term));
            prop_assert_eq!(decode(identity(), &bytes), Slot::Valid(7, vote(term)));
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(decode(identity(), &bytes), Slot::Damaged);
        }
    }
}
