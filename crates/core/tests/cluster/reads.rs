//! Consistency of reads at each level.

use super::*;
use sqlrep_core::ReadPermit;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

const MS: Duration = Duration::from_millis(1);

fn within(wait_max: Duration) -> ReadBound {
    ReadBound {
        wait_max: Some(wait_max),
        ..ReadBound::default()
    }
}

async fn read(node: &Node, level: ReadLevel) -> Result<usize, ReadError> {
    let permit = node.member.permit(level, within(2 * SECOND)).await?;
    let shown = node.machine.lines().len();
    let again = node.member.recheck(&permit).await?;
    Ok(again.map_or(shown, |_| node.machine.lines().len()))
}

/// Number of lines acknowledged so far, all of which a linearizable read that starts now must see.
#[derive(Default)]
struct Floor(Mutex<usize>);

impl Floor {
    fn get(&self) -> usize {
        *self.0.lock().unwrap()
    }

    fn acknowledged(&self, reply: &str) {
        let mut floor = self.0.lock().unwrap();
        *floor = (*floor).max(reply.parse().unwrap());
    }
}

/// Writes through `via` for the duration `time`.
async fn write_for(via: &Node, floor: &Floor, time: Duration) {
    let end = tokio::time::Instant::now() + time;
    while tokio::time::Instant::now() < end {
        if let Ok(written) = via.send("x").await {
            floor.acknowledged(&written.reply);
        }
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Reads on `node` for the duration `time`, and returns the number of successful reads.
async fn read_for(node: &Node, level: ReadLevel, floor: &Floor, time: Duration) -> usize {
    let (end, mut served) = (tokio::time::Instant::now() + time, 0);
    while tokio::time::Instant::now() < end {
        let least = floor.get();
        if let Ok(shown) = read(node, level).await {
            assert!(
                shown >= least,
                "{shown} lines on {}, {least} were acknowledged",
                node.id
            );
            served += 1;
        }
        tokio::time::sleep(Duration::from_millis(7)).await;
    }
    served
}

async fn strict_reads_show_what_was_acknowledged(level: ReadLevel, seed: u64) {
    let cluster = Cluster::form_with(3, Style::Page, Settings::default(), seed).await;
    let old = cluster.leader().await;
    cluster.agreed(0).await;
    cluster.network.set_latency(Duration::from_millis(2));
    let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
    let (floor, time) = (Floor::default(), 6 * SECOND);
    let [a, b, c] = &cluster.nodes[..] else {
        panic!("three")
    };
    let (served_a, served_b, served_c, (), ()) = tokio::join!(
        read_for(a, level, &floor, time),
        read_for(b, level, &floor, time),
        read_for(c, level, &floor, time),
        write_for(via, &floor, time),
        async {
            tokio::time::sleep(SECOND).await;
            cluster.network.isolate(old.id);
            tokio::time::sleep(3 * SECOND).await;
            cluster.network.heal();
        },
    );
    for served in [served_a, served_b, served_c] {
        assert!(
            served > 30,
            "{served_a}, {served_b}, {served_c} reads were served"
        );
    }
    assert!(floor.get() > 100);
}

/// Rule 43: linearizable reads are current on every node, including a deposed leader that does not
/// know it yet.
#[tokio::test(start_paused = true)]
async fn linearizable_reads_are_never_stale() {
    for seed in seeds(2) {
        let reads = strict_reads_show_what_was_acknowledged(ReadLevel::Linearizable, seed);
        Box::pin(reads).await;
    }
}

#[tokio::test(start_paused = true)]
async fn strong_reads_are_never_stale() {
    let reads = strict_reads_show_what_was_acknowledged(ReadLevel::Strong, 1);
    Box::pin(reads).await;
}

/// Rule 42: weak reads are current on the leader, across a partition and leadership transfers.
#[tokio::test(start_paused = true)]
async fn weak_reads_are_never_stale() {
    for seed in seeds(2) {
        let cluster = Cluster::form_with(3, Style::Statement, Settings::default(), seed).await;
        let old = cluster.leader().await;
        cluster.agreed(0).await;
        cluster.network.set_latency(Duration::from_millis(2));
        let (floor, time) = (Floor::default(), 6 * SECOND);
        let [a, b, c] = &cluster.nodes[..] else {
            panic!("three")
        };
        let ((), (), (), read_a, read_b, read_c, ()) = tokio::join!(
            write_for(a, &floor, time),
            write_for(b, &floor, time),
            write_for(c, &floor, time),
            read_for(a, ReadLevel::Weak, &floor, time),
            read_for(b, ReadLevel::Weak, &floor, time),
            read_for(c, ReadLevel::Weak, &floor, time),
            async {
                tokio::time::sleep(SECOND).await;
                cluster.network.isolate(old.id);
                tokio::time::sleep(2 * SECOND).await;
                cluster.network.heal();
                for _ in 0..4 {
                    tokio::time::sleep(SECOND / 2).await;
                    a.member.transfer(None, SECOND).await.ok();
                }
            },
        );
        assert!(
            read_a + read_b + read_c > 300,
            "{read_a}, {read_b}, {read_c} reads were served"
        );
        assert!(floor.get() > 100);
    }
}

/// Rule 43: a follower's waiting reads share one request to the leader, and such requests share the
/// leader's rounds.
#[tokio::test(start_paused = true)]
async fn waiting_reads_share_a_round() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    cluster.agreed(0).await;
    cluster.network.set_latency(Duration::from_millis(5));
    let follower = cluster
        .nodes
        .iter()
        .find(|node| node.id != leader.id)
        .unwrap();
    for level in [ReadLevel::Linearizable, ReadLevel::Strong] {
        let before = leader.member.status().counts;
        let mut reads = Vec::new();
        for _ in 0..500 {
            let member = follower.member.clone();
            reads.push(tokio::spawn(async move {
                member.permit(level, within(SECOND)).await
            }));
        }
        for read in reads {
            read.await.unwrap().unwrap();
        }
        let after = leader.member.status().counts;
        let rounds = after.read_rounds - before.read_rounds;
        let entries = after.entries - before.entries;
        let (some, none) = match level {
            ReadLevel::Strong => (entries, rounds),
            _ => (rounds, entries),
        };
        assert!(
            (1..=3).contains(&some),
            "{level:?}: {rounds} rounds, {entries} entries"
        );
        assert_eq!(none, 0);
    }
}

/// Rule 42: a leader checks its lease without querying Raft's task, both before and after a read.
#[tokio::test(start_paused = true)]
async fn weak_reads_need_no_round_while_the_lease_is_known() {
    for size in [1, 3] {
        let cluster = Cluster::form(size, Style::Statement).await;
        let leader = cluster.leader().await;
        leader.push("a").await.unwrap();
        let lease_rounds = || leader.member.status().counts.lease_rounds;
        let before = lease_rounds();
        for _ in 0..500 {
            let permit = weak(leader).await;
            assert_eq!(leader.member.recheck(&permit).await, Ok(None));
            tokio::time::sleep(Duration::from_millis(7)).await;
        }
        assert_eq!(lease_rounds(), before);
    }
}

/// Rule 42: if Raft's task must be queried for the lease, all waiting reads share one query before
/// they run and one afterwards. That happens on a sole voter whose learner is unreachable, because
/// it gets no acknowledgements.
#[tokio::test(start_paused = true)]
async fn waiting_weak_reads_share_a_lease_query() {
    let mut cluster = Cluster::form(1, Style::Statement).await;
    cluster.start(2).await;
    let (first, learner) = (cluster.leader().await, Cluster::peer(2));
    let joined = first.member.join(node(2), learner, false, 30 * SECOND);
    joined.await.unwrap();
    cluster.network.isolate(node(2));
    tokio::time::sleep(3 * SECOND).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    let lease_rounds = || leader.member.status().counts.lease_rounds;
    let before = lease_rounds();
    let waiting = (0..500).map(|_| weak(leader));
    let permits = futures_util::future::join_all(waiting).await;
    let begun = lease_rounds();
    assert!((1..=3).contains(&(begun - before)), "{begun} - {before}");
    let waiting = permits.iter().map(|permit| leader.member.recheck(permit));
    let rechecked = futures_util::future::join_all(waiting).await;
    assert!(rechecked.iter().all(|again| *again == Ok(None)));
    assert!(
        (1..=3).contains(&(lease_rounds() - begun)),
        "the lease is queried again after the reads"
    );
}

#[tokio::test(start_paused = true)]
async fn weak_reads_are_served_only_by_the_leader() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await.id;
    cluster.agreed(0).await;
    for node in &cluster.nodes {
        let read = read(node, ReadLevel::Weak).await;
        if node.id == leader {
            read.unwrap();
        } else {
            let leader = Some(leader);
            assert_eq!(read.unwrap_err(), ReadError::NotLeader { leader });
        }
    }
}

async fn weak(node: &Node) -> ReadPermit {
    let permit = node.member.permit(ReadLevel::Weak, within(60 * SECOND));
    permit.await.unwrap()
}

/// Rule 42: results computed under a lease are returned only while the lease is valid, or if
/// nothing newer has been committed.
#[tokio::test(start_paused = true)]
async fn weak_read_whose_lease_expired_is_retried_as_linearizable() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let old = cluster.leader().await;
    old.push("a").await.unwrap();
    let permit = weak(old).await;
    assert_eq!(old.member.recheck(&permit).await, Ok(None));
    let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
    cluster.network.isolate(old.id);
    tokio::time::sleep(3 * SECOND).await;
    while via.send("b").await.is_err() {}
    let (again, ()) = tokio::join!(old.member.recheck(&permit), async {
        tokio::time::sleep(SECOND).await;
        cluster.network.heal();
    });
    let again = again.unwrap().expect("a newer entry is committed");
    assert_eq!(again.level, ReadLevel::Linearizable);
    assert!(again.at > permit.at);
    assert!(old.machine.lines().contains(&"b".to_owned()));
}

/// Rule 42: members may have different timeouts than the leader, for example during a rolling
/// change. The leader's lease is never longer than any follower's.
#[tokio::test(start_paused = true)]
async fn lease_is_not_longer_than_that_of_any_profile() {
    let mut cluster = Cluster::unformed(1, Style::Statement, Settings::wide(), 1).await;
    cluster.settings = Settings::fast();
    for id in [2, 3] {
        cluster.start(id).await;
    }
    cluster.bootstrap(3).await;
    let old = &cluster.nodes[0];
    let via = &cluster.nodes[1];
    while cluster.leader().await.id != old.id {
        let to = Some(old.id);
        // Ignore the result, because the loop checks the leader again.
        via.member.transfer(to, SECOND).await.ok();
    }
    old.push("a").await.unwrap();
    cluster.agreed(1).await;
    cluster.network.isolate(old.id);
    let since = tokio::time::Instant::now();
    while via.send("b").await.is_err() {}
    let lease = Duration::from_millis(Settings::wide().election_timeout_max_ms);
    assert!(since.elapsed() < lease, "{:?}", since.elapsed());
    let read = old.member.permit(ReadLevel::Weak, within(MS)).await;
    assert!(
        read.is_err(),
        "the old leader served {:?}",
        old.machine.lines()
    );
}

/// Rule 42: if the shortest lease has expired and the next heartbeat is not yet acknowledged, a
/// round confirms leadership.
#[tokio::test(start_paused = true)]
async fn a_weak_read_between_two_leases_waits_for_a_round() {
    let cluster = Cluster::form_with(3, Style::Statement, Settings::wide(), 1).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    let way = 40 * MS;
    cluster.network.set_latency(way);
    tokio::time::sleep(SECOND).await;
    let mut waited = Vec::new();
    for _ in 0..100 {
        let since = tokio::time::Instant::now();
        let permit = weak(leader).await;
        assert_eq!(leader.member.recheck(&permit).await, Ok(None));
        waited.push(since.elapsed());
        tokio::time::sleep(7 * MS).await;
    }
    assert!(waited.iter().all(|waited| *waited <= 5 * way), "{waited:?}");
    assert!(waited.contains(&Duration::ZERO), "{waited:?}");
}

/// Rule 42: a leadership transfer revokes the lease, because the new leader does not wait for it to
/// expire.
#[tokio::test(start_paused = true)]
async fn lease_does_not_outlive_a_leadership_transfer() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let old = cluster.leader().await;
    old.push("a").await.unwrap();
    cluster.agreed(1).await;
    let way = Duration::from_millis(20);
    cluster.network.set_latency(way);
    let next = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
    tokio::time::sleep(SECOND).await;
    let permit = weak(old).await;
    let hand_over = old.member.transfer(Some(next.id), SECOND);
    let meanwhile = async {
        // The lease lasts while the leader checks that the target responds.
        while tokio::time::timeout(MS, old.member.recheck(&permit)).await == Ok(Ok(None)) {
            tokio::time::sleep(MS).await;
        }
        let since = tokio::time::Instant::now();
        // The transfer message is in flight, but no vote request is, so no message tells the old
        // leader that it was replaced.
        tokio::time::sleep(way / 2).await;
        cluster.network.isolate(old.id);
        while next.push("b").await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let lease = Duration::from_millis(Settings::default().election_timeout_max_ms);
        assert!(since.elapsed() < lease / 2, "{:?}", since.elapsed());
        let late = tokio::time::timeout(way, old.member.recheck(&permit)).await;
        assert!(late.is_err(), "the read must not be confirmed: {late:?}");
        let new = old.member.permit(ReadLevel::Weak, within(way)).await;
        assert!(new.is_err(), "{new:?}");
        assert_eq!(old.member.role(), sqlrep_core::Role::Leader);
    };
    let (_, ()) = tokio::join!(hand_over, meanwhile);
}

/// Rule 42: an entry may be visible on a follower before the leader has applied it. A weak read
/// that arrives then must see it too.
#[tokio::test(start_paused = true)]
async fn weak_read_waits_for_entries_visible_on_followers() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    cluster.agreed(0).await;
    leader.machine.lines_max.store(0, Ordering::Release);
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id);
    let follower = follower.unwrap();
    let written = async {
        // Write sequentially, so that the two entries are not passed to the apply worker together.
        let second = async {
            until("the follower has the first line", || {
                follower.machine.lines() == ["a"]
            })
            .await;
            leader.push("b").await
        };
        tokio::join!(leader.push("a"), second)
    };
    let read = async {
        let shown = |lines: usize| move |node: &Node| node.machine.lines().len() == lines;
        until("the follower has both lines", || shown(2)(follower)).await;
        let read = leader.member.permit(ReadLevel::Weak, within(60 * SECOND));
        let mut read = std::pin::pin!(read);
        let early = tokio::time::timeout(SECOND, &mut read).await;
        assert!(early.is_err(), "{early:?}");
        leader.machine.lines_max.store(1, Ordering::Release);
        until("the leader has the first line", || shown(1)(leader)).await;
        let early = tokio::time::timeout(SECOND, &mut read).await;
        assert!(early.is_err(), "{early:?}");
        leader.machine.lines_max.store(u64::MAX, Ordering::Release);
        let permit = read.await.unwrap();
        assert!(shown(2)(leader));
        assert_eq!(leader.member.recheck(&permit).await, Ok(None));
    };
    let ((first, second), ()) = tokio::join!(written, read);
    assert_eq!(
        (first.unwrap().reply, second.unwrap().reply),
        ("1".to_owned(), "2".to_owned())
    );
}

/// Rule 42: a partitioned leader cannot confirm that a read's results are current, so it does not
/// return them.
#[tokio::test(start_paused = true)]
async fn a_weak_read_that_cannot_be_confirmed_fails() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let old = cluster.leader().await;
    let permit = old
        .member
        .permit(ReadLevel::Weak, within(5 * SECOND))
        .await
        .unwrap();
    cluster.network.isolate(old.id);
    tokio::time::sleep(SECOND).await;
    let error = old.member.recheck(&permit).await.unwrap_err();
    assert_eq!(error.retry(), Retry::Safe);
    assert!(
        matches!(
            error,
            ReadError::Timeout { .. } | ReadError::NotLeader { .. }
        ),
        "{error}"
    );
}

/// Rule 25: a reply without an entry is sent only after a later round has confirmed leadership, so
/// a deposed leader returns no stale data.
#[tokio::test(start_paused = true)]
async fn deposed_leader_returns_no_unconfirmed_reply() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        let old = cluster.leader().await;
        old.push("a").await.unwrap();
        assert_eq!(old.show().await.unwrap().reply, "a");
        cluster.network.isolate(old.id);
        // Only the round stops this request, because the leader hasn't yet missed its quorum.
        let unconfirmed = old.show().await.unwrap_err();
        assert_eq!(unconfirmed.retry(), Retry::Safe, "{unconfirmed}");
        let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
        while via.send("b").await.is_err() {}
        let rejected = old.show().await.unwrap_err();
        assert_eq!(rejected.retry(), Retry::Safe, "{rejected}");
        cluster.network.heal();
        cluster.agreed(2).await;
        let new = cluster.leader().await;
        assert!(new.show().await.unwrap().reply.starts_with("a,b"));
    }
}

/// Rule 25: a reply that was computed on top of an entry in flight waits for that entry, even if
/// leadership is confirmed earlier.
#[tokio::test(start_paused = true)]
async fn reply_waits_for_the_entry_in_flight_that_it_depends_on() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    cluster.agreed(0).await;
    leader.machine.lines_max.store(0, Ordering::Release);
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id);
    let follower = follower.unwrap();
    let shown = async {
        until("a follower has the line", || {
            follower.machine.lines() == ["a"]
        })
        .await;
        let mut show = std::pin::pin!(leader.show());
        let early = tokio::time::timeout(SECOND, &mut show).await;
        assert!(early.is_err(), "{early:?}");
        leader.machine.lines_max.store(u64::MAX, Ordering::Release);
        show.await
    };
    let (pushed, shown) = tokio::join!(leader.push("a"), shown);
    let (pushed, shown) = (pushed.unwrap(), shown.unwrap());
    assert_eq!((pushed.reply.as_str(), shown.reply.as_str()), ("1", "a"));
    assert!(shown.at >= pushed.at);
}

/// A partitioned leader still considers itself the leader, but its data becomes stale and fails the
/// freshness check.
#[tokio::test(start_paused = true)]
async fn freshness_applies_to_a_leader_too() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.push("one").await.unwrap();
    let bound = ReadBound {
        freshness: Some(SECOND),
        ..ReadBound::default()
    };
    let fresh = leader.member.permit(ReadLevel::None, bound).await;
    assert!(fresh.is_ok(), "{fresh:?}");
    cluster.network.isolate(leader.id);
    tokio::time::sleep(3 * SECOND).await;
    let stale = leader.member.permit(ReadLevel::None, bound).await;
    assert_eq!(stale.unwrap_err(), ReadError::Stale);
    let alone = Cluster::form(1, Style::Statement).await;
    let only = alone.leader().await;
    only.push("one").await.unwrap();
    tokio::time::sleep(3 * SECOND).await;
    let fresh = only.member.permit(ReadLevel::None, bound).await;
    assert!(fresh.is_ok(), "{fresh:?}");
}

/// A read replica serves its local state even without a leader, while a voter requires the leader.
#[tokio::test(start_paused = true)]
async fn auto_is_none_on_a_learner_and_weak_on_a_voter() {
    let mut cluster = Cluster::form(1, Style::Statement).await;
    cluster.start(2).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    let join = leader
        .member
        .join(node(2), Cluster::peer(2), false, 30 * SECOND);
    join.await.unwrap();
    cluster.agreed(1).await;
    let auto = async |id| {
        let member = &cluster.node(id).member;
        member.permit(ReadLevel::Auto, within(SECOND)).await
    };
    assert_eq!(auto(1).await.unwrap().level, ReadLevel::Weak);
    assert_eq!(auto(2).await.unwrap().level, ReadLevel::None);
    cluster.network.isolate(node(2));
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(auto(2).await.unwrap().level, ReadLevel::None);
    cluster.network.heal();
    let join = leader
        .member
        .join(node(2), Cluster::peer(2), true, 30 * SECOND);
    join.await.unwrap();
    let leader = Some(cluster.leader().await.id);
    assert_eq!(auto(2).await.unwrap_err(), ReadError::NotLeader { leader });
}

/// Rule 43: an index from another cluster is rejected at every level and on every node.
#[tokio::test(start_paused = true)]
async fn index_of_another_cluster_is_rejected() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let at = cluster.leader().await.push("a").await.unwrap().at;
    cluster.agreed(1).await;
    let (ours, theirs) = (cluster.nodes[0].member.status().cluster, ClusterId(77));
    for node in &cluster.nodes {
        for level in [ReadLevel::None, ReadLevel::Linearizable, ReadLevel::Strong] {
            let of = |cluster| ReadBound {
                at_least: Some((cluster, at.index)),
                ..within(SECOND)
            };
            let rejected = node.member.permit(level, of(theirs)).await.unwrap_err();
            assert_eq!(rejected, ReadError::OtherCluster { ours, theirs });
            node.member.permit(level, of(ours)).await.unwrap();
        }
    }
}

/// If there is no leader, clients get that error rather than a timeout, however short their
/// deadline is.
#[tokio::test(start_paused = true)]
async fn missing_leader_is_reported_instead_of_a_timeout() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let old = cluster.leader().await.id;
    for id in 1..=3 {
        cluster.network.isolate(node(id));
    }
    tokio::time::sleep(5 * SECOND).await;
    for node in &cluster.nodes {
        assert_eq!(node.member.status().leader, None, "node {}", node.id);
        let named = node.member.leader(Duration::from_millis(1)).await;
        assert!(named.is_err(), "{named:?}");
        for wait in [Duration::ZERO, Duration::from_micros(75), 2 * SECOND] {
            for level in [ReadLevel::Weak, ReadLevel::Linearizable, ReadLevel::Strong] {
                let result = node.member.permit(level, within(wait)).await;
                let result = result.unwrap_err().to_string();
                assert_eq!(result, "leader not found", "{level:?} on node {}", node.id);
            }
            // Skip the old leader, where a write is proposed and has an unknown outcome.
            if node.id != old {
                let request = ListRequest::Push("x".to_owned());
                let result = node.member.write(request, Route::Forward, wait).await;
                assert_eq!(result.unwrap_err().to_string(), "leader not found");
            }
        }
    }
}
