//! Members whose log disk is full.

use super::*;

/// Returns a cluster of three members with logs that can be made full.
pub(crate) async fn three(style: Style) -> (Cluster, Vec<FaultyLog>) {
    let mut cluster = Cluster::unformed(0, style, Settings::default(), 1).await;
    let logs: Vec<FaultyLog> = (0..3).map(|_| FaultyLog::default()).collect();
    for (id, log) in (1..).zip(&logs) {
        cluster.start_with_log(id, log).await;
    }
    cluster.bootstrap(3).await;
    until("all members know the cluster id", || {
        let named = |node: &Node| node.member.cluster() != ClusterId(0);
        cluster.nodes.iter().all(named)
    })
    .await;
    (cluster, logs)
}

fn at(cluster: &Cluster, id: NodeId) -> usize {
    cluster.nodes.iter().position(|node| node.id == id).unwrap()
}

async fn read(node: &Node, level: ReadLevel) -> Result<(), ReadError> {
    let bound = ReadBound {
        wait_max: Some(5 * SECOND),
        ..ReadBound::default()
    };
    node.member.permit(level, bound).await.map(drop)
}

#[track_caller]
fn assert_disk_full(read: Result<(), ReadError>) {
    let error = read.unwrap_err();
    assert!(error.to_string().contains("disk is full"), "{error}");
}

/// A leader whose disk is full transfers leadership to a voter with space, so no write is rejected
/// on any node.
#[tokio::test(start_paused = true)]
async fn full_leader_transfers_leadership() {
    let (cluster, logs) = three(Style::Statement).await;
    let full = at(&cluster, cluster.leader().await.id);
    logs[full].fill();
    for (line, node) in (0..20).zip(cluster.nodes.iter().cycle()) {
        node.send(&line.to_string()).await.unwrap();
    }
    let old = &cluster.nodes[full];
    assert_ne!(cluster.leader().await.id, old.id);
    assert_disk_full(read(old, ReadLevel::Linearizable).await);
    logs[full].empty();
    assert_eq!(cluster.agreed(20).await.len(), 20);
    read(old, ReadLevel::Linearizable).await.unwrap();
}

/// If all disks are full, writes and strong reads consistently fail with a disk-full error, and the
/// leader does not change.
#[tokio::test(start_paused = true)]
async fn full_cluster_rejects_writes_and_keeps_its_leader() {
    let (cluster, logs) = three(Style::Statement).await;
    logs.iter().for_each(FaultyLog::fill);
    let leader = cluster.leader().await;
    for _ in 0..30 {
        for node in &cluster.nodes {
            assert_eq!(node.send("a").await.unwrap_err(), WriteError::DiskFull);
            assert_disk_full(read(node, ReadLevel::Strong).await);
            read(node, ReadLevel::Linearizable).await.unwrap();
        }
        tokio::time::sleep(SECOND).await;
    }
    let status = leader.member.status();
    assert_eq!((status.leader, status.failed), (Some(leader.id), None));
    assert_eq!(status.term, sqlrep_core::Term(1));
    logs.iter().for_each(FaultyLog::empty);
    leader.push("b").await.unwrap();
    read(leader, ReadLevel::Strong).await.unwrap();
    assert_eq!(cluster.agreed(1).await, ["b"]);
}

/// Rule 26: a set that has no space for its next part is rejected as a whole, and the leader
/// continues.
#[tokio::test(start_paused = true)]
async fn set_that_runs_out_of_space_is_not_executed() {
    let (cluster, logs) = three(Style::Page).await;
    let leader = writes::split_leader(&cluster).await;
    let parts = leader.machine.parts.clone();
    let sets = writes::many(leader, 200);
    until("a part is applied", || {
        parts.applied.load(std::sync::atomic::Ordering::Acquire) > 50
    })
    .await;
    logs.iter().for_each(FaultyLog::fill);
    let mut done = 0;
    for write in sets {
        match write.await.unwrap().map_err(|error| error.retry()) {
            Ok(()) => done += 1,
            Err(retry) => assert_eq!(retry, Retry::Safe),
        }
    }
    assert!(done < 10, "{done} writes were executed");
    assert_eq!(leader.member.status().failed, None);
    logs.iter().for_each(FaultyLog::empty);
    while leader.send("new").await.is_err() {}
    assert_eq!(cluster.agreed(done + 1).await.len(), done + 1);
}

/// All nodes store the same data, so their disks fill at almost the same time.
#[tokio::test(start_paused = true)]
async fn full_majority_rejects_writes_and_serves_reads() {
    for leader_has_space in [false, true] {
        let (cluster, logs) = three(Style::Page).await;
        let leader = cluster.leader().await;
        logs.iter().for_each(FaultyLog::fill);
        logs[(at(&cluster, leader.id) + usize::from(!leader_has_space)) % 3].empty();
        let first = leader.send("first").await.unwrap_err();
        assert!(first.to_string().contains("disk"), "{first}");
        assert_eq!(first.is_rejection(), !leader_has_space);
        for node in cluster.nodes.iter().cycle().take(9) {
            assert_eq!(node.send("a").await.unwrap_err(), WriteError::DiskFull);
            assert_disk_full(read(node, ReadLevel::Strong).await);
            read(node, ReadLevel::Linearizable).await.unwrap();
            tokio::time::sleep(SECOND).await;
        }
        assert_eq!(leader.member.status().term, sqlrep_core::Term(1));
        logs.iter().for_each(FaultyLog::empty);
        tokio::time::sleep(4 * SECOND).await;
        leader.push("b").await.unwrap();
        let expected = &["first", "b"][usize::from(!leader_has_space)..];
        assert_eq!(cluster.agreed(expected.len()).await, expected);
    }
}

/// A voter's disk can fill just after it has reported space.
#[tokio::test(start_paused = true)]
async fn reads_continue_after_a_change_of_the_leader_on_full_disks() {
    let (cluster, logs) = three(Style::Page).await;
    logs.iter().for_each(FaultyLog::fill);
    let leader = cluster.leader().await;
    leader.member.transfer(None, 5 * SECOND).await.unwrap();
    for node in &cluster.nodes {
        read(node, ReadLevel::Linearizable).await.unwrap();
        assert_eq!(node.send("a").await.unwrap_err(), WriteError::DiskFull);
    }
}
