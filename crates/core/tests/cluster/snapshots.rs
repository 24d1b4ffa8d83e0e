//! Snapshot transfers that are slow, stalled, interrupted or superseded.

use super::*;
use sqlrep_core::{
    FrameSender, Lane, Link, SnapshotKind, SnapshotSource, StateMachine, TransportError,
};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Fifty windows of chunks, each of which takes a round trip.
const LINES: usize = 1600;

/// Returns a cluster in which one member needs a snapshot of [`LINES`] chunks, which takes about
/// two seconds on a slow network.
async fn one_lagging(settings: Settings) -> (Cluster, usize, usize) {
    let cluster = Cluster::form_with(3, Style::Statement, settings, 1).await;
    falls_behind(cluster, LINES).await
}

/// Partitions one member of `cluster` until it needs a snapshot of slightly more than `lines`
/// chunks. Returns the positions of the leader and of that member in `cluster.nodes`.
pub(crate) async fn falls_behind(cluster: Cluster, lines: usize) -> (Cluster, usize, usize) {
    let leader = cluster.leader().await;
    cluster.agreed(0).await;
    let lagging = cluster
        .nodes
        .iter()
        .find(|node| node.id != leader.id)
        .unwrap();
    cluster.network.isolate(lagging.id);
    let pushes = (0..lines).map(|n| {
        let member = leader.member.clone();
        let push = ListRequest::Push(n.to_string());
        tokio::spawn(async move { member.write(push, Route::Here, 5 * SECOND).await })
    });
    for push in pushes.collect::<Vec<_>>() {
        push.await.unwrap().unwrap();
    }
    for line in ["a", "b", "c", "d"] {
        leader.push(line).await.unwrap();
    }
    leader.member.checkpoint(true).await.unwrap();
    while leader.member.status().purged.is_none() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let at = |id| cluster.nodes.iter().position(|node| node.id == id).unwrap();
    let (leader, lagging) = (at(leader.id), at(lagging.id));
    (cluster, leader, lagging)
}

pub(crate) fn short_log() -> Settings {
    let mut settings = Settings::default();
    settings.log_retention_entries = 1;
    settings
}

/// Writes a line and forces a checkpoint, `rounds` times.
pub(crate) async fn write_and_checkpoint(leader: &Node, rounds: usize, line: &str) {
    for _ in 0..rounds {
        leader.push(line).await.unwrap();
        leader.member.checkpoint(true).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn floor(node: &Node) -> Option<LogIndex> {
    node.member.status().floor
}

/// Rules 17 and 18: a transfer continues as long as bytes are acknowledged. The log entries after
/// the snapshot are retained in the meantime, so one snapshot is enough.
#[tokio::test(start_paused = true)]
async fn long_transfer_completes_and_the_log_after_it_is_retained() {
    let (cluster, leader, lagging) = one_lagging(short_log()).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    cluster.network.set_latency(Duration::from_millis(20));
    let held = leader.member.status().applied.unwrap().index;
    cluster.network.heal();
    tokio::time::sleep(SECOND).await;
    write_and_checkpoint(leader, 5, "on").await;
    assert_eq!(
        lagging.machine.installs.load(Ordering::Relaxed),
        0,
        "the transfer is still in progress"
    );
    assert!(
        floor(leader) <= Some(held),
        "the entries after {:?} are still needed",
        held
    );
    cluster.agreed(LINES + 9).await;
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// Rules 11 and 18: once acknowledgements stop and the resume period has passed, the transfer ends
/// and releases the log.
#[tokio::test(start_paused = true)]
async fn a_stalled_transfer_ends() {
    let mut settings = short_log();
    settings.snapshot_resume_ms = 15_000;
    let (cluster, leader, lagging) = one_lagging(settings).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    cluster.network.set_latency(Duration::from_millis(20));
    let held = leader.member.status().applied.unwrap().index;
    cluster.network.heal();
    tokio::time::sleep(SECOND).await;
    cluster.network.cut_one_way(lagging.id, leader.id);
    write_and_checkpoint(leader, 10, "on").await;
    tokio::time::sleep(11 * SECOND).await;
    write_and_checkpoint(leader, 5, "on").await;
    assert!(floor(leader) <= Some(held), "the transfer may still resume");
    tokio::time::sleep(5 * SECOND).await;
    write_and_checkpoint(leader, 5, "on").await;
    assert!(floor(leader) > Some(held), "{:?}", leader.member.status());
    cluster.network.heal();
    cluster.agreed(LINES + 24).await;
}

/// Rule 17: a transfer retains the log only up to a limit. Beyond that, the log is purged and
/// another snapshot follows.
#[tokio::test(start_paused = true)]
async fn transfer_that_retains_too_much_log_is_abandoned() {
    let mut settings = short_log();
    settings.log_retention_max_bytes = 1 << 20;
    let (cluster, leader, lagging) = one_lagging(settings).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    cluster.network.set_latency(Duration::from_millis(20));
    let held = leader.member.status().applied.unwrap().index;
    cluster.network.heal();
    tokio::time::sleep(Duration::from_millis(500)).await;
    let large = "x".repeat(600 << 10);
    write_and_checkpoint(leader, 5, &large).await;
    assert_eq!(
        lagging.machine.installs.load(Ordering::Relaxed),
        0,
        "the transfer is still in progress"
    );
    assert!(floor(leader) > Some(held), "{:?}", leader.member.status());
    // Lower the latency, because the second snapshot waits for an offer every few lines.
    cluster.network.set_latency(Duration::from_millis(5));
    cluster.agreed(LINES + 9).await;
    assert!(lagging.machine.installs.load(Ordering::Relaxed) >= 2);
}

/// Rule 17: when a former leader installs a snapshot, the holds of its own transfers are cancelled,
/// and its log continues after the snapshot.
#[tokio::test(start_paused = true)]
async fn installing_a_snapshot_cancels_a_former_leaders_holds() {
    let mut settings = short_log();
    // A hold outlives its transfer by two rounds.
    settings.checkpoint_every_ms = 15_000;
    let (cluster, former, _) = one_lagging(settings).await;
    let former = &cluster.nodes[former];
    cluster.network.set_latency(Duration::from_millis(20));
    cluster.network.heal();
    tokio::time::sleep(SECOND).await;
    let held = former.member.status().floor;
    assert!(former.member.status().counts.snapshot_sent_bytes > 0);
    cluster.network.isolate(former.id);
    cluster.network.set_latency(Duration::from_millis(1));
    let others = || cluster.nodes.iter().filter(|node| node.id != former.id);
    let leads = |node: &&Node| node.member.role() == sqlrep_core::Role::Leader;
    until("another node is the leader", || {
        others().any(|node| leads(&node))
    })
    .await;
    let next = others().find(leads).unwrap();
    next.send("first").await.unwrap();
    write_and_checkpoint(next, 5, "on").await;
    assert!(floor(next) > held);
    cluster.network.heal();
    until("the former leader has a snapshot", || {
        former.machine.installs.load(Ordering::Relaxed) > 0
    })
    .await;
    next.push("after the snapshot").await.unwrap();
    assert_eq!(
        cluster.agreed(LINES + 11).await.last().unwrap(),
        "after the snapshot"
    );
}

/// Rules 5 and 29: a node that has installed a snapshot responds to a retry like the other nodes.
#[tokio::test(start_paused = true)]
async fn snapshot_includes_idempotency_keys() {
    let (cluster, leader, lagging) = one_lagging(short_log()).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    let write = |node: &Node| {
        let (member, request) = (node.member.clone(), ListRequest::Push("keyed".to_owned()));
        let key = Some(IdempotencyKey::new("k").unwrap());
        async move {
            let route = Route::Forward;
            member.write_keyed(request, key, route, 20 * SECOND).await
        }
    };
    let first = write(leader).await.unwrap();
    write_and_checkpoint(leader, 3, "on").await;
    cluster.network.heal();
    cluster.agreed(LINES + 8).await;
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
    leader
        .member
        .transfer(Some(lagging.id), 5 * SECOND)
        .await
        .unwrap();
    while lagging.member.status().leader != Some(lagging.id) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let retry = write(lagging).await.unwrap();
    assert_eq!((retry.reply, retry.at), (first.reply, first.at));
    assert!(retry.replayed && retry.by == lagging.id);
}

/// Breaks the snapshot links of all members after a given number of frames, and counts the frames.
#[derive(Default)]
pub(crate) struct Breaks {
    /// The number of frames after which each successive link breaks. The last number applies to all
    /// further links.
    frames: Mutex<Vec<usize>>,
    /// Whether a link breaks without the receiver noticing.
    are_silent: AtomicBool,
    /// The silently broken links, which are kept open.
    kept: Mutex<Vec<Box<dyn FrameSender>>>,
    /// The number of frames sent on each link, including the header.
    taken: Mutex<Vec<usize>>,
}

struct Breaking {
    transport: ChannelTransport,
    breaks: Arc<Breaks>,
}

struct BreakingSender {
    /// `None` once the link is broken.
    sender: Option<Box<dyn FrameSender>>,
    link: usize,
    left: usize,
    breaks: Arc<Breaks>,
}

#[async_trait]
impl FrameSender for BreakingSender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        if self.left == 0 {
            // Let the frames in flight arrive and be acknowledged first.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let broken = self.sender.take();
            if self.breaks.are_silent.load(Ordering::Acquire) {
                self.breaks.kept.lock().unwrap().extend(broken);
            }
        }
        let Some(sender) = &mut self.sender else {
            return Err(TransportError::Unreachable {
                address: "there".to_owned(),
                source: std::io::ErrorKind::ConnectionReset.into(),
            });
        };
        self.left -= 1;
        self.breaks.taken.lock().unwrap()[self.link] += 1;
        sender.send(frame).await
    }
}

#[async_trait]
impl Transport for Breaking {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let link = self.transport.connect(node, peer, lane).await?;
        if lane != Lane::Snapshot {
            return Ok(link);
        }
        let mut taken = self.breaks.taken.lock().unwrap();
        let frames = self.breaks.frames.lock().unwrap();
        let left = frames.get(taken.len()).or(frames.last());
        let left = left.copied().unwrap_or(usize::MAX);
        taken.push(0);
        Ok(Link {
            sender: Box::new(BreakingSender {
                sender: Some(link.sender),
                link: taken.len() - 1,
                left,
                breaks: self.breaks.clone(),
            }),
            receiver: link.receiver,
        })
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }

    fn close(&self) {
        self.transport.close();
    }
}

/// Returns a cluster with one member that needs a snapshot, over links that break after the given
/// numbers of frames.
pub(crate) async fn lagging_with_breaks(frames: &[usize]) -> (Cluster, usize, usize, Arc<Breaks>) {
    let mut cluster = Cluster::unformed(0, Style::Statement, short_log(), 1).await;
    let breaks = Arc::new(Breaks::default());
    *breaks.frames.lock().unwrap() = frames.to_vec();
    for id in 1..=3 {
        let breaks = breaks.clone();
        let breaking = |transport| Breaking { transport, breaks };
        cluster.start_with_transport(id, breaking).await;
    }
    cluster.bootstrap(3).await;
    let (cluster, leader, lagging) = falls_behind(cluster, 8).await;
    (cluster, leader, lagging, breaks)
}

/// Returns a cluster whose first transfer broke after `frames` frames and whose leadership was then
/// transferred, with the positions of the new leader and of the lagging member, which is still
/// partitioned.
pub(crate) async fn broken_then_transferred(frames: usize) -> (Cluster, usize, usize, Arc<Breaks>) {
    let (cluster, leader, lagging, breaks) = lagging_with_breaks(&[frames, usize::MAX]).await;
    // The third of the positions 0, 1 and 2.
    let next = 3 - leader - lagging;
    let [leader, next_one, lagging_node] = [leader, next, lagging].map(|at| &cluster.nodes[at]);
    cluster.network.heal();
    until("the first link breaks", || taken(&breaks) == [frames]).await;
    cluster.network.isolate(lagging_node.id);
    next_one.member.checkpoint(true).await.unwrap();
    until("purged", || next_one.member.status().purged.is_some()).await;
    let handed = leader.member.transfer(Some(next_one.id), 5 * SECOND).await;
    handed.unwrap();
    until("the target is the leader", || {
        next_one.member.status().leader == Some(next_one.id)
    })
    .await;
    next_one.push("next").await.unwrap();
    next_one.member.checkpoint(true).await.unwrap();
    (cluster, next, lagging, breaks)
}

/// Returns the number of chunks and bytes in the leader's newest snapshot.
pub(crate) fn snapshot_size(leader: &Node) -> (usize, u64) {
    let mut source = leader
        .machine
        .snapshot(SnapshotKind::Newest)
        .unwrap()
        .unwrap();
    let (mut chunks, mut bytes) = (0, 0);
    while let Some(chunk) = source.next().unwrap() {
        chunks += 1;
        bytes += chunk.len() as u64;
    }
    (chunks, bytes)
}

pub(crate) fn taken(breaks: &Breaks) -> Vec<usize> {
    breaks.taken.lock().unwrap().clone()
}

/// Rule 11: a transfer that breaks after any chunk resumes there, and the second link carries only
/// the remainder.
#[tokio::test(start_paused = true)]
async fn transfer_resumes_after_the_last_received_chunk() {
    for break_after in 1.. {
        let (cluster, leader, lagging, breaks) =
            lagging_with_breaks(&[1 + break_after, usize::MAX]).await;
        let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
        let (chunks, bytes) = snapshot_size(leader);
        assert_eq!(chunks, 8 + 4 + 2);
        cluster.network.heal();
        cluster.agreed(12).await;
        let counts = leader.member.status().counts;
        assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
        if break_after > chunks {
            assert_eq!(
                taken(&breaks),
                [1 + chunks + 1],
                "the link should not break"
            );
            assert_eq!(counts.snapshot_resumes, 0);
            break;
        }
        let rest = chunks - break_after;
        assert_eq!(taken(&breaks), [1 + break_after, 1 + rest + 1]);
        assert_eq!(counts.snapshot_resumes, 1, "after chunk {break_after}");
        // The link broke before the next frame was sent, so no chunk was sent twice.
        let lost = counts.snapshot_sent_bytes - bytes;
        assert_eq!(lost, 0, "after chunk {break_after}");
    }
}

/// Rule 11: a transfer completes even if each link carries only one chunk, and even if the receiver
/// does not notice the breaks.
#[tokio::test(start_paused = true)]
async fn transfer_resumes_as_often_as_necessary() {
    for silent in [false, true] {
        let (cluster, leader, lagging, breaks) = lagging_with_breaks(&[2]).await;
        breaks.are_silent.store(silent, Ordering::Release);
        let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
        let (chunks, bytes) = snapshot_size(leader);
        cluster.network.heal();
        tokio::time::sleep(30 * SECOND).await;
        cluster.agreed(12).await;
        assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
        assert_eq!(taken(&breaks), vec![2; chunks + 1]);
        assert_eq!(leader.member.status().counts.snapshot_sent_bytes, bytes);
    }
}

/// Rules 3 and 11: if the partial data is corrupt, the transfer restarts from the beginning.
#[tokio::test(start_paused = true)]
async fn transfer_restarts_if_the_partial_data_is_damaged() {
    let (cluster, leader, lagging, breaks) = lagging_with_breaks(&[6, usize::MAX]).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    let (chunks, _) = snapshot_size(leader);
    lagging
        .machine
        .faults
        .fails_verification
        .store(true, Ordering::Release);
    cluster.network.heal();
    cluster.agreed(12).await;
    assert_eq!(taken(&breaks), [6, 1 + chunks + 1]);
    assert_eq!(leader.member.status().counts.snapshot_resumes, 0);
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// Rule 11: neither side keeps a transfer forever. After the resume period, a new state is sent
/// from the beginning.
#[tokio::test(start_paused = true)]
async fn transfer_restarts_after_the_resume_period() {
    let (cluster, leader, lagging, breaks) = lagging_with_breaks(&[6, usize::MAX]).await;
    let (leader, lagging) = (&cluster.nodes[leader], &cluster.nodes[lagging]);
    let held = leader.member.status().applied.unwrap().index;
    cluster.network.heal();
    until("the first link breaks", || taken(&breaks) == [6]).await;
    cluster.network.isolate(lagging.id);
    write_and_checkpoint(leader, 5, "on").await;
    assert!(floor(leader) <= Some(held), "the transfer may still resume");
    let resume = Duration::from_millis(cluster.settings.snapshot_resume_ms);
    tokio::time::sleep(resume + 5 * SECOND).await;
    write_and_checkpoint(leader, 5, "on").await;
    assert!(floor(leader) > Some(held), "{:?}", leader.member.status());
    let (chunks, _) = snapshot_size(leader);
    cluster.network.heal();
    cluster.agreed(22).await;
    assert_eq!(taken(&breaks), [6, 1 + chunks + 1]);
    assert_eq!(leader.member.status().counts.snapshot_resumes, 0);
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// Rule 11: partial data from one leader is not treated as the start of another leader's snapshot.
#[tokio::test(start_paused = true)]
async fn transfer_from_another_leader_starts_from_the_beginning() {
    let (cluster, next, lagging, breaks) = broken_then_transferred(6).await;
    let (next, lagging) = (&cluster.nodes[next], &cluster.nodes[lagging]);
    cluster.network.heal();
    cluster.agreed(13).await;
    let (chunks, _) = snapshot_size(next);
    assert_eq!(taken(&breaks), [6, 1 + chunks + 1]);
    assert_eq!(next.member.status().counts.snapshot_resumes, 0);
    assert_eq!(lagging.machine.installs.load(Ordering::Relaxed), 1);
}

/// A follower that lost what it has acknowledged would count as having an outdated directory.
#[tokio::test(start_paused = true)]
async fn a_redundant_snapshot_is_acknowledged_only_once_its_entries_are_synced() {
    let lab = lab::Lab::form((3, 0), 1, |_, it| it.settings = short_log()).await;
    let (leader, log) = (lab.node(1), &lab.traits[&3].log);
    let matched = || leader.member.status().members[&node(3)].matched;
    let synced = matched();
    *log.synced.lock().unwrap() = synced;
    log.stall(30 * SECOND);
    let (one, other) = tokio::join!(leader.push("a"), async {
        tokio::task::yield_now().await;
        leader
            .member
            .permit(ReadLevel::Strong, ReadBound::default())
            .await
    });
    assert!(one.is_ok() && other.is_ok());
    leader.member.checkpoint(true).await.unwrap();
    tokio::time::sleep(20 * SECOND).await;
    assert!(leader.member.status().counts.snapshot_sent_bytes > 0);
    assert_eq!(lab.node(3).machine.installs.load(Ordering::Relaxed), 0);
    assert_eq!(matched(), synced);
    *log.synced.lock().unwrap() = None;
    until("the follower acknowledges", || matched() > synced).await;
}
