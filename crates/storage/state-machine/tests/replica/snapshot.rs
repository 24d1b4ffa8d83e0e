//! Tests of snapshot transfers between two nodes.

use super::fixture::*;
use sqlrep_core::{
    AppliedState, CheckpointStep, KeyTable, SnapshotKind, SnapshotSink, SnapshotSource,
};
use sqlrep_disk::{Fault, Loss, Operation, SimulatedDisk};
use sqlrep_env::Retry;
use sqlrep_store::PinKind;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn snapshot_transfers_pages_checksum_and_metadata() {
    let from = Node::filled(1);
    let to = Node::new(2);
    transfer(&from, &to).unwrap();
    assert_eq!(to.rows(), "100/100");
    assert_eq!(to.anchor_pages(), from.anchor_pages());
    assert_eq!(
        to.store().committed().checksum,
        from.store().committed().checksum
    );
    assert_eq!(to.replica.applied(), from.replica.applied());
    assert_eq!(
        to.replica.durable(),
        from.replica.applied(),
        "an install is durable"
    );
    assert_eq!(to.replica.mode_metadata(), "mode 1");
    from.checkpoint();
    assert_eq!(to.base_file(), from.base_file());
    assert_eq!(to.crashed(Loss::Everything).rows(), "100/100");
}

/// Rule 4: a snapshot contains the anchor at which it was opened, regardless of concurrent writes,
/// checkpoints and VACUUMs.
#[test]
fn snapshot_is_isolated_from_concurrent_writes() {
    let mut from = Node::filled(3);
    from.checkpoint();
    let (pages, end) = (from.anchor_pages(), from.replica.applied());
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let to = Node::new(4);
    let mut sink = to.replica.receive(source.end());
    let mut index = 1;
    while let Some(chunk) = source.next().unwrap() {
        sink.write(&chunk).unwrap();
        index += 1;
        from.entry(index, "UPDATE t SET b = b || 'x'; VACUUM", true);
        from.checkpoint();
    }
    assert!(index > 2, "expected more than one chunk");
    sink.complete().unwrap();
    to.replica.install(sink).unwrap();
    assert_eq!((to.anchor_pages(), to.replica.applied()), (pages, end));
}

#[test]
fn replicas_stay_equal_after_an_install() {
    let mut from = Node::filled(5);
    let mut to = Node::new(6);
    to.entry(
        1,
        "CREATE TABLE other(x); INSERT INTO other VALUES (1)",
        true,
    );
    to.close_writer();
    transfer(&from, &to).unwrap();
    for node in [&mut from, &mut to] {
        node.entry(2, "DELETE FROM t WHERE a % 3 = 0", true);
        node.checkpoint();
    }
    assert_eq!(
        to.store().committed().checksum,
        from.store().committed().checksum
    );
    assert_eq!(to.base_file(), from.base_file());
}

/// Returns a node with a small database and its snapshot chunks: the header, then the pages.
fn sent() -> (Node, Vec<Vec<u8>>) {
    let from = Node::filled(7);
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let chunks = chunks(&mut source);
    (from, chunks)
}

/// Returns the error caused by tampering with the chunks, and asserts that the receiver's state is
/// unchanged.
fn rejection(tamper: impl FnOnce(&mut Vec<Vec<u8>>)) -> String {
    let (from, mut chunks) = sent();
    tamper(&mut chunks);
    let mut to = Node::new(8);
    to.entry(
        1,
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b); INSERT INTO t VALUES (7, 7)",
        true,
    );
    to.close_writer();
    let before = to.disk.list_all();
    let mut sink = to.replica.receive(from.replica.applied());
    let error = fill(&mut sink, &chunks).unwrap_err();
    let not_whole = to.replica.install(sink).unwrap_err();
    assert_eq!(not_whole.retry(), Retry::Safe);
    assert_eq!(to.rows(), "1/7");
    assert_eq!(to.disk.list_all(), before, "received data must be deleted");
    error
}

/// Rule 3: an install is atomic. Every byte of every chunk is validated, as is the order of the
/// chunks.
#[test]
fn corrupt_truncated_missing_and_duplicate_chunks_are_rejected() {
    assert!(rejection(|chunks| chunks[0][5] ^= 1).contains("hash"));
    assert!(rejection(|chunks| chunks[1][300] ^= 0x80).contains("hash"));
    assert!(rejection(|chunks| chunks[1].truncate(1000)).contains("hash"));
    assert!(rejection(|chunks| chunks[1].clear()).contains("too short to contain a hash"));
    assert!(rejection(|chunks| drop(chunks.remove(0))).contains("before the header"));
    assert!(rejection(|chunks| drop(chunks.pop())).contains("received only"));
    assert!(rejection(|chunks| chunks.insert(1, chunks[0].clone())).contains("second header"));
    assert!(rejection(|chunks| chunks.push(chunks[1].clone())).contains("but expected page"));
    assert!(rejection(|chunks| chunks.truncate(1)).contains("0 of"));
    assert!(rejection(Vec::clear).contains("before the header"));
}

/// Rules 5 and 29: the idempotency keys of the snapshot's applied state are sent before its pages,
/// and become durable with them.
#[test]
fn keys_are_installed_atomically_with_the_pages() {
    let mut from = Node::filled(11);
    from.entry(5, "UPDATE t SET b = 'five' WHERE a = 1", true);
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    from.entry(6, "UPDATE t SET b = 'six' WHERE a = 1", true);
    let (end, sent) = (source.end(), chunks(&mut source));
    assert_eq!(end.keys, keys(5));
    let received = |chunks: &[Vec<u8>]| {
        let to = Node::new(12);
        let mut sink = to.replica.receive(AppliedState {
            keys: KeyTable::default(),
            ..end.clone()
        });
        fill(&mut sink, chunks)?;
        assert_eq!(sink.end(), end);
        to.replica
            .install(sink)
            .map_err(|error| error.to_string())?;
        Ok::<_, String>(to)
    };
    let to = received(&sent).unwrap();
    assert_eq!(to.replica.applied(), end);
    assert_eq!(to.crashed(Loss::Everything).replica.applied(), end);
    let without = |position: usize| {
        let mut fewer = sent.clone();
        fewer.remove(position);
        received(&fewer).map(|_| ()).unwrap_err()
    };
    assert!(without(1).contains("before the header and key table or after the end"));
    assert!(
        received(&sent[..2])
            .map(|_| ())
            .unwrap_err()
            .contains("before the first page")
    );
    let twice = [&sent[..5], &sent[1..]].concat();
    assert!(
        received(&twice)
            .map(|_| ())
            .unwrap_err()
            .contains("unexpected key table chunk")
    );
}

/// Returns a node whose snapshot has several chunks and a key table.
fn long() -> Node {
    let mut from = Node::filled(11);
    from.entry(5, "UPDATE t SET b = 'five' || zeroblob(9000)", true);
    from
}

/// Rule 11: after seeking to any chunk, a source returns the same chunks as before, regardless of
/// later writes and checkpoints.
#[test]
fn source_resumes_after_any_chunk() {
    let mut from = long();
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let whole = chunks(&mut source);
    assert!(whole.len() > 5, "{} chunks", whole.len());
    for position in 0..=whole.len() {
        let index = 6 + position as u64;
        from.entry(index, "UPDATE t SET b = b || 'x'; VACUUM", true);
        from.checkpoint();
        source.seek(position as u64).unwrap();
        assert!(
            chunks(&mut source) == whole[position..],
            "after chunk {position}"
        );
    }
}

/// Rules 3 and 11: a sink that is interrupted after any chunk verifies its data and resumes.
/// Nothing is visible until the whole snapshot is installed.
#[test]
fn sink_resumes_after_any_chunk() {
    let from = long();
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let whole = chunks(&mut source);
    for position in 0..=whole.len() {
        let to = Node::new(12);
        let mut sink = to.replica.receive(AppliedState {
            keys: KeyTable::default(),
            ..source.end()
        });
        for chunk in &whole[..position] {
            sink.write(chunk).unwrap();
        }
        sink.verify().unwrap();
        assert_eq!(to.replica.applied(), AppliedState::default());
        fill(&mut sink, &whole[position..]).unwrap();
        to.replica.install(sink).unwrap();
        let after = to.crashed(Loss::Everything);
        assert_eq!(after.anchor_pages(), from.anchor_pages());
        assert_eq!(after.replica.applied(), source.end());
    }
}

/// Rules 7 and 11: corruption in a partial transfer is detected before the transfer resumes.
#[test]
fn corrupt_sink_does_not_resume() {
    let from = long();
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let whole = chunks(&mut source);
    let to = Node::new(12);
    let before = to.disk.list_all();
    let mut sink = to.replica.receive(source.end());
    for chunk in &whole[..whole.len() - 1] {
        sink.write(chunk).unwrap();
    }
    sink.verify().unwrap();
    let files = to.disk.list_all().into_iter();
    let staged = files.filter(|file| file.ends_with("/main.db") && !before.contains(file));
    let [staged] = &staged.collect::<Vec<_>>()[..] else {
        panic!("expected exactly one staged database");
    };
    to.disk.flip(staged, 7 * u64::from(PAGE_BYTES) + 99, 1);
    let error = sink.verify().unwrap_err().to_string();
    assert!(error.contains("page 8 on disk differs"), "{error}");
    drop(sink);
    assert_eq!(to.disk.list_all(), before, "received data must be deleted");
}

/// Rule 5: a restart restores the idempotency keys of the durable applied state, not of a later
/// entry.
#[test]
fn restart_restores_the_keys_of_the_durable_position() {
    let mut node = Node::filled(13);
    for index in 3..6 {
        node.entry(index, "UPDATE t SET b = b || 'x' WHERE a = 1", true);
        if index < 5 {
            node.checkpoint();
        }
    }
    let after = node.crashed(Loss::Everything);
    assert_eq!(after.replica.applied().keys, keys(4));
    let files = after.disk.list_all();
    let kept: Vec<_> = files
        .iter()
        .filter(|file| file.contains("main.keys"))
        .collect();
    assert_eq!(kept, ["db/1/main.keys.4"]);
}

/// Rule 3: the database checksum rejects intact pages that belong to a different state than the
/// header.
#[test]
fn pages_of_another_state_are_rejected() {
    let other = Node::filled(9);
    let mut longer = Node::filled(9);
    longer.entry(2, "UPDATE t SET b = 'else' WHERE a = 1", true);
    let of = |node: &Node| chunks(&mut node.replica.snapshot(SnapshotKind::Newest).unwrap());
    let (head, pages) = (of(&other), of(&longer));
    let error = rejection(|chunks| *chunks = [vec![head[0].clone()], pages[1..].to_vec()].concat());
    assert!(error.contains("checksum"), "{error}");
}

#[test]
fn different_page_size_is_rejected() {
    let (from, chunks) = sent();
    let disk = SimulatedDisk::new(1);
    let store = open_store(&disk, 4096).unwrap();
    let policy = sqlrep_state_machine::CheckpointPolicy::default();
    let to = sqlrep_state_machine::Replica::new(store, from.env.clone(), policy);
    let mut sink = to.receive(from.replica.applied());
    let error = sink.write(&chunks[0]).unwrap_err().to_string();
    assert!(error.contains("512 bytes"), "{error}");
}

/// Rule 7: a corrupt page is never sent.
#[test]
fn corrupt_page_aborts_the_snapshot() {
    let node = Node::filled(10);
    node.checkpoint();
    let disk = node.disk.crash(Loss::Nothing);
    let path = disk
        .list_all()
        .into_iter()
        .find(|path| path.ends_with("/main.db"));
    disk.flip(&path.unwrap(), 7 * u64::from(PAGE_BYTES) + 99, 1);
    let corrupt = Node::on(disk, sqlrep_state_machine::CheckpointPolicy::default());
    let mut source = corrupt.replica.snapshot(SnapshotKind::Newest).unwrap();
    let mut pages = 0;
    let error = loop {
        match source.next() {
            Ok(Some(chunk)) => pages += chunk.len() / (PAGE_BYTES as usize + 4),
            Ok(None) => panic!("the corrupt page was sent"),
            Err(error) => break error,
        }
    };
    assert_eq!((error.retry, pages), (Retry::Useless, 0), "{error}");
    assert!(error.to_string().contains("page 8"), "{error}");
}

/// Rule 2: an install cancels a concurrent checkpoint at any point, and the checkpoint writes
/// nothing to the new generation.
#[test]
fn install_concurrent_with_checkpoints_ends_in_the_installed_state() {
    let from = Node::filled(11);
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let (end, chunks) = (source.end(), chunks(&mut source));
    for round in 0..20 {
        let mut to = Node::new(round);
        let stop = AtomicBool::new(false);
        to.entry(1, "CREATE TABLE t(a INTEGER PRIMARY KEY, b, c)", true);
        to.close_writer();
        let mut sink = to.replica.receive(end.clone());
        fill(&mut sink, &chunks).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !stop.load(Ordering::Acquire) {
                    run_checkpoint(&to.replica, id(u64::MAX), true).unwrap();
                }
            });
            let installed = to.replica.install(sink);
            stop.store(true, Ordering::Release);
            installed.unwrap();
        });
        assert_eq!(to.anchor_pages(), from.anchor_pages());
        let again = to.crashed(Loss::Everything);
        assert_eq!(again.anchor_pages(), from.anchor_pages());
        assert!(again.store().verify_pages().unwrap().is_empty());
    }
}

/// Rules 2 and 12: an install between any two checkpoint steps cancels the checkpoint. Later steps
/// do nothing, and a restart finds the installed state.
#[test]
fn install_between_two_steps_cancels_the_checkpoint() {
    let (begun, pauses) = install_at_each_step(|| Node::filled(20));
    assert!(begun > 2, "{begun} of {pauses} pauses were after an append");
    let (begun, pauses) = install_at_each_step(|| {
        let mut node = Node::filled(20);
        node.checkpoint();
        node.entry(2, "UPDATE t SET b = replace(b, '0', '1')", true);
        node
    });
    assert!(
        begun > 2 && pauses > begun + 2,
        "{begun} of {pauses} pauses were after the journal phase"
    );
}

/// Installs a snapshot after each number of steps of a new node's next checkpoint. Returns how many
/// of these pauses followed a write to the base file, and their total.
fn install_at_each_step(new_node: impl Fn() -> Node) -> (u32, u32) {
    let mut from = Node::filled(7);
    from.entry(2, "DELETE FROM t WHERE a = 1", true);
    from.entry(3, "DELETE FROM t WHERE a = 2", true);
    let chunks = chunks(&mut from.replica.snapshot(SnapshotKind::Newest).unwrap());
    let (mut pauses, mut begun) = (0, 0);
    loop {
        let mut to = new_node();
        let (durable, base) = (to.replica.durable().id, to.base_file());
        let completed = to.replica.checkpoints().completed;
        for _ in 0..pauses {
            to.replica.checkpoint_step(id(u64::MAX), true).unwrap();
        }
        if to.replica.durable().id != durable {
            return (begun, pauses);
        }
        begun += u32::from(to.base_file() != base);
        to.close_writer();
        let mut sink = to.replica.receive(from.replica.applied());
        fill(&mut sink, &chunks).unwrap();
        to.replica.install(sink).unwrap();
        let step = to.replica.checkpoint_step(id(u64::MAX), true).unwrap();
        assert_eq!(step, CheckpointStep::Done(from.replica.applied()));
        assert_eq!(to.replica.checkpoints().completed, completed);
        assert_eq!(to.anchor_pages(), from.anchor_pages());
        let again = to.crashed(Loss::Everything);
        assert_eq!(again.anchor_pages(), from.anchor_pages());
        assert!(again.store().verify_pages().unwrap().is_empty());
        pauses += 1;
    }
}

pub(crate) const LOSSES: [Loss; 3] = [Loss::Nothing, Loss::Everything, Loss::Random { seed: 1 }];

/// Receives and installs a snapshot while `inject` causes a fault at each disk call in turn.
/// Asserts that a power loss then leaves the old or the new state, and that the next install
/// succeeds.
fn assert_old_or_new_state(scenario: &str, inject: impl Fn(&SimulatedDisk, u64)) {
    let (from, chunks) = sent();
    let (mut old, mut new) = (0, 0);
    for nth in 1.. {
        let mut to = Node::new(nth);
        to.entry(1, "CREATE TABLE t(a INTEGER PRIMARY KEY, b)", true);
        to.close_writer();
        to.checkpoint();
        inject(&to.disk, nth);
        let mut sink = to.replica.receive(from.replica.applied());
        let done = fill(&mut sink, &chunks).is_ok() && to.replica.install(sink).is_ok();
        if to.disk.injected() == 0 {
            assert!(done, "the install must succeed without a fault");
            break;
        }
        for loss in LOSSES {
            let again = to.crashed(loss);
            let rows = again.rows();
            match &rows[..] {
                "0/0" => old += 1,
                "100/100" => new += 1,
                other => panic!("{scenario}: {other} rows after call {nth}, {loss:?}"),
            }
            assert!(
                !done || rows == "100/100",
                "{scenario}: call {nth}, {loss:?}"
            );
            assert_eq!(again.one("PRAGMA integrity_check"), "ok");
            transfer(&from, &again).unwrap();
            assert_eq!(again.rows(), "100/100");
        }
    }
    let states = old + new;
    // Write to stderr directly, because `eprintln!` is captured when the test passes.
    let mut terminal = std::io::stderr();
    writeln!(
        terminal,
        "snapshot install, {scenario}: {states} states, {new} of them new"
    )
    .unwrap();
    assert!(old > 15 && new > 2, "{old} old, {new} new");
}

/// Rule 3: a power loss of any kind at any call of a transfer or install leaves the old or the new
/// state.
#[test]
fn crash_at_any_call_of_an_install_leaves_old_or_new_state() {
    assert_old_or_new_state("a power loss", |disk, nth| disk.crash_at(nth));
}

/// Rule 3: a failed disk call leaves the old or the new state, whether or not later calls also
/// fail.
#[test]
fn failed_call_of_an_install_leaves_old_or_new_state() {
    assert_old_or_new_state("a failed call", |disk, nth| disk.inject(Fault::io(nth)));
    assert_old_or_new_state("a failing disk", |disk, nth| {
        disk.inject(Fault::io(nth).forever());
    });
    assert_old_or_new_state("a full disk", |disk, nth| disk.inject(Fault::full(nth)));
}

/// Rule 7: if any read of the source fails, once or permanently, the transfer ends with that error.
/// The chunks sent so far are a prefix of the full snapshot and cannot be installed. The node keeps
/// running, and the next transfer succeeds.
#[test]
fn failed_read_aborts_the_snapshot_but_not_the_node() {
    let filled = Node::filled(14);
    filled.checkpoint();
    let whole = chunks(&mut filled.replica.snapshot(SnapshotKind::Newest).unwrap());
    let pages = filled.anchor_pages();
    let disk = filled.disk.crash(Loss::Nothing);
    let mut states = 0;
    for forever in [false, true] {
        for nth in 1.. {
            let policy = sqlrep_state_machine::CheckpointPolicy::default();
            let mut node = Node::on(disk.crash(Loss::Nothing), policy);
            let mut source = node.replica.snapshot(SnapshotKind::Newest).unwrap();
            let fault = Fault::io(nth).only(Operation::Read);
            node.disk
                .inject(if forever { fault.forever() } else { fault });
            let mut sent = Vec::new();
            let ended = loop {
                match source.next() {
                    Ok(Some(chunk)) => sent.push(chunk.to_vec()),
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            assert!(whole.starts_with(&sent), "read {nth}");
            if node.disk.injected() == 0 {
                ended.unwrap();
                assert_eq!(sent, whole);
                assert!(
                    nth > 20,
                    "every page must be read, but there were only {nth} reads"
                );
                break;
            }
            let error = ended.expect_err("the injected fault must fail the transfer");
            assert!(error.to_string().contains("db/"), "{error}");
            let to = Node::new(15);
            let mut sink = to.replica.receive(source.end());
            fill(&mut sink, &sent).unwrap_err();
            to.replica.install(sink).unwrap_err();
            node.disk.heal();
            transfer(&node, &to).unwrap();
            assert_eq!(to.anchor_pages(), pages);
            node.entry(2, "DELETE FROM t WHERE a > 60", true);
            assert_eq!(node.rows(), "60/60");
            states += 1;
        }
    }
    // Write to stderr directly, because `eprintln!` is captured when the test passes.
    let mut terminal = std::io::stderr();
    writeln!(terminal, "snapshot build: {states} states").unwrap();
}

/// A pin on the old generation stays readable after an install.
#[test]
fn pinned_reader_survives_an_install() {
    let from = Node::filled(12);
    let mut to = Node::new(13);
    to.entry(
        1,
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b); INSERT INTO t VALUES (1, 'old')",
        true,
    );
    to.close_writer();
    let pin = to.store().pin(PinKind::Sql);
    transfer(&from, &to).unwrap();
    let mut image = vec![0; PAGE_BYTES as usize];
    for number in 1..=pin.end().pages.0 {
        let page = sqlrep_store::PageNumber::new(number).unwrap();
        pin.read(page, 0, &mut image).unwrap();
    }
    assert!(String::from_utf8_lossy(&image).contains("old"));
    assert_eq!(to.rows(), "100/100");
}

/// Returns the chunks of a load that undoes the entry `sql`.
fn load_of_differences(node: &mut Node, sql: &str) -> Vec<Vec<u8>> {
    let mut load = node.replica.image().into_chunks();
    node.entry(2, sql, true);
    node.close_writer();
    load.omit_pages_of(node.replica.image());
    let chunks = std::iter::from_fn(|| load.next_chunk().unwrap());
    chunks.map(|chunk| chunk.to_vec()).collect()
}

fn receive_load(node: &Node) -> sqlrep_state_machine::Sink {
    node.replica.receive(AppliedState {
        id: Some(id(9)),
        ..AppliedState::default()
    })
}

#[test]
fn a_load_copies_the_pages_that_the_replaced_database_has() {
    for sql in [
        "UPDATE t SET b = 'x' WHERE rowid = 50",
        "INSERT INTO t SELECT NULL, b FROM t",
        "DELETE FROM t WHERE rowid > 10; VACUUM",
    ] {
        let mut node = Node::filled(1);
        let pages = node.anchor_pages();
        let chunks = load_of_differences(&mut node, sql);
        let mut sink = receive_load(&node);
        fill(&mut sink, &chunks).unwrap();
        node.replica.install(sink).unwrap();
        assert!(node.anchor_pages() == pages, "{sql}");
    }
}

#[test]
fn a_load_copies_no_page_from_another_state() {
    let mut node = Node::filled(1);
    let chunks = load_of_differences(&mut node, "UPDATE t SET b = 'x' WHERE rowid = 50");
    node.entry(3, "UPDATE t SET b = 'y' WHERE rowid = 50", true);
    let mut sink = receive_load(&node);
    let error = chunks.iter().find_map(|chunk| sink.write(chunk).err());
    assert_eq!(error.unwrap().retry, Retry::Useless);
}
