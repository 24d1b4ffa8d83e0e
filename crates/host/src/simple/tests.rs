//! Tests of the adapter on a simulated disk.

use super::batch::{self, Batch};
use super::checkpoint::STEP_BYTES;
use super::image::{FILE, Image};
use super::transfer::Sink;
use super::{Replicated, SimpleMachine};
use sqlrep_core::{
    AppliedState, CheckpointStep, Committed, EntryId, Epoch, KeyTable, LogIndex, MachineError,
    Retry, SnapshotKind, SnapshotSink, SnapshotSource, StateMachine, Term,
};
use sqlrep_disk::{Disk, Fault, Loss, SimulatedDisk};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The concatenation of all commands.
#[derive(Default)]
struct Tape(Vec<u8>);

impl SimpleMachine for Tape {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        self.0.extend_from_slice(command);
        Vec::new()
    }

    fn snapshot(&self) -> io::Result<Vec<u8>> {
        Ok(self.0.clone())
    }

    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.0 = snapshot.to_vec();
        match snapshot {
            b"unreadable" => Err(io::Error::other("on purpose")),
            _ => Ok(()),
        }
    }

    fn checksum(&self) -> Option<u64> {
        Some(self.0.len() as u64)
    }
}

type Machine = Replicated<Tape>;

fn open(disk: SimulatedDisk) -> (Machine, Arc<SimulatedDisk>) {
    let disk = Arc::new(disk);
    crate::duties::create_subdirectories(&*disk).unwrap();
    (
        Replicated::open(disk.clone(), Tape::default()).unwrap(),
        disk,
    )
}

/// Returns a machine that has applied each command as an entry.
fn with(commands: &[&[u8]]) -> (Machine, Arc<SimulatedDisk>) {
    let (machine, disk) = open(SimulatedDisk::new(1));
    for (index, command) in (1..).zip(commands) {
        apply(&machine, index, command);
    }
    (machine, disk)
}

fn id(index: u64) -> EntryId {
    EntryId {
        term: Term(2),
        index: LogIndex(index),
    }
}

fn end(index: u64) -> AppliedState {
    AppliedState {
        id: Some(id(index)),
        side: "side".into(),
        keys: KeyTable::new(Some(Arc::new(|| Box::new(["keys".into()].into_iter())))),
    }
}

fn body(commands: &[&[u8]]) -> bytes::Bytes {
    let mut batch = Batch::default();
    for command in commands {
        batch.run(command.to_vec().into());
    }
    batch.seal().unwrap().body
}

fn apply(machine: &Machine, index: u64, command: &[u8]) {
    let (id, body, skip) = (id(index), &body(&[command]), &[]);
    machine.prepare(Committed { id, body, skip }).unwrap();
    machine.finish(end(index)).unwrap();
}

/// Returns `None` if a read would wait or fail.
fn tape(machine: &Machine) -> Option<Vec<u8>> {
    let read = pin!(machine.read(|tape| tape.0.clone()));
    match read.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(tape) => tape.ok(),
        Poll::Pending => None,
    }
}

/// Transfers a snapshot, and resumes after each chunk.
fn send(from: &Machine, to: &Machine) -> Result<Sink, MachineError> {
    let source = || from.snapshot(SnapshotKind::Newest).unwrap().unwrap();
    let keys = KeyTable::default();
    let mut sink = to.receive(AppliedState {
        keys,
        ..source().end()
    })?;
    for chunks in 0.. {
        let mut source = source();
        source.seek(chunks)?;
        let Some(chunk) = source.next()? else { break };
        sink.write(&chunk)?;
    }
    Ok(sink)
}

fn install(from: &Machine, to: &Machine) -> Result<(), MachineError> {
    let mut sink = send(from, to)?;
    sink.complete()?;
    assert_eq!(sink.end(), from.applied());
    to.install(sink)
}

fn run_conformance_suite(read: fn(&Machine) -> Option<Vec<u8>>) {
    let disks = [1, 2, 3].map(|seed| Arc::new(SimulatedDisk::new(seed)));
    let open = |node: usize| {
        crate::duties::create_subdirectories(&*disks[node]).unwrap();
        Arc::new(Replicated::open(disks[node].clone(), Tape::default()).unwrap())
    };
    // A snapshot has several chunks.
    let request = |number: u64| number.to_le_bytes().repeat(10_000).into();
    let read = |machine: &Machine| read(machine).map(|tape| xxhash_rust::xxh3::xxh3_64(&tape));
    sqlrep_core::conformance::state_machine(open, request, read);
}

#[test]
fn the_adapter_passes_the_conformance_suite() {
    run_conformance_suite(|machine| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        runtime.block_on(machine.read(|tape| tape.0.clone())).ok()
    });
}

/// `tape` doesn't wait for the lock, so its result changes between `prepare` and `finish`.
#[test]
#[should_panic(expected = "no visible effect before its finish")]
fn the_conformance_suite_finds_a_read_that_changes_before_finish() {
    run_conformance_suite(tape);
}

#[test]
fn a_repair_gets_the_newest_state_and_its_checksum() {
    let (leader, _) = with(&[b"a"]);
    leader.snapshot(SnapshotKind::Newest).unwrap();
    apply(&leader, 2, b"b");
    let (diverged, _) = with(&[b"xx", b"yy"]);
    assert_eq!(leader.settling_request(), None);
    install(&leader, &diverged).unwrap();
    let checksums = [1, 2].map(|index| diverged.checksum_at(LogIndex(index)));
    assert_eq!(checksums, [None, Some(2)]);
}

#[test]
fn an_entry_skips_retries_and_is_invisible_until_it_finishes() {
    let (machine, _) = with(&[]);
    let (id, body) = (id(1), &body(&[b"a", b"a", b"", b"b"]));
    let skip = &[false, true, false, false];
    machine.prepare(Committed { id, body, skip }).unwrap();
    assert_eq!(tape(&machine), None);
    machine.finish(end(1)).unwrap();
    assert_eq!(tape(&machine).unwrap(), b"ab");
}

#[test]
fn checkpoints_follow_a_log_that_is_always_behind() {
    let (machine, disk) = with(&[b"a", b"b"]);
    assert_eq!(machine.checkpoint(id(1), true).unwrap().id, None);
    apply(&machine, 3, b"c");
    assert_eq!(machine.checkpoint(id(2), false).unwrap(), end(2));
    assert_eq!(tape(&open(disk.crash(Loss::Everything)).0).unwrap(), b"ab");
}

#[test]
fn a_forced_checkpoint_goes_beyond_an_earlier_capture() {
    let (machine, _) = with(&[b"a", b"b"]);
    machine.checkpoint(id(1), true).unwrap();
    apply(&machine, 3, b"c");
    assert_eq!(machine.checkpoint(id(3), true).unwrap(), end(3));
}

#[test]
fn checkpoints_of_a_growing_state_write_a_linear_amount() {
    let (machine, disk) = with(&[]);
    for index in 1..=40 {
        apply(&machine, index, &vec![7; 1 << 20]);
        machine.checkpoint(id(index), false).unwrap();
    }
    assert!(machine.durable().id >= Some(id(20)));
    assert!(disk.written_bytes() <= 80 << 20);
}

#[test]
fn a_fault_at_any_call_leaves_the_old_or_the_new_state() {
    let large = vec![7; STEP_BYTES];
    let (leader, _) = with(&[b"a", &large]);
    let faults: [fn(&SimulatedDisk, u64); 3] = [
        |disk, call| disk.crash_at(call),
        |disk, call| disk.inject(Fault::io(call)),
        |disk, call| disk.inject(Fault::full(call)),
    ];
    for (inject, is_install) in faults.iter().flat_map(|it| [(it, false), (it, true)]) {
        for call in 1.. {
            let (machine, disk) = with(&[b"a"]);
            machine.checkpoint(id(1), true).unwrap();
            inject(&disk, call);
            let result = if is_install {
                install(&leader, &machine)
            } else {
                apply(&machine, 2, &large);
                machine.checkpoint(id(2), true).map(drop)
            };
            assert_eq!(result.is_ok(), machine.durable() == end(2));
            for loss in [Loss::Nothing, Loss::Everything, Loss::Random { seed: call }] {
                let (after, disk) = open(disk.crash(loss));
                let found = (after.applied(), tape(&after));
                let is_old = result.is_err() && found == (end(1), Some(b"a".to_vec()));
                assert!(
                    is_old || found == (end(2), tape(&leader)),
                    "call {call}, {loss:?}"
                );
                assert_eq!(disk.list("db").unwrap(), ["checkpoint"]);
            }
            if disk.injected() == 0 {
                assert!(result.is_ok() && call > 7);
                break;
            }
        }
    }
}

#[test]
fn a_checkpoint_on_a_full_disk_frees_its_space_and_can_be_retried() {
    let (machine, disk) = with(&[&vec![7; 2 * STEP_BYTES]]);
    disk.set_free_bytes(Some(STEP_BYTES as u64 + 1));
    assert_eq!(
        machine.checkpoint(id(1), true).unwrap_err().retry,
        Retry::Safe
    );
    assert!(disk.list("db").unwrap().is_empty());
    disk.set_free_bytes(None);
    assert_eq!(machine.checkpoint(id(1), true).unwrap(), end(1));
}

#[test]
fn an_install_cancels_the_checkpoint_of_the_older_state() {
    let (machine, disk) = with(&[&vec![7; STEP_BYTES]]);
    let step = machine.checkpoint_step(id(1), true).unwrap();
    assert!(matches!(step, CheckpointStep::More { .. }));
    install(&with(&[b"a", b"b"]).0, &machine).unwrap();
    assert_eq!(machine.checkpoint(id(1), true).unwrap(), end(2));
    assert_eq!(tape(&open(disk.crash(Loss::Everything)).0).unwrap(), b"ab");
}

#[test]
fn a_snapshot_is_reused_until_the_log_may_be_purged_beyond_it() {
    let (machine, _) = with(&[b"a"]);
    let sent = || {
        machine
            .snapshot(SnapshotKind::Newest)
            .unwrap()
            .unwrap()
            .end()
    };
    assert_eq!(sent(), end(1));
    apply(&machine, 2, b"b");
    assert_eq!(sent(), end(1));
    machine.checkpoint(id(2), true).unwrap();
    assert_eq!(sent(), end(2));
}

#[test]
fn a_failed_restore_is_neither_read_nor_stored() {
    let (machine, disk) = with(&[b"un"]);
    assert!(
        install(&with(&[b"un", b"readable"]).0, &machine)
            .unwrap_err()
            .is_final
    );
    assert_eq!(tape(&machine), None);
    machine.checkpoint(id(1), true).unwrap_err();
    assert!(disk.list("db").unwrap().is_empty());
}

#[test]
fn damage_is_detected_in_a_snapshot_and_in_the_checkpoint() {
    let (machine, disk) = with(&[b"a"]);
    let mut sink = send(&machine, &with(&[]).0).unwrap();
    sink.write(b"x").unwrap();
    assert_eq!(sink.complete().unwrap_err().retry, Retry::Safe);
    machine.checkpoint(id(1), true).unwrap();
    for offset in 0..disk.read_file(FILE).unwrap().len() as u64 {
        disk.flip(FILE, offset, 1);
        let error = Replicated::open(disk.clone(), Tape::default())
            .err()
            .unwrap();
        assert!(error.to_string().starts_with("db/checkpoint is damaged"));
        disk.flip(FILE, offset, 1);
    }
}

#[test]
fn the_encodings_are_stable() {
    let entry = body(&[b"ab", b""]);
    assert_eq!(entry, "\x01\x02\0\0\0\0\0\0\0ab\0\0\0\0\0\0\0\0");
    for invalid in [
        entry.slice(..0),
        entry.slice(..10),
        entry.slice(..12),
        "\x02".into(),
    ] {
        batch::decode(invalid).unwrap_err();
    }
    let content = b"\x01\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
        \x04\0\0\0\0\0\0\0side\x04\0\0\0\0\0\0\0keysstate";
    let sum = xxhash_rust::xxh3::xxh3_64(content).to_le_bytes();
    let image = Image::encode(end(3), b"state").unwrap();
    assert_eq!(image.bytes, [&content[..], &sum].concat());
}
