//! Calls between members.

use super::*;
use sqlrep_core::{Lane, PeerError};

fn request(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[tokio::test(start_paused = true)]
async fn every_member_can_call_every_member() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await;
    cluster.agreed(0).await;
    for from in &cluster.nodes {
        for to in &cluster.nodes {
            let response = from.member.call_peer(to.id, request("hello"), SECOND).await;
            let expected = format!("{} calls {}: hello", from.id, to.id);
            assert_eq!(response.unwrap(), expected);
        }
    }
    let stranger = cluster.nodes[0]
        .member
        .call_peer(node(9), request("hello"), SECOND);
    assert_eq!(stranger.await.unwrap_err().retry(), Retry::Safe);
}

/// A partition drops responses. The call fails before its deadline, and the error says whether it
/// was sent.
#[tokio::test(start_paused = true)]
async fn call_into_a_partition_is_ambiguous_and_the_next_is_not_sent() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await;
    let (from, to) = (&cluster.nodes[0], cluster.nodes[1].id);
    from.member
        .call_peer(to, request("before"), SECOND)
        .await
        .unwrap();
    cluster.network.cut(from.id, to);
    let lost = from
        .member
        .call_peer(to, request("lost"), 60 * SECOND)
        .await;
    assert_eq!(lost.unwrap_err().retry(), Retry::Ambiguous);
    let unsent = from
        .member
        .call_peer(to, request("unsent"), 60 * SECOND)
        .await;
    assert_eq!(unsent.unwrap_err().retry(), Retry::Safe);
    cluster.network.heal();
    from.member
        .call_peer(to, request("after"), SECOND)
        .await
        .unwrap();
}

/// A slow response does not delay other calls, and is not mistaken for a dead link.
#[tokio::test(start_paused = true)]
async fn slow_response_neither_blocks_other_calls_nor_closes_the_link() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await;
    let (from, to) = (cluster.nodes[0].member.clone(), cluster.nodes[1].id);
    let begun = tokio::time::Instant::now();
    let (slow, fast) = tokio::join!(from.call_peer(to, request("slow"), 60 * SECOND), async {
        let response = from.call_peer(to, request("fast"), 60 * SECOND).await;
        response.map(|_| begun.elapsed())
    });
    assert!(fast.unwrap() < SECOND);
    slow.unwrap();
    assert!(begun.elapsed() >= 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn calls_above_the_limit_are_rejected_immediately() {
    let mut settings = Settings::default();
    settings.client_calls_max = 3;
    let cluster = Cluster::form_with(3, Style::Statement, settings, 1).await;
    cluster.leader().await;
    let (from, to) = (cluster.nodes[0].member.clone(), cluster.nodes[1].id);
    let calls = (0..20).map(|_| {
        let from = from.clone();
        tokio::spawn(async move { from.call_peer(to, request("slow"), 60 * SECOND).await })
    });
    let (mut completed, mut rejected) = (0, 0);
    for call in calls.collect::<Vec<_>>() {
        match call.await.unwrap() {
            Ok(_) => completed += 1,
            Err(PeerError::Overloaded { .. }) => rejected += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(
        (3..=7).contains(&completed),
        "{completed} completed, {rejected} rejected"
    );
    assert_eq!(completed + rejected, 20);
    let large = Bytes::from(vec![0; Lane::Client.frame_bytes_max()]);
    let rejected = from.call_peer(to, large, SECOND).await.unwrap_err();
    assert_eq!(rejected.retry(), Retry::Useless, "{rejected}");
}

/// Waits until `wanted` requests are queued at `node`.
async fn waiting(node: &Node, wanted: usize) {
    for _ in 0..1000 {
        if node.member.status().waiting == wanted {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!(
        "{} requests are queued after 10 s",
        node.member.status().waiting
    );
}

/// A leader that reaches only one of four followers. Nothing is committed, and one entry occupies
/// its only in-flight slot, until the network heals.
struct Stuck {
    cluster: Cluster,
    leader: usize,
    via: usize,
    first: Writing,
}

type Writing = tokio::task::JoinHandle<Result<Written<String>, WriteError>>;

impl Stuck {
    async fn begin() -> Self {
        let mut settings = Settings::default();
        settings.in_flight_entries_max = 1;
        settings.election_timeout_min_ms = 60_000;
        settings.election_timeout_max_ms = 61_000;
        let cluster = Cluster::form_with(5, Style::Statement, settings, 9).await;
        let leader = cluster.leader().await;
        leader.push("before").await.unwrap();
        let others: Vec<_> = (0..5)
            .filter(|at| cluster.nodes[*at].id != leader.id)
            .collect();
        for far in &others[1..] {
            cluster.network.cut(leader.id, cluster.nodes[*far].id);
        }
        let via = &cluster.nodes[others[0]];
        let first = write(via, "first", 50 * SECOND);
        while leader.member.status().in_flight == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let leader = (0..5).find(|at| !others.contains(at)).unwrap();
        Self {
            via: others[0],
            cluster,
            leader,
            first,
        }
    }

    fn leader(&self) -> &Node {
        &self.cluster.nodes[self.leader]
    }

    /// Starts a write that a follower forwards.
    fn write(&self, line: &str, wait_max: Duration) -> Writing {
        write(&self.cluster.nodes[self.via], line, wait_max)
    }
}

fn write(via: &Node, line: &str, wait_max: Duration) -> Writing {
    let (member, request) = (via.member.clone(), ListRequest::Push(line.to_owned()));
    tokio::spawn(async move { member.write(request, Route::Forward, wait_max).await })
}

/// When a client cancels a forwarded write, the write is withdrawn from the leader's queue and
/// never executed.
#[tokio::test(start_paused = true)]
async fn cancelled_write_is_withdrawn_from_the_leader() {
    let stuck = Stuck::begin().await;
    let gone = stuck.write("gone", 50 * SECOND);
    let stays = stuck.write("stays", 50 * SECOND);
    waiting(stuck.leader(), 2).await;
    gone.abort();
    waiting(stuck.leader(), 1).await;
    stuck.cluster.network.heal();
    for write in [stuck.first, stays] {
        write.await.unwrap().unwrap();
    }
    let lines = stuck.cluster.agreed(3).await;
    assert_eq!(lines, ["before", "first", "stays"]);
}

/// A forwarded write carries its deadline. The leader rejects a write with a short deadline early
/// enough for the rejection to be definite, and honors a deadline that is longer than its own
/// defaults.
#[tokio::test(start_paused = true)]
async fn leader_honors_the_deadline_of_a_forwarded_write() {
    let stuck = Stuck::begin().await;
    let began = tokio::time::Instant::now();
    let short = stuck.write("short", 2 * SECOND);
    let long = stuck.write("long", 45 * SECOND);
    waiting(stuck.leader(), 2).await;
    let rejected = short.await.unwrap().unwrap_err();
    assert_eq!(rejected.retry(), Retry::Safe, "{rejected}");
    assert!(began.elapsed() <= 2 * SECOND, "{:?}", began.elapsed());
    assert_eq!(stuck.leader().member.status().waiting, 1);
    tokio::time::sleep_until(began + 40 * SECOND).await;
    assert_eq!(stuck.leader().member.status().waiting, 1);
    stuck.cluster.network.heal();
    for write in [stuck.first, long] {
        write.await.unwrap().unwrap();
    }
    let lines = stuck.cluster.agreed(3).await;
    assert_eq!(lines, ["before", "first", "long"]);
}

/// An autoscaler replaces read replicas for years, and each has a new ID.
#[tokio::test(start_paused = true)]
async fn removed_members_leave_no_tasks_behind() {
    let mut cluster = Cluster::form(1, Style::Statement).await;
    let leader = cluster.leader().await.member.clone();
    let runtime = tokio::runtime::Handle::current().metrics();
    let mut tasks = Vec::new();
    for id in 2..8 {
        cluster.start(id).await;
        let joined = leader.join(node(id), Cluster::peer(id), false, 30 * SECOND);
        joined.await.unwrap();
        let called = leader.call_peer(node(id), request("hello"), SECOND);
        called.await.unwrap();
        leader.remove(node(id), 30 * SECOND).await.unwrap();
        cluster.nodes.pop().unwrap().member.stop().await;
        tokio::time::sleep(60 * SECOND).await;
        tasks.push(runtime.num_alive_tasks());
    }
    assert_eq!(tasks, [tasks[0]; 6]);
}
