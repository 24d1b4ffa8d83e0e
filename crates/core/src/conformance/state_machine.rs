//! The suite for a [`StateMachine`].

use super::replica::{LogEntry, StoredReplies, lead, propose, transfer};
use crate::{AppliedState, SnapshotKind, SnapshotSink, SnapshotSource, StateMachine};
use bytes::Bytes;
use std::fmt::Debug;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The time after which a read is assumed to wait for `finish`.
const READ_PATIENCE: Duration = Duration::from_millis(100);

/// Tests the contract of [`StateMachine`]: replication, retries, changes of the leader,
/// checkpoints, restarts and snapshots. It blocks, so call it from synchronous code.
///
/// - `open` must return the machine of the node with this number, which starts empty. A repeated
///   number is a restart, before which the suite has dropped that node's machine.
/// - `request` must return a request that changes the state, given a new number each time.
/// - `read` must return the applied state, or a digest of it. It may wait for `finish`.
///
/// # Panics
///
/// Panics with the rule that the machine has broken.
pub fn state_machine<M: StateMachine, S: PartialEq + Debug + Send>(
    mut open: impl FnMut(usize) -> Arc<M>,
    mut request: impl FnMut(u64) -> M::Request,
    read: impl Fn(&M) -> S + Sync,
) {
    let mut cluster = Cluster::start([open(0), open(1)], &mut request, &read);
    cluster.check_decoders();
    cluster.write(1);
    cluster.write(3);
    cluster.check_retries();
    cluster.change_leader();
    cluster.write(1);
    cluster.check_checkpoints(&mut open);
    cluster.check_snapshots(&mut open);
}

/// A leader and a follower that apply the same log.
struct Cluster<'a, M: StateMachine, S> {
    /// The leader's epoch, which is declared first so that it is dropped before its machine.
    epoch: Option<M::Epoch>,
    machines: Vec<Arc<M>>,
    leader: usize,
    term: u64,
    log: Vec<LogEntry>,
    /// The state before the first entry, and after each entry.
    states: Vec<S>,
    requests: u64,
    request: &'a mut dyn FnMut(u64) -> M::Request,
    read: &'a (dyn Fn(&M) -> S + Sync),
}

impl<'a, M: StateMachine, S: PartialEq + Debug + Send> Cluster<'a, M, S> {
    fn start(
        machines: [Arc<M>; 2],
        request: &'a mut dyn FnMut(u64) -> M::Request,
        read: &'a (dyn Fn(&M) -> S + Sync),
    ) -> Self {
        for machine in &machines {
            assert_eq!(
                machine.applied().id,
                None,
                "a new machine has applied no entry"
            );
            let snapshot = machine
                .snapshot(SnapshotKind::Newest)
                .expect("snapshot failed");
            assert!(snapshot.is_none(), "a new machine has no snapshot");
        }
        let mut cluster = Self {
            epoch: None,
            states: vec![read(&machines[0])],
            machines: machines.into(),
            leader: 0,
            term: 0,
            log: Vec::new(),
            requests: 0,
            request,
            read,
        };
        cluster.begin_term();
        cluster
    }

    fn begin_term(&mut self) {
        self.term += 1;
        self.commit(None, Vec::new());
        self.assert_unchanged("an entry without a command must not change the state");
        self.epoch = Some(lead(&*self.machines[self.leader], self.term));
    }

    /// Applies the next entry on both nodes. Returns its number of replies, if it has replies.
    fn commit(&mut self, body: Option<Bytes>, skip: Vec<bool>) -> Option<usize> {
        let mut entry = LogEntry::after(&self.log, self.term, body);
        entry.skip = skip;
        let [first, second] = [0, 1].map(|node| &*self.machines[node]);
        let replies = entry.apply(first);
        assert_eq!(
            replies,
            self.apply_during_read(&entry, second),
            "all nodes must store the same replies"
        );
        let state = (self.read)(first);
        assert_eq!(
            state,
            (self.read)(second),
            "all nodes must reach the same state"
        );
        let [one, other] = [first, second].map(|it| it.checksum_at(entry.id().index));
        assert_eq!(one, other, "all nodes must have the same checksum");
        self.log.push(entry);
        self.states.push(state);
        replies.map(|replies| replies.len())
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the suite never runs in a simulation"
    )]
    fn apply_during_read(&self, entry: &LogEntry, machine: &M) -> StoredReplies {
        let (sender, receiver) = mpsc::sync_channel(1);
        let (read, mut early) = (self.read, None);
        let replies = std::thread::scope(|scope| {
            entry.apply_with(machine, || {
                scope.spawn(move || sender.send(read(machine)).expect("the receiver is alive"));
                early = receiver.recv_timeout(READ_PATIENCE).ok();
            })
        });
        if let Some(state) = early {
            assert_eq!(
                Some(&state),
                self.states.last(),
                "an entry must have no visible effect before its finish"
            );
        }
        replies
    }

    fn assert_unchanged(&self, rule: &str) {
        let last = self.log.len();
        assert_eq!(self.states[last], self.states[last - 1], "{rule}");
    }

    fn next_requests(&mut self, count: usize) -> Vec<M::Request> {
        let mut requests = Vec::new();
        for _ in 0..count {
            self.requests += 1;
            requests.push((self.request)(self.requests));
        }
        requests
    }

    /// Commits `requests` as one command. Returns whether they ran in `prepare`.
    fn replicate(&mut self, requests: Vec<M::Request>, skip: &[bool]) -> bool {
        let count = requests.len();
        let epoch = self.epoch.as_mut().expect("a term has begun");
        let proposal = propose(&*self.machines[self.leader], epoch, requests);
        // A machine that executes ahead never gets a retry to skip.
        let skip = if proposal.is_encoded { skip } else { &[] };
        let mut replies = None;
        for body in proposal.bodies {
            replies = self.commit(Some(body), skip.to_vec());
        }
        if proposal.is_encoded {
            assert_eq!(
                replies,
                Some(count),
                "prepare must return a reply for each request"
            );
        }
        proposal.is_encoded
    }

    fn write(&mut self, count: usize) {
        let before = self.log.len();
        let requests = self.next_requests(count);
        self.replicate(requests, &[]);
        let after = self.log.len();
        assert_ne!(
            self.states[before], self.states[after],
            "a request must change the state"
        );
    }

    /// Decodes truncated input, which may succeed or fail, but must not panic.
    fn check_decoders(&mut self) {
        let request = self.next_requests(1).remove(0);
        let machine = &self.machines[0];
        let encoded = machine.encode_request(&request);
        let prefixes = (0..encoded.len().min(64)).map(|length| &encoded[..length]);
        for bytes in prefixes.chain([&[0xff; 64][..]]) {
            drop(machine.decode_request(bytes));
            drop(machine.decode_reply(bytes));
        }
    }

    fn check_retries(&mut self) {
        let requests = self.next_requests(2);
        if self.replicate(requests, &[true, true]) {
            self.assert_unchanged("prepare must not execute the requests in `skip`");
        }
    }

    /// Deposes the leader while it has a command that isn't committed.
    fn change_leader(&mut self) {
        let requests = self.next_requests(1);
        let mut epoch = self.epoch.take().expect("a term has begun");
        propose(&*self.machines[self.leader], &mut epoch, requests);
        drop(epoch);
        let state = (self.read)(&self.machines[self.leader]);
        assert_eq!(
            Some(&state),
            self.states.last(),
            "a dropped epoch must leave no change"
        );
        self.leader = 1 - self.leader;
        self.begin_term();
    }

    /// Lets checkpoints and snapshots include all writes so far. Returns the last of those entries.
    fn settle(&mut self) -> usize {
        let written = self.log.len();
        if let Some(request) = self.machines[self.leader].settling_request() {
            self.replicate(vec![request], &[]);
        }
        written
    }

    /// Checks that `machine` has the state `end`, and returns the number of entries in it.
    fn assert_has(&self, machine: &M, end: &AppliedState, when: &str) -> usize {
        let position = self.log.iter().position(|entry| entry.end.id == end.id);
        if let Some(position) = position {
            assert_eq!(
                *end, self.log[position].end,
                "the metadata of an entry changed {when}"
            );
        }
        let entries = position.map_or(0, |position| position + 1);
        assert_eq!(machine.applied(), *end, "applied() is wrong {when}");
        assert_eq!(machine.durable(), *end, "durable() is wrong {when}");
        assert_eq!(
            (self.read)(machine),
            self.states[entries],
            "the state is wrong {when}"
        );
        entries
    }

    fn replay(&self, machine: &M, entries: usize) {
        for entry in &self.log[entries..] {
            entry.apply(machine);
        }
        let state = (self.read)(machine);
        assert_eq!(
            Some(&state),
            self.states.last(),
            "a replay must reach the same state"
        );
    }

    /// Restarts the follower, which has the `durable` state, and replays the log. Returns the
    /// number of entries in that state.
    fn restart(&mut self, durable: &AppliedState, open: &mut dyn FnMut(usize) -> Arc<M>) -> usize {
        let follower = 1 - self.leader;
        drop(self.machines.remove(follower));
        let machine = open(follower);
        let entries = self.assert_has(&machine, durable, "after a restart");
        self.replay(&machine, entries);
        self.machines.insert(follower, machine);
        entries
    }

    fn checkpoint_follower(&self, log_entries: usize) -> AppliedState {
        let log_durable = self.log[log_entries - 1].id();
        let machine = &self.machines[1 - self.leader];
        let durable = machine
            .checkpoint(log_durable, true)
            .expect("checkpoint_step failed");
        assert!(
            durable.id <= Some(log_durable),
            "a checkpoint must not go beyond log_durable"
        );
        durable
    }

    fn check_checkpoints(&mut self, open: &mut dyn FnMut(usize) -> Arc<M>) {
        let behind = self.checkpoint_follower(2);
        self.restart(&behind, open);

        let written = self.settle();
        let durable = self.checkpoint_follower(self.log.len());
        self.write(2);
        let entries = self.restart(&durable, open);
        assert!(
            entries >= written,
            "a checkpoint with `now` must include the last write"
        );
    }

    fn check_snapshots(&mut self, open: &mut dyn FnMut(usize) -> Arc<M>) {
        self.settle();
        let leader = self.machines[self.leader].clone();
        let snapshot = || {
            let source = leader
                .snapshot(SnapshotKind::Newest)
                .expect("snapshot failed");
            source.expect("a machine that has applied entries must have a snapshot")
        };
        let newcomer = open(2);
        drop(transfer(snapshot(), &*newcomer));
        self.assert_has(
            &newcomer,
            &AppliedState::default(),
            "after a dropped snapshot",
        );

        let source = snapshot();
        let end = source.end();
        // Later entries must not change an open snapshot.
        self.write(1);
        let sink = transfer(source, &*newcomer);
        assert_eq!(
            sink.end(),
            end,
            "a complete snapshot must have its metadata and keys"
        );
        newcomer.install(sink).expect("install failed");
        let entries = self.assert_has(&newcomer, &end, "after an install");
        self.replay(&newcomer, entries);
        drop(newcomer);
        self.assert_has(&open(2), &end, "after an install and a restart");
    }
}
