//! Tests that a receiver that already has some pages is sent only the pages that differ.

use super::fixture::*;
use super::snapshot::LOSSES;
use sqlrep_core::{AppliedState, SnapshotKind, SnapshotSink, SnapshotSource};
use sqlrep_disk::{Fault, Loss, SimulatedDisk};
use sqlrep_state_machine::{CheckpointPolicy, Sink, Source};
use std::collections::VecDeque;

/// Maximum overhead of a transfer, in bytes, for headers, hashes and runs.
const OVERHEAD_BYTES: usize = 1000;

fn open_transfer(from: &Node, to: &Node) -> (Source, Sink) {
    let source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let sink = to.replica.receive(source.end());
    (source, sink)
}

/// Returns a node with about a thousand pages, which fill three chunks. Its second entry will have
/// no idempotency keys, which would add chunks.
fn large(seed: u64) -> Node {
    let mut node = Node::new(seed);
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
                INSERT INTO t SELECT i, hex(zeroblob(100)) || i FROM n";
    let table = "CREATE TABLE t(a INTEGER PRIMARY KEY, b)";
    node.entry(1, &format!("{table}; {rows}"), true);
    node
}

/// Returns the number of pages of `state` that are missing or different in `other`.
fn differing(state: &Node, other: &Node) -> usize {
    let (state, other) = (state.anchor_pages(), other.anchor_pages());
    let equal = state.iter().zip(&other).filter(|(one, two)| one == two);
    state.len() - equal.count()
}

/// Asserts that exactly `pages` pages of `from` were transmitted.
#[track_caller]
fn assert_sent(sent: &Sent, pages: usize, from: &Node) {
    let all = from.anchor_pages().len();
    assert_eq!(
        sent.omitted,
        (all - pages) as u64,
        "{pages} of {all} pages differ"
    );
    let images = pages * PAGE_BYTES as usize;
    let bounds = images..images + pages * 8 + all / 16 + OVERHEAD_BYTES;
    assert!(
        bounds.contains(&sent.bytes),
        "sent {} bytes for {images} bytes of images",
        sent.bytes
    );
}

#[track_caller]
fn assert_installed(from: &Node, to: &Node) {
    let assert_equal = |node: &Node| {
        assert!(node.anchor_pages() == from.anchor_pages());
        assert_eq!(node.replica.applied(), from.replica.applied());
        assert!(node.store().verify_pages().unwrap().is_empty());
        assert_eq!(node.one("PRAGMA integrity_check"), "ok");
    };
    assert_equal(to);
    assert_equal(&to.crashed(Loss::Everything));
}

/// Rule 11: a follower whose database differs in a few pages is sent only those pages, whether they
/// are on disk or in memory.
#[test]
fn a_follower_is_sent_the_pages_that_differ() {
    for durable in [false, true] {
        let (mut from, mut to) = (large(1), large(2));
        from.entry(2, "UPDATE t SET b = 'new' WHERE a % 500 = 0", true);
        to.entry(2, "UPDATE t SET b = 'own' WHERE a = 1234", true);
        to.close_writer();
        if durable {
            from.checkpoint();
            to.checkpoint();
        }
        let pages = differing(&from, &to);
        assert!((4..20).contains(&pages), "{pages} pages differ");
        let sent = transfer_with_offers(&from, &to).unwrap();
        assert_sent(&sent, pages, &from);
        assert_installed(&from, &to);
    }
}

/// Rule 11: only differing pages are sent to a follower whose database is shorter, longer, empty or
/// unrelated.
#[test]
fn a_follower_of_any_size_is_sent_the_pages_that_differ() {
    let scripts = [
        "SELECT 1",
        "DELETE FROM t WHERE a > 700; VACUUM",
        "INSERT INTO t SELECT a + 5000, b FROM t",
        "DROP TABLE t; VACUUM",
        "UPDATE t SET b = hex(randomblob(200))",
    ];
    for (seed, sql) in (10..).zip(scripts) {
        let (from, mut to) = (large(1), large(seed));
        to.entry(2, sql, true);
        to.close_writer();
        let pages = differing(&from, &to);
        let sent = transfer_with_offers(&from, &to).unwrap();
        assert_sent(&sent, pages, &from);
        assert_installed(&from, &to);
    }
    let (from, to) = (large(1), Node::new(20));
    let sent = transfer_with_offers(&from, &to).unwrap();
    assert_sent(&sent, from.anchor_pages().len(), &from);
    assert_installed(&from, &to);
}

/// Flips a bit of `page` in the live base file of a stopped node.
fn corrupt_page(disk: &SimulatedDisk, page: u64) {
    let files = disk.list_all().into_iter();
    let bases: Vec<_> = files.filter(|file| file.ends_with("/main.db")).collect();
    let [base] = &bases[..] else {
        panic!("expected exactly one database: {bases:?}");
    };
    disk.flip(base, (page - 1) * u64::from(PAGE_BYTES) + 99, 1);
}

fn restarted(node: &Node, corrupt: Option<u64>) -> Node {
    let disk = node.disk.crash(Loss::Nothing);
    if let Some(page) = corrupt {
        corrupt_page(&disk, page);
    }
    Node::on(disk, CheckpointPolicy::default())
}

/// Rules 7 and 11: a corrupt local page is not offered, so the source sends it.
#[test]
fn corrupt_page_is_not_offered() {
    let (from, to) = (large(1), large(1));
    to.checkpoint();
    for page in [1, 8, 300] {
        let to = restarted(&to, Some(page));
        let sent = transfer_with_offers(&from, &to).unwrap();
        assert_sent(&sent, 1, &from);
        assert_installed(&from, &to);
    }
}

/// Rules 3, 7 and 11: a local page that changes after being offered aborts the transfer. The
/// database is unchanged, and the next transfer sends that page.
#[test]
fn page_that_changes_after_its_offer_aborts_the_transfer() {
    let (from, to) = (large(1), large(1));
    to.checkpoint();
    let to = restarted(&to, None);
    let before = to.disk.list_all();
    let (mut source, mut sink) = open_transfer(&from, &to);
    let error = exchange(&mut source, &mut sink, |position| {
        if position == 1 {
            to.disk
                .flip("db/1/main.db", 7 * u64::from(PAGE_BYTES) + 99, 1);
        }
        true
    });
    let error = error.unwrap_err();
    assert!(
        error.contains("local page 8 does not match an offered page"),
        "{error}"
    );
    drop(sink);
    assert_eq!(to.disk.list_all(), before, "received data must be deleted");
    let sent = transfer_with_offers(&from, &to).unwrap();
    assert_sent(&sent, 1, &from);
    assert_installed(&from, &to);
}

/// Rules 3 and 11: pages that were not offered are not copied, and another receiver's offer cannot
/// produce a wrong database.
#[test]
fn pages_that_were_not_offered_are_not_copied() {
    let (from, to, mut third) = (large(1), Node::new(2), large(3));
    third.entry(2, "UPDATE t SET b = 'third' WHERE a > 50", true);
    third.close_writer();
    for to in [to, third] {
        let (mut source, mut sink) = open_transfer(&from, &to);
        let mut equal = large(4).replica.receive(source.end());
        while let Some(offer) = equal.offer() {
            source.offered(&offer).unwrap();
        }
        let before = to.anchor_pages();
        let _offered = sink.offer();
        let error = fill(&mut sink, &chunks(&mut source)).unwrap_err();
        let known = ["does not match an offered page", "its checksum is"];
        assert!(known.iter().any(|known| error.contains(known)), "{error}");
        to.replica.install(sink).unwrap_err();
        assert_eq!(to.anchor_pages(), before);
    }
}

/// A peer can send arbitrary bytes as an offer.
#[test]
fn malformed_offer_is_rejected() {
    let from = large(1);
    let mut source = from.replica.snapshot(SnapshotKind::Newest).unwrap();
    let error = source.offered(b"nonsense").unwrap_err();
    assert!(error.to_string().contains("invalid page offer"), "{error}");
    assert_eq!(
        error.retry,
        sqlrep_env::Retry::Safe,
        "the sender's state is intact"
    );
}

/// Rule 11: a transfer that is interrupted after any chunk resumes there and still uses local
/// pages.
#[test]
fn transfer_with_local_pages_resumes_after_any_chunk() {
    let (mut from, to) = (large(1), large(2));
    from.entry(2, "UPDATE t SET b = 'new' WHERE a % 100 = 0", true);
    let (pages, mut positions) = (differing(&from, &to), 0);
    loop {
        let to = to.crashed(Loss::Nothing);
        let fresh = large(2);
        let to = if to.anchor_pages().is_empty() {
            fresh
        } else {
            to
        };
        let (mut source, mut sink) = open_transfer(&from, &to);
        let mut first = exchange(&mut source, &mut sink, |position| position < positions).unwrap();
        sink.verify().unwrap();
        source.seek(positions as u64).unwrap();
        let rest = exchange(&mut source, &mut sink, |_| true).unwrap();
        first.bytes += rest.bytes;
        first.omitted += rest.omitted;
        assert_sent(&first, pages, &from);
        sink.complete().unwrap();
        to.replica.install(sink).unwrap();
        assert_installed(&from, &to);
        if rest == Sent::default() {
            break;
        }
        positions += 1;
    }
    assert!(positions > 3, "{positions} chunks");
}

/// Returns a sink on `to` that has received the first `positions` chunks of `from`'s state.
fn partial_sink(from: &Node, to: &Node, positions: usize) -> Sink {
    let (mut source, mut sink) = open_transfer(from, to);
    exchange(&mut source, &mut sink, |position| position < positions).unwrap();
    sink
}

/// Returns the number of chunks in a snapshot of `node`, including the header.
fn chunk_count(node: &Node) -> usize {
    chunks(&mut node.replica.snapshot(SnapshotKind::Newest).unwrap()).len()
}

/// Rule 11: pages received by an abandoned transfer are not sent again if they are unchanged in the
/// new state.
#[test]
fn pages_of_an_abandoned_transfer_are_not_resent() {
    let (old, mut from) = (large(1), large(1));
    from.entry(2, "UPDATE t SET b = 'new' WHERE a % 500 = 0", true);
    let pages = differing(&from, &old);
    let all = chunk_count(&old);
    for received in 0..=all {
        let to = Node::new(2);
        let before = to.disk.list_all();
        let (mut source, mut sink) = open_transfer(&from, &to);
        sink.inherit(partial_sink(&old, &to, received));
        let sent = exchange(&mut source, &mut sink, |_| true).unwrap();
        if received < 2 {
            assert_eq!(sent.omitted, 0);
        } else if received == all {
            assert_sent(&sent, pages, &from);
        } else {
            assert!(sent.omitted > 400 * (received as u64 - 1), "{sent:?}");
        }
        drop(sink);
        assert_eq!(
            to.disk.list_all(),
            before,
            "both partial transfers must be deleted"
        );
    }
    let to = Node::new(2);
    let (mut source, mut sink) = open_transfer(&from, &to);
    sink.inherit(partial_sink(&old, &to, all));
    exchange(&mut source, &mut sink, |_| true).unwrap();
    sink.complete().unwrap();
    to.replica.install(sink).unwrap();
    assert_installed(&from, &to);
    let is_database = |file: &String| file.starts_with("db/") && file.ends_with("/main.db");
    let databases = to
        .disk
        .list_all()
        .iter()
        .filter(|file| is_database(file))
        .count();
    assert_eq!(
        databases, 2,
        "only the old and the new database must remain"
    );
}

/// Rules 7 and 11: corrupt pages of an abandoned transfer are sent again, but its intact pages are
/// not.
#[test]
fn a_damaged_page_of_an_abandoned_transfer_is_sent() {
    let from = large(1);
    let to = Node::new(2);
    let mut abandoned = partial_sink(&from, &to, chunk_count(&from));
    abandoned.verify().unwrap();
    let files = to.disk.list_all().into_iter();
    let mut bases = files.filter(|file| file.ends_with("/main.db"));
    let base = bases.next_back().unwrap();
    to.disk.flip(&base, 7 * u64::from(PAGE_BYTES) + 99, 1);
    let (mut source, mut sink) = open_transfer(&from, &to);
    sink.inherit(abandoned);
    let sent = exchange(&mut source, &mut sink, |_| true).unwrap();
    assert_sent(&sent, 1, &from);
    sink.complete().unwrap();
    to.replica.install(sink).unwrap();
    assert_installed(&from, &to);
}

/// Rule 11: of two consecutive abandoned transfers, the one that received more pages is kept.
#[test]
fn longest_abandoned_transfer_is_kept() {
    let from = large(1);
    for (first, second) in [(2, 3), (3, 2), (3, 0)] {
        let to = Node::new(2);
        let (mut source, mut sink) = open_transfer(&from, &to);
        sink.inherit(partial_sink(&from, &to, first));
        exchange(&mut source, &mut sink, |position| position < second).unwrap();
        let (mut source, mut last) = open_transfer(&from, &to);
        last.inherit(sink);
        let sent = exchange(&mut source, &mut last, |_| true).unwrap();
        assert_eq!(
            sent.omitted,
            2 * 508,
            "abandoned after {first} and {second} chunks"
        );
    }
}

/// Rules 3 and 11: an I/O error or power loss at any disk call while local pages are copied leaves
/// either the old or the new state.
#[test]
fn fault_at_any_call_of_an_exchange_leaves_old_or_new_state() {
    let mut from = Node::filled(1);
    from.entry(2, "UPDATE t SET b = 'new' WHERE a % 50 = 0", true);
    let old = Node::filled(1);
    old.checkpoint();
    let (old_pages, old_end) = (old.anchor_pages(), old.replica.applied());
    let faults: [fn(&SimulatedDisk, u64); 4] = [
        |disk, nth| disk.crash_at(nth),
        |disk, nth| disk.inject(Fault::io(nth)),
        |disk, nth| disk.inject(Fault::io(nth).forever()),
        |disk, nth| disk.inject(Fault::full(nth)),
    ];
    for inject in faults {
        let (mut states, mut new) = (0, 0);
        for nth in 1.. {
            let to = restarted(&old, None);
            inject(&to.disk, nth);
            let done = transfer_with_offers(&from, &to).is_ok();
            if to.disk.injected() == 0 {
                assert!(done, "the transfer must succeed without a fault");
                break;
            }
            for loss in LOSSES {
                let again = to.crashed(loss);
                let pages = again.anchor_pages();
                let is_new = pages == from.anchor_pages();
                let is_old = !done && pages == old_pages;
                assert!(is_new || is_old, "call {nth}, {loss:?}");
                let end = if is_new {
                    from.replica.applied()
                } else {
                    old_end.clone()
                };
                assert_eq!(again.replica.applied(), end);
                states += 1;
                new += u32::from(is_new);
                transfer_with_offers(&from, &again).unwrap();
                assert_installed(&from, &again);
            }
        }
        assert!(states > 60 && new > 2, "{states} states, {new} of them new");
    }
}

/// Rule 11: a large database is offered incrementally as chunks arrive. A source that receives each
/// offer only when it needs it omits the same pages, and the sink never runs two offers ahead.
#[test]
fn large_database_is_offered_incrementally() {
    const PARTS: u64 = 3;
    let filled = |seed| {
        let mut node = Node::new(seed);
        let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
                    INSERT INTO t SELECT i, hex(zeroblob(500000)) FROM n";
        let table = "CREATE TABLE t(a INTEGER PRIMARY KEY, b)";
        node.entry(1, &format!("{table}; {rows}"), true);
        node
    };
    let (mut from, to) = (filled(1), filled(2));
    from.entry(2, "UPDATE t SET b = 'new' WHERE a % 20 = 0", true);
    let pages = differing(&from, &to);
    assert!(to.anchor_pages().len() as u64 > (PARTS - 1) * 32_768);
    let (mut source, mut sink) = open_transfer(&from, &to);
    let (mut waiting, mut offers, mut bytes) = (VecDeque::from_iter(sink.offer()), 0, 0);
    loop {
        if offers == 0 || source.awaits_offer() {
            let offer = waiting
                .pop_front()
                .expect("the sink has produced the awaited offer");
            assert!(offer.len() <= 5 + 8 * 32_768 + 8, "{} bytes", offer.len());
            source.offered(&offer).unwrap();
            offers += u64::from(!offer.is_empty());
            continue;
        }
        let Some(chunk) = source.next().unwrap() else {
            break;
        };
        bytes += chunk.len();
        sink.write(&chunk).unwrap();
        waiting.extend(sink.offer());
        assert!(
            waiting.len() <= 2,
            "at most the next offer and the end marker may be pending"
        );
    }
    assert_eq!(offers, PARTS);
    let omitted = source.spared_pages();
    assert_sent(&Sent { bytes, omitted }, pages, &from);
    sink.complete().unwrap();
    to.replica.install(sink).unwrap();
    assert_installed(&from, &to);
}

/// Completing a transfer releases the pin on the receiver's own database.
#[test]
fn transfer_releases_its_pin() {
    let (from, to) = (large(1), large(2));
    let (mut source, mut sink) = open_transfer(&from, &to);
    exchange(&mut source, &mut sink, |_| true).unwrap();
    assert_eq!(to.store().stats().pins, 1);
    sink.complete().unwrap();
    assert_eq!(to.store().stats().pins, 0);
    assert_ne!(to.replica.applied(), AppliedState::default());
}
