//! Assignment of the cluster id.

use super::*;
use sqlrep_core::Cluster as Members;

fn name(node: &Node) -> (ClusterId, Bytes) {
    let status = node.member.status();
    (status.cluster, status.settings)
}

#[tokio::test(start_paused = true)]
async fn all_members_use_the_cluster_id_of_the_first_leader() {
    let cluster = Cluster::form(3, Style::Statement).await;
    cluster.nodes[0].send("a").await.unwrap();
    let leader = cluster.leader().await;
    cluster.agreed(1).await;
    let id = leader.id.get();
    for node in &cluster.nodes {
        let expected = (ClusterId(1000 + id), Bytes::from(format!("of {id}")));
        assert_eq!(name(node), expected);
        let result: Arc<Members> = node.member.membership().borrow().clone();
        assert_eq!((result.id, result.settings.clone()), name(node));
        let members: Vec<_> = result
            .members
            .iter()
            .map(|(id, m)| (id.get(), m.voter))
            .collect();
        assert_eq!(members, [(1, true), (2, true), (3, true)]);
    }
}

/// If the first leader fails before it commits the genesis entry, the next leader assigns the id,
/// and no client request precedes it.
#[tokio::test(start_paused = true)]
async fn next_leader_assigns_the_id_after_a_crash_before_genesis() {
    for style in [Style::Statement, Style::Page] {
        let mut cluster = Cluster::unformed(3, style, Settings::default(), 1).await;
        cluster.network.set_latency(Duration::from_millis(20));
        cluster.bootstrap(3).await;
        // Node 1 replicates the membership, but fails before its genesis entry is replicated.
        let first = cluster.nodes[0].member.clone();
        while (cluster.nodes.iter()).any(|it| it.member.status().last.is_none()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.network.isolate(node(1));
        assert_eq!(first.status().cluster, ClusterId(0));
        cluster.nodes.remove(0).member.stop().await;
        let written = cluster.nodes[0].send("a").await.unwrap();
        cluster.agreed(1).await;
        let expected = ClusterId(1000 + written.by.get());
        assert_eq!(name(&cluster.nodes[0]).0, expected);
        assert_eq!(name(&cluster.nodes[1]).0, expected);
    }
}

/// The cluster id survives a restart, whether it is in the checkpoint or only in the log.
#[tokio::test(start_paused = true)]
async fn cluster_id_survives_a_restart() {
    for checkpointed in [false, true] {
        let mut cluster = Cluster::form(1, Style::Page).await;
        cluster.nodes[0].send("a").await.unwrap();
        let before = name(&cluster.nodes[0]);
        if checkpointed {
            cluster.nodes[0]
                .member
                .checkpoint(true)
                .await
                .unwrap()
                .unwrap();
        }
        let old = cluster.nodes.remove(0);
        old.member.stop().await;
        let machine = Arc::new(List::on(Style::Page, old.machine.durable_state()));
        cluster.start_on(1, machine, old.log).await;
        assert_eq!(cluster.nodes[0].send("b").await.unwrap().reply, "2");
        assert_eq!(name(&cluster.nodes[0]), before);
    }
}

#[tokio::test(start_paused = true)]
async fn node_without_a_valid_genesis_cannot_bootstrap() {
    let cluster = Cluster::unformed(1, Style::Statement, Settings::default(), 1).await;
    let nameless = cluster.start_without_genesis(2).await;
    let members = BTreeMap::from([(node(2), Cluster::peer(2))]);
    let rejected = nameless.bootstrap(members).await.unwrap_err();
    assert!(
        rejected.to_string().contains("without a cluster id"),
        "{rejected}"
    );
    let rejected = cluster.start_zero(3).await.err().unwrap();
    assert!(rejected.to_string().contains("cluster id 0"), "{rejected}");
}
