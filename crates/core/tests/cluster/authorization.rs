//! A non-voter cannot change anything unless the receiving node's application authorizes it.

use super::*;
use bootstrap::plan;
use sqlrep_core::JoinOutcome;
use std::sync::Mutex;

const WAIT: Duration = Duration::from_secs(10);
const DENIED: &str = "only a read replica";

/// Admits any read replica. Becoming a voter, or making any change, requires the secret "voter".
struct Guard(Mutex<&'static str>);

#[async_trait]
impl PeerService for Guard {
    async fn call(&self, _: NodeId, _: Bytes) -> Bytes {
        "done".into()
    }

    fn pass(&self) -> Bytes {
        Bytes::from_static(self.0.lock().unwrap().as_bytes())
    }

    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        match !voter || pass == "voter" {
            true => Ok(()),
            false => Err(DENIED.to_owned()),
        }
    }

    fn voucher(&self, _: NodeId, with_pass: bool) -> Bytes {
        if with_pass { self.pass() } else { Bytes::new() }
    }

    async fn authorize(&self, _: NodeId, voucher: Bytes) -> Result<(), String> {
        self.admits(voucher, true).await
    }

    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, request: Bytes) -> Bytes {
        match self.authorize(from, voucher).await {
            Ok(()) => self.call(from, request).await,
            Err(why) => why.into(),
        }
    }
}

async fn start(cluster: &mut Cluster, id: u64) -> Arc<Guard> {
    let guard = Arc::new(Guard(Mutex::new("")));
    let (machine, log) = (Arc::new(List::new(Style::Statement)), MemoryLog::default());
    let mut parts = cluster.parts(id, machine, log.clone());
    parts.service = guard.clone();
    parts.genesis.as_mut().unwrap().settings = Bytes::from_static(b"same");
    cluster.start_parts(parts, log).await;
    guard
}

/// Returns three voters plus node 4 as a read replica, and node 4's guard.
async fn guarded() -> (Cluster, Arc<Guard>) {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        start(&mut cluster, id).await;
    }
    cluster.bootstrap(3).await;
    cluster.node(2).send("a").await.unwrap();
    let guard = start(&mut cluster, 4).await;
    let mut replica = plan(4, &[1], None);
    replica.voter = false;
    cluster
        .node(4)
        .member
        .join_or_bootstrap(replica)
        .await
        .unwrap();
    (cluster, guard)
}

fn votes(cluster: &Cluster) -> bool {
    cluster.node(4).member.status().members[&node(4)].voter
}

#[tokio::test(start_paused = true)]
async fn read_replica_cannot_change_anything_under_any_leader() {
    let (cluster, _) = guarded().await;
    let (replica, member) = (cluster.node(4), &cluster.node(4).member);
    for leader in [1, 2, 3].map(node) {
        let voter = &cluster.node(1).member;
        voter.transfer(Some(leader), WAIT).await.unwrap();
        let error = replica.send("b").await.unwrap_err();
        assert_eq!(
            (error.retry(), &*error.to_string()),
            (Retry::Useless, DENIED)
        );
        for outcome in [
            member.set_vote(node(4), true, WAIT).await,
            member.set_vote(node(1), false, WAIT).await,
            member.join(node(4), Cluster::peer(4), true, WAIT).await,
            member.remove(node(2), WAIT).await,
            member.transfer(None, WAIT).await,
            member
                .change_settings("same".into(), "other".into(), WAIT)
                .await,
        ] {
            assert!(outcome.unwrap_err().to_string().contains(DENIED));
        }
        assert_eq!(
            member.call_peer(leader, Bytes::new(), WAIT).await.unwrap(),
            DENIED
        );
        member.catch_up(WAIT).await.unwrap();
    }
    assert_eq!(cluster.agreed(1).await, ["a"]);
    member.remove(node(4), WAIT).await.unwrap();
    assert_eq!(cluster.leader().await.member.status().members.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn each_request_is_checked_with_the_current_voucher() {
    let (cluster, guard) = guarded().await;
    for (secret, is_authorized) in [("voter", true), ("", false), ("voter", true)] {
        *guard.0.lock().unwrap() = secret;
        assert_eq!(cluster.node(4).send("b").await.is_ok(), is_authorized);
    }
}

#[tokio::test(start_paused = true)]
async fn read_replica_that_restarts_as_a_voter_needs_voter_credentials() {
    let (cluster, guard) = guarded().await;
    for (secret, is_promoted) in [("", false), ("voter", true)] {
        *guard.0.lock().unwrap() = secret;
        let outcome = cluster
            .node(4)
            .member
            .join_or_bootstrap(plan(4, &[1], None))
            .await;
        assert_eq!(outcome.unwrap(), JoinOutcome::Belonged);
        tokio::time::sleep(SECOND).await;
        assert_eq!(votes(&cluster), is_promoted);
    }
}

#[tokio::test(start_paused = true)]
async fn read_replica_cannot_replace_a_voter() {
    let (mut cluster, _) = guarded().await;
    cluster.take(3).member.stop().await;
    let mut other = Cluster::peer(3);
    other.directory = DirectoryId(33);
    let (leader, id) = (cluster.leader().await, node(3).for_directory(7));
    let joined = leader.member.join(id, other, false, WAIT).await;
    assert!(joined.unwrap_err().to_string().contains(DENIED));
}
