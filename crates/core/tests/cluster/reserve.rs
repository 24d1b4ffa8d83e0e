//! Interactive transactions with exclusive use of the writer.

use super::*;
use futures_util::FutureExt;
use sqlrep_core::{CommitOutcome, ReserveOptions, Reserved, StepOutcome};
use tokio::task::JoinHandle;

async fn reserve(node: &Node) -> Reserved<List> {
    node.member.reserve(None, 5 * SECOND).await.unwrap()
}

async fn push(
    reserved: &mut Reserved<List>,
    line: &str,
) -> Result<StepOutcome<String>, WriteError> {
    reserved.run(ListRequest::Push(line.to_owned())).await
}

async fn commit(reserved: &mut Reserved<List>) -> Result<String, WriteError> {
    match reserved.commit(5 * SECOND).await? {
        CommitOutcome::Done(written) => Ok(written.reply),
        CommitOutcome::Open(reply) => Ok(format!("open: {reply}")),
    }
}

/// Starts a write, which is queued by the time this function returns.
async fn queued_write(node: &Node, line: &str) -> JoinHandle<Result<Written<String>, WriteError>> {
    let (member, request) = (node.member.clone(), ListRequest::Push(line.to_owned()));
    let sent = tokio::spawn(async move { member.write(request, Route::Here, 5 * SECOND).await });
    tokio::time::sleep(Duration::from_millis(1)).await;
    sent
}

/// Rule 41: requests and transactions are served in arrival order, and a request that waits for a
/// transaction sees its changes.
#[tokio::test(start_paused = true)]
async fn requests_and_transactions_share_one_queue() {
    for size in [1, 3] {
        let cluster = Cluster::form(size, Style::Page).await;
        let leader = cluster.leader().await;
        let mut one = reserve(leader).await;
        assert_eq!(push(&mut one, "a").await.unwrap().reply, "1");
        let first = queued_write(leader, "b").await;
        let member = leader.member.clone();
        let two = tokio::spawn(async move { member.reserve(None, 5 * SECOND).await });
        tokio::time::sleep(Duration::from_millis(1)).await;
        let last = queued_write(leader, "d").await;
        let shown = one.run(ListRequest::Show).await.unwrap();
        assert_eq!(shown.reply, "a");
        assert!(!first.is_finished() && !two.is_finished());
        assert_eq!(commit(&mut one).await.unwrap(), "1");
        assert_eq!(first.await.unwrap().unwrap().reply, "2");
        let mut two = two.await.unwrap().unwrap();
        assert_eq!(push(&mut two, "c").await.unwrap().reply, "3");
        assert!(!last.is_finished());
        drop(two);
        assert_eq!(last.await.unwrap().unwrap().reply, "3");
        assert_eq!(cluster.agreed(3).await, ["a", "b", "d"]);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_commit_stays_open_and_an_ended_transaction_rejects_calls() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let mut open = reserve(leader).await;
    push(&mut open, "").await.unwrap();
    assert_eq!(commit(&mut open).await.unwrap(), "open: an empty line");
    assert!(!push(&mut open, "end").await.unwrap().open);
    assert!(push(&mut open, "a").await.is_err());
    assert!(commit(&mut open).await.is_err());
    let mut nothing = reserve(leader).await;
    assert_eq!(commit(&mut nothing).await.unwrap(), "0");
    leader.push("a").await.unwrap();
    let late = leader.member.reserve(Some(0), SECOND).await.err();
    assert_eq!(late, Some(WriteError::Conflict));
    let mut newest = leader.member.reserve(Some(1), SECOND).await.unwrap();
    push(&mut newest, "b").await.unwrap();
    commit(&mut newest).await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// Rule 41: both a reservation and a write that wait for a transaction time out as definitely not
/// executed.
#[tokio::test(start_paused = true)]
async fn waiting_times_out_and_does_not_block_the_queue() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let held = reserve(leader).await;
    let waits = leader.member.reserve(None, 2 * SECOND).await.err();
    let waited = 2 * SECOND;
    assert_eq!(waits, Some(WriteError::Expired { waited }));
    let write = queued_write(leader, "a").await.await.unwrap().unwrap_err();
    assert!(matches!(write, WriteError::Expired { .. }), "{write}");
    drop(held);
    leader.push("b").await.unwrap();
    assert_eq!(cluster.agreed(1).await, ["b"]);
}

/// Rule 20: a transfer aborts an idle transaction immediately and notifies its client. Queued
/// writes go to the new leader.
#[tokio::test(start_paused = true)]
async fn a_transfer_ends_a_transaction() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let mut held = reserve(leader).await;
    push(&mut held, "a").await.unwrap();
    let (member, request) = (leader.member.clone(), ListRequest::Push("b".to_owned()));
    let waits =
        tokio::spawn(async move { member.write(request, Route::Forward, 5 * SECOND).await });
    tokio::time::sleep(Duration::from_millis(1)).await;
    let (moved, why) = tokio::join!(leader.member.transfer(None, 5 * SECOND), held.lost());
    moved.unwrap();
    assert!(matches!(why, WriteError::NotLeader { .. }), "{why}");
    assert!(push(&mut held, "c").await.is_err());
    assert!(commit(&mut held).await.is_err());
    assert_eq!(waits.await.unwrap().unwrap().reply, "1");
    let late = leader.member.reserve(None, SECOND).await.err();
    assert!(matches!(late, Some(WriteError::NotLeader { .. })));
    assert_eq!(cluster.agreed(1).await, ["b"]);
}

/// Commits `line` as a mount does, and obtains the writer again before any other task has run.
async fn take_standing_grant(node: &Node, line: &str) -> Reserved<List> {
    let mut options = ReserveOptions::new(5 * SECOND);
    (options.interactive, options.trusts_lease) = (false, true);
    let first = node.member.reserve_with(options.clone()).await.unwrap();
    commit_line(first, line).await.unwrap();
    let taken = node.member.reserve_with(options).now_or_never();
    taken.expect("the grant needs no other task").unwrap()
}

async fn commit_line(mut reserved: Reserved<List>, line: &str) -> Result<(), WriteError> {
    let request = ListRequest::Push(line.to_owned());
    reserved
        .commit_request(request, None, 5 * SECOND)
        .await
        .map(drop)
}

/// Rules 20 and 41 also hold for a transaction that the proposer hasn't noticed yet.
#[tokio::test(start_paused = true)]
#[cfg_attr(
    not(any(target_os = "linux", target_os = "macos")),
    ignore = "needs the leader's lease"
)]
async fn standing_grant_excludes_other_writes_and_ends_with_a_transfer() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let held = take_standing_grant(leader, "a").await;
    commit_line(held, "b").await.unwrap();

    let held = take_standing_grant(leader, "c").await;
    let waits = queued_write(leader, "e").await;
    tokio::time::sleep(SECOND).await;
    commit_line(held, "d").await.unwrap();
    waits.await.unwrap().unwrap();

    let held = take_standing_grant(leader, "f").await;
    tokio::time::sleep(SECOND).await;
    commit_line(held, "g").await.unwrap();
    drop(take_standing_grant(leader, "h").await);

    let held = take_standing_grant(leader, "i").await;
    leader.member.transfer(None, 5 * SECOND).await.unwrap();
    let why = commit_line(held, "lost").await.unwrap_err();
    assert!(matches!(why, WriteError::NotLeader { .. }), "{why}");
    assert_eq!(cluster.agreed(9).await.concat(), "abcdefghi");
}

/// Rule 25: a transaction sees no uncommitted state and runs under no expired leadership. Without a
/// majority, no transaction begins and a commit has an unknown outcome.
#[tokio::test(start_paused = true)]
async fn partitioned_leader_grants_no_reservation() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let mut held = reserve(leader).await;
    push(&mut held, "a").await.unwrap();
    cluster.network.isolate(leader.id);
    let lost = commit(&mut held).await.unwrap_err();
    assert!(matches!(lost, WriteError::Unknown { .. }), "{lost}");
    let begun = leader.member.reserve(None, 2 * SECOND).await.err();
    assert!(begun.is_some());
    cluster.network.heal();
    until("all nodes have a leader", || {
        cluster
            .nodes
            .iter()
            .all(|node| node.member.status().leader.is_some())
    })
    .await;
    cluster.leader().await.push("b").await.unwrap();
    let lines = cluster.leader().await.machine.lines();
    assert!(lines == ["b"] || lines == ["a", "b"], "{lines:?}");
}

/// A mode that does not use the writer for transactions rejects reservations.
#[tokio::test(start_paused = true)]
async fn reservation_is_unsupported_without_speculative_execution() {
    let cluster = Cluster::form(1, Style::Statement).await;
    let leader = cluster.leader().await;
    let rejected = leader.member.reserve(None, SECOND).await.err();
    assert!(matches!(rejected, Some(WriteError::Unsupported { .. })));
    leader.push("a").await.unwrap();
}

/// Resolving a commit's outcome through its key gives a final result.
#[tokio::test(start_paused = true)]
async fn key_determines_whether_a_commit_took_effect() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let key = |name: &str| IdempotencyKey::new(name).unwrap();
    let request = async |name: &str| {
        let line = ListRequest::Push("asked".to_owned());
        let result = leader
            .member
            .write_keyed(line, Some(key(name)), Route::Here, 5 * SECOND);
        result.await.err()
    };
    let mut done = reserve(leader).await;
    push(&mut done, "a").await.unwrap();
    let committed = done.commit_keyed(Some(&key("done")), 5 * SECOND).await;
    assert!(matches!(committed, Ok(CommitOutcome::Done(_))));
    assert_eq!(request("done").await, Some(WriteError::KeyReused));

    assert_eq!(request("late").await, None);
    let mut late = reserve(leader).await;
    push(&mut late, "b").await.unwrap();
    let rejected = late.commit_keyed(Some(&key("late")), 5 * SECOND).await;
    assert_eq!(rejected.err(), Some(WriteError::KeyReused));
    assert_eq!(cluster.agreed(2).await, ["a", "asked"]);
}
