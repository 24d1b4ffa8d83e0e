//! Detection and repair of a member whose state differs from the others (safety rules 16 (repair
//! below Raft) and 31 (divergence)).

use super::*;
use sqlrep_core::{FrameSender, Lane, Link, Mismatch, StateMachine, Transport, TransportError};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// Makes the node report a checksum mismatch when it applies its next entry.
pub(crate) fn report_mismatch(node: &Node) {
    let index = node.member.status().applied.unwrap().index;
    let (ours, recorded) = (1, 2);
    *node.machine.mismatch.lock().unwrap() = Some(Mismatch {
        index,
        ours,
        recorded,
    });
}

async fn three() -> (Cluster, NodeId) {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    cluster.agreed(1).await;
    let id = leader.id;
    (cluster, id)
}

fn others(cluster: &Cluster, not: NodeId) -> Vec<&Node> {
    cluster.nodes.iter().filter(|node| node.id != not).collect()
}

pub(crate) async fn repaired(node: &Node) {
    until("repaired", || {
        let status = node.member.status();
        status.counts.repairs == 1 && status.out_of_service.is_none()
    })
    .await;
}

/// Rules 16 and 31: a follower that differs from the other two members has diverged, and gets the
/// leader's state.
#[tokio::test(start_paused = true)]
async fn follower_in_the_minority_is_repaired() {
    let (cluster, leader) = three().await;
    let faulty = others(&cluster, leader)[0];
    faulty.machine.corrupt();
    report_mismatch(faulty);
    cluster.leader().await.push("b").await.unwrap();
    repaired(faulty).await;
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    let read = faulty
        .member
        .permit(ReadLevel::Linearizable, ReadBound::default());
    read.await.unwrap();
    let healthy = others(&cluster, faulty.id);
    assert!(
        healthy
            .iter()
            .all(|node| node.member.status().counts.repairs == 0)
    );
}

/// Rule 31: a leader in the minority detects its divergence from another member's comparison,
/// transfers leadership, and is repaired by the new leader.
#[tokio::test(start_paused = true)]
async fn leader_in_the_minority_is_repaired() {
    let (cluster, leader) = three().await;
    let faulty = cluster.leader().await;
    faulty.machine.corrupt();
    report_mismatch(others(&cluster, leader)[0]);
    faulty.push("b").await.unwrap();
    repaired(faulty).await;
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    assert_ne!(cluster.leader().await.id, leader);
    let asker = others(&cluster, leader)[0].member.status();
    assert!(asker.counts.trials > 0 && asker.counts.repairs == 0);
}

/// Rule 31: a member that finds corrupt pages is quarantined regardless of the other members'
/// checksums.
#[tokio::test(start_paused = true)]
async fn member_with_corrupt_pages_is_repaired_without_a_comparison() {
    let (cluster, leader) = three().await;
    let nodes = others(&cluster, leader);
    cluster.network.isolate(nodes[1].id);
    let faulty = nodes[0];
    faulty.machine.damaged.store(true, Ordering::Release);
    report_mismatch(faulty);
    cluster.leader().await.push("b").await.unwrap();
    repaired(faulty).await;
    assert!(!faulty.machine.damaged.load(Ordering::Acquire));
    cluster.network.heal();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// Rule 31: while the deciding voter is unreachable, no node is quarantined and no suspected state
/// is sent.
#[tokio::test(start_paused = true)]
async fn decision_waits_for_the_third_voter() {
    let (cluster, leader) = three().await;
    let (faulty, third) = (others(&cluster, leader)[0], others(&cluster, leader)[1]);
    cluster.network.isolate(third.id);
    faulty.machine.corrupt();
    report_mismatch(faulty);
    cluster.leader().await.push("b").await.unwrap();
    until("the node is suspected", || {
        faulty.member.status().in_doubt.is_some()
    })
    .await;
    tokio::time::sleep(30 * SECOND).await;
    assert_eq!(faulty.member.status().out_of_service, None);
    assert!(faulty.member.status().in_doubt.is_some());
    cluster.network.heal();
    repaired(faulty).await;
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    let all = cluster.nodes.iter();
    assert!(
        all.clone()
            .all(|node| node.member.status().in_doubt.is_none())
    );
}

/// Rule 31: a suspected leader sends no repair until its own state has been confirmed.
#[tokio::test(start_paused = true)]
async fn suspected_leader_sends_no_repair() {
    let (cluster, leader) = three().await;
    let (faulty, third) = (others(&cluster, leader)[0], others(&cluster, leader)[1]);
    cluster.network.isolate(third.id);
    let leader = cluster.leader().await;
    faulty.machine.corrupt();
    report_mismatch(leader);
    leader.push("b").await.unwrap();
    until("the leader is suspected", || {
        leader.member.status().in_doubt.is_some()
    })
    .await;
    faulty.member.distrust(&sqlrep_core::MachineError::new(
        std::io::Error::other("a page is damaged"),
        Retry::Useless,
    ));
    tokio::time::sleep(30 * SECOND).await;
    assert!(leader.member.status().in_doubt.is_some());
    assert!(faulty.member.status().out_of_service.is_some());
    assert_eq!(faulty.member.status().counts.repairs, 0);
    cluster.network.heal();
    repaired(faulty).await;
    assert_eq!(leader.member.status().counts.repairs, 0);
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// Rule 31: without a majority, the leader's state wins.
#[tokio::test(start_paused = true)]
async fn leader_wins_in_a_two_member_cluster() {
    let cluster = Cluster::form(2, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    cluster.agreed(1).await;
    let faulty = others(&cluster, leader.id)[0];
    faulty.machine.corrupt();
    report_mismatch(faulty);
    leader.push("b").await.unwrap();
    repaired(faulty).await;
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    assert_eq!(leader.member.status().counts.repairs, 0);
}

/// Rule 32: a different library may produce different bytes without being wrong. The node adopts
/// the leader's state, which counts as a repair, but stays in service and records no quarantine.
#[tokio::test(start_paused = true)]
async fn node_with_another_engine_adopts_the_leaders_state_and_stays_in_service() {
    let (cluster, leader) = three().await;
    let faulty = others(&cluster, leader)[0];
    faulty.machine.engine.store(7, Ordering::Release);
    faulty.machine.corrupt();
    report_mismatch(faulty);
    cluster.leader().await.push("b").await.unwrap();
    let (mut service, mut is_reported) = (0, false);
    until("the state is replaced", || {
        let status = faulty.member.status();
        assert_eq!(status.out_of_service, None);
        assert_eq!(faulty.machine.distrusted(), None);
        let reason = faulty.member.distrust_reason();
        is_reported |= reason.is_some_and(|why| why.contains("will be replaced"));
        service += 1;
        status.counts.repairs == 1
    })
    .await;
    assert!(
        service > 1,
        "the status must be checked before the repair too"
    );
    assert!(is_reported, "the change feed must not trust this state");
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    assert_eq!(faulty.machine.installs.load(Ordering::Relaxed), 1);
}

/// Repairs between engines are a minute apart, which is too long for a node that is out of service.
#[tokio::test(start_paused = true)]
async fn quarantine_ends_the_pause_after_a_repair_between_engines() {
    let (cluster, leader) = three().await;
    let faulty = others(&cluster, leader)[0];
    let started = tokio::time::Instant::now();
    for (repairs, engine) in [(1, 7), (2, 0)] {
        faulty.machine.engine.store(engine, Ordering::Release);
        faulty.machine.corrupt();
        report_mismatch(faulty);
        cluster.leader().await.push("b").await.unwrap();
        until("the state is replaced", || {
            faulty.member.status().counts.repairs == repairs
        })
        .await;
        // The task that requests repairs notices the end of this one.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(started.elapsed() < Duration::from_secs(30));
    assert_eq!(cluster.agreed(3).await, ["a", "b", "b"]);
}

/// A quarantine persists across a restart, so the node is repaired before it serves requests.
#[tokio::test(start_paused = true)]
async fn quarantined_state_is_not_served_after_a_restart() {
    let mut cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    cluster.agreed(1).await;
    let leader = leader.id;
    let faulty = others(&cluster, leader)[0].id;
    let at = cluster
        .nodes
        .iter()
        .position(|node| node.id == faulty)
        .unwrap();
    let Node {
        machine,
        log,
        member,
        ..
    } = cluster.nodes.remove(at);
    member.stop().await;
    drop(member);
    machine.corrupt();
    let machine = List::on(Style::Statement, machine.durable_state()).distrusting("found wrong");
    let node = cluster.start_on(faulty.get(), Arc::new(machine), log).await;
    let status = node.member.status();
    assert_eq!(status.out_of_service.as_deref(), Some("found wrong"));
    let read = node
        .member
        .permit(ReadLevel::None, ReadBound::default())
        .await;
    assert_eq!(read.unwrap_err(), ReadError::Quarantined);
    repaired(node).await;
    assert_eq!(cluster.agreed(1).await, ["a"]);
}

/// Rule 16: when a state is repeatedly replaced during writes, no entry is missed or applied twice.
#[tokio::test(start_paused = true)]
async fn no_entry_is_lost_between_a_repair_and_the_log() {
    for seed in seeds(12) {
        let cluster = Cluster::form_with(3, Style::Statement, Settings::default(), seed).await;
        let leader = cluster.leader().await;
        leader.push("0").await.unwrap();
        cluster.agreed(1).await;
        let faulty = others(&cluster, leader.id)[0];
        let mut repairs = 0;
        for line in 1..=150 {
            if faulty.member.status().counts.repairs == repairs && line % 10 == 0 {
                faulty.machine.corrupt();
                faulty.member.distrust(&sqlrep_core::MachineError::new(
                    std::io::Error::other("a page is damaged"),
                    Retry::Useless,
                ));
                repairs += 1;
            }
            leader.push(&line.to_string()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(7 * seed)).await;
        }
        until("repaired", || {
            faulty.member.status().out_of_service.is_none()
        })
        .await;
        let lines: Vec<String> = (0..=150).map(|line| line.to_string()).collect();
        assert_eq!(cluster.agreed(lines.len()).await, lines, "seed {seed}");
        assert!(repairs > 0, "seed {seed}");
    }
}

/// All members have the same checksum. An unreachable member makes the result inconclusive, and is
/// queried again until it returns.
#[tokio::test(start_paused = true)]
async fn comparison_reports_equal_or_inconclusive() {
    let (cluster, leader) = three().await;
    let asking = others(&cluster, leader)[0];
    let found = asking.member.compare(30 * SECOND).await;
    assert_eq!((found.equal(), found.members.len()), (Some(true), 3));
    assert_eq!(
        found.index,
        asking.member.status().applied.map(|id| id.index)
    );
    let away = others(&cluster, leader)[1].id;
    cluster.network.isolate(away);
    let found = asking.member.compare(30 * SECOND).await;
    assert_eq!(found.equal(), None);
    let missing = found.members.iter().find(|one| one.node == away).unwrap();
    assert_eq!((missing.checksum, missing.in_service), (None, None));
    let later = async {
        tokio::time::sleep(2 * SECOND).await;
        cluster.network.heal();
    };
    let (found, ()) = tokio::join!(asking.member.compare(60 * SECOND), later);
    assert_eq!(
        found.equal(),
        Some(true),
        "the missing member should be queried again"
    );
}

/// Rule 31: a member whose checksum differs in a comparison detects its own divergence and is
/// repaired.
#[tokio::test(start_paused = true)]
async fn comparison_triggers_the_repair_of_a_diverged_member() {
    let (cluster, leader) = three().await;
    let faulty = others(&cluster, leader)[0];
    faulty.machine.corrupt();
    let found = cluster.leader().await.member.compare(30 * SECOND).await;
    assert_eq!(found.equal(), Some(false));
    repaired(faulty).await;
    let found = faulty.member.compare(30 * SECOND).await;
    assert_eq!(found.equal(), Some(true), "{found:?}");
}

/// Can reject links on the append lane, and can stall the first snapshot link after its header.
#[derive(Clone)]
struct LinkFilter {
    appends_rejected: Arc<AtomicBool>,
    held: watch::Sender<bool>,
    first: Arc<AtomicBool>,
}

struct Gated {
    transport: ChannelTransport,
    gate: LinkFilter,
}

struct HeldSender {
    sender: Box<dyn FrameSender>,
    header_is_sent: bool,
    held: watch::Receiver<bool>,
}

#[async_trait]
impl FrameSender for HeldSender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        if std::mem::replace(&mut self.header_is_sent, true) {
            self.held.wait_for(|held| !held).await.unwrap();
        }
        self.sender.send(frame).await
    }
}

#[async_trait]
impl Transport for Gated {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        if lane == Lane::Append && self.gate.appends_rejected.load(Ordering::Acquire) {
            return Err(TransportError::Closed);
        }
        let mut link = self.transport.connect(node, peer, lane).await?;
        if lane == Lane::Snapshot && self.gate.first.swap(false, Ordering::AcqRel) {
            let (sender, held) = (link.sender, self.gate.held.subscribe());
            link.sender = Box::new(HeldSender {
                sender,
                held,
                header_is_sent: false,
            });
        }
        Ok(link)
    }
    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }
    fn close(&self) {
        self.transport.close();
    }
}

/// Returns a cluster with a quarantined member that lacks "b" and receives no entries, but is being
/// repaired.
async fn repaired_without_entries(settings: Settings, held: bool) -> (Cluster, LinkFilter, NodeId) {
    let mut cluster = Cluster::unformed(0, Style::Statement, settings, 1).await;
    let gate = LinkFilter {
        appends_rejected: Arc::default(),
        held: watch::channel(held).0,
        first: Arc::new(AtomicBool::new(true)),
    };
    for id in 1..=3 {
        let gate = gate.clone();
        let gated = |transport| Gated { transport, gate };
        cluster.start_with_transport(id, gated).await;
    }
    cluster.bootstrap(3).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    cluster.agreed(1).await;
    let faulty = others(&cluster, leader.id)[0];
    cluster.network.cut(leader.id, faulty.id);
    gate.appends_rejected.store(true, Ordering::Release);
    leader.push("b").await.unwrap();
    faulty.member.distrust(&sqlrep_core::MachineError::new(
        std::io::Error::other("a page is damaged"),
        Retry::Useless,
    ));
    cluster.network.heal();
    let id = faulty.id;
    (cluster, gate, id)
}

/// A repaired state may be ahead of the entries that Raft has delivered. It must not be reported to
/// Raft as a snapshot until Raft has caught up, because that fails one of Raft's debug assertions.
#[tokio::test(start_paused = true)]
async fn a_repaired_state_may_be_ahead_of_raft() {
    let (cluster, gate, faulty) = repaired_without_entries(Settings::default(), false).await;
    let faulty = cluster.nodes.iter().find(|one| one.id == faulty).unwrap();
    repaired(faulty).await;
    assert_eq!(faulty.machine.lines(), ["a", "b"]);
    faulty.member.checkpoint(true).await.unwrap();
    gate.appends_rejected.store(false, Ordering::Release);
    cluster.leader().await.push("c").await.unwrap();
    assert_eq!(cluster.agreed(3).await, ["a", "b", "c"]);
    faulty.member.checkpoint(true).await.unwrap();
}

/// Rule 16: Raft may install a snapshot during a repair. The older repair must be dropped, because
/// the log no longer has the entries after it.
#[tokio::test(start_paused = true)]
async fn repair_overtaken_by_a_snapshot_is_dropped() {
    let mut settings = Settings::default();
    settings.log_retention_entries = 1;
    let (cluster, gate, faulty) = repaired_without_entries(settings, true).await;
    let faulty = cluster.nodes.iter().find(|one| one.id == faulty).unwrap();
    until("a repair begins", || !gate.first.load(Ordering::Acquire)).await;
    let leader = cluster.leader().await;
    for line in ["c", "d", "e"] {
        leader.push(line).await.unwrap();
    }
    leader.member.checkpoint(true).await.unwrap();
    until("purged", || leader.member.status().purged.is_some()).await;
    gate.appends_rejected.store(false, Ordering::Release);
    until("installed", || {
        faulty.member.status().out_of_service.is_none()
    })
    .await;
    assert_eq!(faulty.member.status().counts.repairs, 0);
    gate.held.send_replace(false);
    leader.push("f").await.unwrap();
    assert_eq!(cluster.agreed(6).await, ["a", "b", "c", "d", "e", "f"]);
    tokio::time::sleep(SECOND).await;
    leader.push("g").await.unwrap();
    assert_eq!(cluster.agreed(7).await.last().unwrap(), "g");
    assert_eq!(faulty.member.status().counts.repairs, 0);
}

fn unread() -> sqlrep_core::MachineError {
    sqlrep_core::MachineError::new(
        std::io::Error::other("a page can't be read"),
        Retry::Useless,
    )
}

/// If all members have read errors, none can repair another. They must exit and recover from their
/// logs instead of waiting forever.
#[tokio::test(start_paused = true)]
async fn members_that_no_node_can_repair_exit() {
    let (cluster, _) = three().await;
    for node in &cluster.nodes {
        node.member.suspend(&unread());
    }
    for node in &cluster.nodes {
        let failed = tokio::time::timeout(60 * SECOND, node.member.failed()).await;
        let error = failed.expect("the member should fail").to_string();
        assert!(
            error.contains("a page can't be read; no other node could repair it"),
            "{error}"
        );
    }
}

/// Two quarantined members must not pass the leadership back and forth.
#[tokio::test(start_paused = true)]
async fn the_only_intact_member_becomes_the_leader_and_repairs_the_others() {
    for intact in 0..3 {
        let (cluster, _) = three().await;
        let faulty = others(&cluster, cluster.nodes[intact].id);
        for node in &faulty {
            node.member.distrust(&unread());
        }
        for node in faulty {
            repaired(node).await;
        }
    }
}

/// A restart cannot fix a diverged state, and a suspended member is repaired if another node can do
/// so.
#[tokio::test(start_paused = true)]
async fn diverged_or_repairable_members_do_not_exit() {
    let (cluster, leader) = three().await;
    let faulty = others(&cluster, leader)[0];
    faulty.member.suspend(&unread());
    repaired(faulty).await;
    for node in &cluster.nodes {
        node.member.distrust(&unread());
    }
    for node in &cluster.nodes {
        let failed = tokio::time::timeout(60 * SECOND, node.member.failed());
        assert!(failed.await.is_err(), "node {}", node.id);
    }
}

/// Rule 36: if an entry hits an internal error on every node, the comparison finds equal states,
/// and results are returned without a repair.
#[tokio::test(start_paused = true)]
async fn members_continue_after_an_identical_internal_error() {
    let (cluster, _) = three().await;
    for node in &cluster.nodes {
        node.machine.internal_error.store(true, Ordering::Release);
    }
    let leader = cluster.leader().await;
    assert_eq!(leader.push("b").await.unwrap().reply, "1");
    leader.push("c").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "c"]);
    let trusts = |node: &Node| {
        let status = node.member.status();
        status.in_doubt.is_none() && status.out_of_service.is_none() && status.counts.repairs == 0
    };
    until("judged", || cluster.nodes.iter().all(trusts)).await;
}

/// Rule 36: a leader that alone hits an internal error returns no results from its state. The
/// client gets an unknown outcome, and the write takes effect.
#[tokio::test(start_paused = true)]
async fn leader_with_a_local_internal_error_withholds_results_and_is_repaired() {
    let (cluster, _) = three().await;
    let faulty = cluster.leader().await;
    faulty.machine.internal_error.store(true, Ordering::Release);
    let pushed = faulty.push("b").await;
    assert!(
        matches!(pushed, Err(WriteError::Unknown { .. })),
        "{pushed:?}"
    );
    let bound = ReadBound::default();
    let read = faulty.member.permit(ReadLevel::None, bound).await;
    assert!(matches!(read, Err(ReadError::Quarantined)), "{read:?}");
    repaired(faulty).await;
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}
