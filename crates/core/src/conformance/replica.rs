//! Calls a state machine as a member would, but from one thread and without Raft.

use crate::{
    Applied, AppliedState, Committed, EncodeTable, EntryId, Epoch, EpochId, KeyTable, LogIndex,
    NodeId, SnapshotSink, SnapshotSource, StateMachine, Step, Term,
};
use bytes::Bytes;
use std::sync::Arc;

/// The maximum that [`SnapshotSource::next`] allows.
const CHUNK_BYTES_MAX: usize = 256 << 10;

pub(super) type StoredReplies = Option<Vec<Option<Bytes>>>;

/// A committed entry.
pub(super) struct LogEntry {
    pub(super) end: AppliedState,
    pub(super) body: Option<Bytes>,
    pub(super) skip: Vec<bool>,
}

impl LogEntry {
    /// Creates the entry after `log`, with metadata and keys that no other entry has.
    pub(super) fn after(log: &[Self], term: u64, body: Option<Bytes>) -> Self {
        let index = log.len() as u64 + 1;
        let keys = Bytes::from(format!("the keys after entry {index}"));
        let encode: EncodeTable = Arc::new(move || Box::new(std::iter::once(keys.clone())));
        let end = AppliedState {
            id: Some(EntryId {
                term: Term(term),
                index: LogIndex(index),
            }),
            side: format!("the metadata after entry {index}").into(),
            keys: KeyTable::new(Some(encode)),
        };
        let skip = Vec::new();
        Self { end, body, skip }
    }

    pub(super) fn id(&self) -> EntryId {
        self.end.id.expect("every entry is created with an ID")
    }

    /// Applies the entry, and returns the replies that the machine would store for retries.
    pub(super) fn apply<M: StateMachine>(&self, machine: &M) -> StoredReplies {
        self.apply_with(machine, || {})
    }

    /// Like [`apply`](Self::apply), but calls `pause` before `finish`.
    pub(super) fn apply_with<M: StateMachine>(
        &self,
        machine: &M,
        pause: impl FnOnce(),
    ) -> StoredReplies {
        let before = machine.applied();
        let applied = self.body.as_ref().map(|body| {
            let (id, skip) = (self.id(), &self.skip[..]);
            let prepared = machine.prepare(Committed { id, body, skip });
            prepared.expect("prepare failed")
        });
        assert_eq!(
            machine.applied(),
            before,
            "only finish may change applied()"
        );
        pause();
        machine.finish(self.end.clone()).expect("finish failed");
        assert_eq!(
            machine.applied(),
            self.end,
            "applied() must return the argument of finish"
        );
        match applied? {
            Applied::Replies(replies) => {
                Some(replies.iter().map(|it| store_reply(machine, it)).collect())
            }
            Applied::Accepted | Applied::Part => None,
            Applied::Refused => panic!("prepare refused the next command of the current leader"),
        }
    }
}

/// Checks that `reply` can be forwarded, and returns what is stored of it.
fn store_reply<M: StateMachine>(machine: &M, reply: &M::Reply) -> Option<Bytes> {
    let encoded = machine.encode_reply(reply);
    let decoded = machine.decode_reply(&encoded).expect("decode_reply failed");
    assert_eq!(
        machine.encode_reply(&decoded),
        encoded,
        "decode_reply must invert encode_reply"
    );
    let stored = machine.key_reply(reply)?;
    let decoded = machine.decode_reply(&stored);
    decoded.expect("decode_reply must accept the result of key_reply");
    Some(stored)
}

pub(super) fn lead<M: StateMachine>(machine: &M, term: u64) -> M::Epoch {
    let epoch = EpochId {
        term: Term(term),
        node: NodeId::new(term).expect("the term is small"),
        epoch: 0,
    };
    machine.lead(epoch).0
}

/// The result of giving requests to an epoch.
pub(super) struct Proposal {
    /// The parts of the command.
    pub(super) bodies: Vec<Bytes>,
    /// Whether the requests run in `prepare`, which must then skip retries.
    pub(super) is_encoded: bool,
}

/// Forwards `requests` to the leader, and seals them.
pub(super) fn propose<M: StateMachine>(
    machine: &M,
    epoch: &mut M::Epoch,
    requests: Vec<M::Request>,
) -> Proposal {
    let forward = |request: M::Request| {
        let encoded = machine.encode_request(&request);
        let decoded = machine
            .decode_request(&encoded)
            .expect("decode_request failed");
        let again = machine.encode_request(&decoded);
        assert_eq!(again, encoded, "decode_request must invert encode_request");
        decoded
    };
    let keyed = vec![true; requests.len()];
    let steps = epoch.run_all(requests.into_iter().map(forward).collect(), &keyed);
    assert_eq!(
        steps.len(),
        keyed.len(),
        "run_all must return a step for each request"
    );
    for step in &steps {
        match step {
            Step::Encoded | Step::Executed { .. } => {}
            Step::Answered(_) => panic!("a request with a key must be part of a command"),
            Step::Refused(error) => panic!("the epoch rejected a request: {error}"),
        }
    }
    let mut part = epoch
        .seal()
        .expect("seal must return the requests that have run");
    let mut bodies = vec![part.body];
    while part.parts_left > 0 {
        part = epoch
            .next_part()
            .expect("next_part must return the parts that are left");
        bodies.push(part.body);
    }
    assert!(
        epoch.seal().is_none(),
        "seal must return each request only once"
    );
    let is_encoded = steps.iter().all(|step| matches!(step, Step::Encoded));
    Proposal { bodies, is_encoded }
}

/// Sends a snapshot to `to`, and resumes the transfer after its first chunk.
pub(super) fn transfer<M: StateMachine>(mut source: M::Source, to: &M) -> M::Sink {
    let end = AppliedState {
        keys: KeyTable::default(),
        ..source.end()
    };
    let mut sink = to.receive(end).expect("receive failed");
    let mut failure = "complete failed";
    if send_chunks(&mut source, &mut sink, 1) == 1 {
        failure = "complete failed after seek(1), which must continue with the second chunk";
        // A failed link loses the chunks in flight.
        if !source.awaits_offer() {
            source.next().expect("next failed");
        }
        sink.verify().expect("verify failed");
        source.seek(1).expect("seek failed");
        send_chunks(&mut source, &mut sink, u64::MAX);
    }
    sink.complete().expect(failure);
    sink
}

/// Sends up to `chunks_max` chunks as on one link, and returns their number.
fn send_chunks(
    source: &mut impl SnapshotSource,
    sink: &mut impl SnapshotSink,
    chunks_max: u64,
) -> u64 {
    let mut offer = Some(sink.offer().unwrap_or_else(|| sink.greeting()));
    for sent in 0..chunks_max {
        if let Some(offer) = offer {
            source.offered(&offer).expect("offered failed");
        }
        assert!(
            !source.awaits_offer(),
            "the source awaits an offer that the sink doesn't make"
        );
        let Some(chunk) = source.next().expect("next failed") else {
            return sent;
        };
        assert!(
            chunk.len() <= CHUNK_BYTES_MAX,
            "a chunk must not exceed 256 KiB"
        );
        sink.write(&chunk).expect("write failed");
        offer = sink.offer();
    }
    chunks_max
}
