//! Members that join, move and leave, and leadership transfers.

use super::lab::{Lab, Traits};
use super::*;
use sqlrep_core::{Entry, EntryId, LogIndex, LogStore, MemberError, Payload, Role};

impl Cluster {
    /// Creates a cluster without members.
    pub(crate) fn empty() -> Self {
        Self {
            network: MemoryNetwork::default(),
            keys: KeyLimits::default(),
            settings: Settings::default(),
            style: Style::Statement,
            seed: 1,
            writer_delay: None,
            nodes: Vec::new(),
        }
    }

    /// Starts a member with the address and directory id of `peer`.
    pub(crate) async fn start_at(
        &mut self,
        id: u64,
        peer: &Peer,
        machine: Arc<List>,
        log: MemoryLog,
    ) -> &Node {
        let mut parts = self.parts(id, machine.clone(), log.clone());
        parts.directory = peer.directory;
        parts.transport = Arc::new(self.network.plug_at(node(id), peer));
        parts.env = Env::inline(self.seed * 1_000_003 + peer.directory.0);
        parts.genesis = Some(Genesis {
            cluster: ClusterId(peer.directory.0),
            settings: Bytes::from_static(b"same"),
        });
        let member = Member::start(parts).await.unwrap();
        self.nodes.push(Node {
            id: node(id),
            machine,
            log,
            member,
        });
        self.nodes.last().unwrap()
    }

    /// Starts an empty member at `peer`.
    pub(crate) async fn start_new(&mut self, id: u64, peer: &Peer) -> &Node {
        let machine = Arc::new(List::new(self.style));
        self.start_at(id, peer, machine, MemoryLog::default()).await
    }

    /// Stops a member and restarts it at `peer` from its durable state.
    pub(crate) async fn restart_at(&mut self, id: u64, peer: &Peer) -> &Node {
        let old = self.take(id);
        old.member.stop().await;
        let machine = Arc::new(List::on(self.style, old.machine.durable_state()));
        self.start_at(id, peer, machine, old.log).await
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        let wanted = self.nodes.iter().find(|each| each.id == node(id));
        wanted.unwrap()
    }

    pub(crate) fn take(&mut self, id: u64) -> Node {
        let at = self.nodes.iter().position(|each| each.id == node(id));
        self.nodes.remove(at.unwrap())
    }

    pub(crate) fn followers(&self, leader: NodeId) -> Vec<&Node> {
        self.nodes.iter().filter(|node| node.id != leader).collect()
    }
}

fn ids(node: &Node) -> Vec<u64> {
    node.member
        .status()
        .members
        .keys()
        .map(|id| id.get())
        .collect()
}

fn voters(node: &Node) -> Vec<u64> {
    let members = node.member.status().members;
    let voters = members.iter().filter(|(_, member)| member.voter);
    voters.map(|(id, _)| id.get()).collect()
}

fn assert_rejected(outcome: Result<(), MemberError>, part: &str) {
    let error = outcome.unwrap_err();
    assert!(matches!(error, MemberError::Rejected { .. }), "{error}");
    assert!(error.to_string().contains(part), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_through_any_member() {
    for through_leader in [true, false] {
        let mut cluster = Cluster::form(3, Style::Statement).await;
        cluster.start(4).await;
        let leader = cluster.leader().await;
        leader.push("a").await.unwrap();
        let receiver = match through_leader {
            true => leader,
            false => cluster.followers(leader.id)[0],
        };
        let join = receiver
            .member
            .join(node(4), Cluster::peer(4), true, 30 * SECOND);
        join.await.unwrap();
        assert_eq!(voters(cluster.leader().await), [1, 2, 3, 4]);
        cluster.node(4).send("b").await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_learner_has_no_vote_until_it_is_promoted() {
    let mut cluster = Cluster::form(1, Style::Statement).await;
    cluster.start(2).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    let join = |voter| {
        leader
            .member
            .join(node(2), Cluster::peer(2), voter, 30 * SECOND)
    };
    join(false).await.unwrap();
    join(false).await.unwrap();
    assert_eq!((ids(leader), voters(leader)), (vec![1, 2], vec![1]));
    assert_eq!(cluster.agreed(1).await, ["a"]);
    assert_eq!(cluster.node(2).member.status().role, Role::Learner);
    assert_rejected(
        leader.member.transfer(Some(node(2)), SECOND).await,
        "not a voter",
    );
    join(true).await.unwrap();
    join(false).await.unwrap();
    assert_eq!(voters(leader), [1, 2], "a join never demotes a voter");
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_are_serialized() {
    let mut cluster = Cluster::form(3, Style::Statement).await;
    cluster.start(4).await;
    cluster.start(5).await;
    let leader = cluster.leader().await.id;
    let other = cluster.followers(leader);
    let (first, second, third) = tokio::join!(
        other[0]
            .member
            .join(node(4), Cluster::peer(4), true, 30 * SECOND),
        other[1]
            .member
            .join(node(5), Cluster::peer(5), true, 30 * SECOND),
        other[1].member.remove(other[0].id, 30 * SECOND),
    );
    first.and(second).and(third).unwrap();
    let left = voters(cluster.leader().await);
    assert_eq!(left.len(), 4);
    assert!(!left.contains(&other[0].id.get()));
}

#[tokio::test(start_paused = true)]
async fn joiner_that_never_catches_up_blocks_no_other_change() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader.id);
    let (joined, removed) = tokio::join!(
        leader
            .member
            .join(node(4), Cluster::peer(4), true, 10 * SECOND),
        async {
            until("node 4 is a learner", || ids(leader).contains(&4)).await;
            let begun = tokio::time::Instant::now();
            others[0]
                .member
                .remove(others[1].id, 5 * SECOND)
                .await
                .unwrap();
            leader.member.transfer(None, 5 * SECOND).await.unwrap();
            assert!(begun.elapsed() < 2 * SECOND);
            let next = cluster.leader().await;
            next.member.remove(node(4), 5 * SECOND).await.unwrap();
            ids(next)
        }
    );
    assert!(joined.is_err(), "node 4 is not running");
    assert_eq!(removed.len(), 2, "{removed:?}");
}

#[tokio::test(start_paused = true)]
async fn removed_follower_reports_its_removal_and_causes_no_election() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let gone = cluster.followers(leader.id)[0];
    leader.member.remove(gone.id, 30 * SECOND).await.unwrap();
    leader.member.remove(gone.id, 30 * SECOND).await.unwrap();
    assert_eq!(voters(leader).len(), 2);
    let term = leader.member.status().term;
    until("the node reports its removal", || {
        gone.member.status().removed
    })
    .await;
    tokio::time::sleep(30 * SECOND).await;
    let status = leader.member.status();
    assert_eq!((status.role, status.term), (Role::Leader, term));
    assert!(!status.removed);
    leader.push("a").await.unwrap();
}

/// Rule 20: a leader that is being removed transfers leadership first.
#[tokio::test(start_paused = true)]
async fn removed_leader_transfers_leadership_first() {
    for via_leader in [true, false] {
        let cluster = Cluster::form(3, Style::Statement).await;
        let old = cluster.leader().await;
        let receiver = match via_leader {
            true => old,
            false => cluster.followers(old.id)[0],
        };
        receiver.member.remove(old.id, 30 * SECOND).await.unwrap();
        let rest = cluster.followers(old.id);
        until("a remaining member is the leader", || {
            rest.iter()
                .any(|node| node.member.status().role == Role::Leader)
        })
        .await;
        rest[0].send("a").await.unwrap();
        assert!(!ids(rest[0]).contains(&old.id.get()));
        until("the node reports its removal", || {
            old.member.status().removed
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn removal_preserves_the_last_voter_and_a_quorum() {
    let single = Cluster::form(1, Style::Statement).await;
    let leader = single.leader().await;
    assert_rejected(
        leader.member.remove(node(1), 10 * SECOND).await,
        "last voter",
    );
    leader.push("a").await.unwrap();

    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader.id);
    others[0].member.stop().await;
    tokio::time::sleep(2 * SECOND).await;
    let remove = |id| leader.member.remove(id, 10 * SECOND);
    assert_rejected(remove(others[1].id).await, "1 of 2 voters");
    leader.push("a").await.unwrap();
    remove(others[0].id).await.unwrap();
    remove(others[1].id).await.unwrap();
    assert_eq!(voters(leader), [leader.id.get()]);
    leader.push("b").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn removal_is_rejected_directly_after_another_voter_has_failed() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader.id);
    leader.push("a").await.unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    cluster.network.isolate(others[0].id);
    let removed = leader.member.remove(others[1].id, 10 * SECOND).await;
    assert_rejected(removed, "1 of 2 voters");
    leader.push("b").await.unwrap();
}

/// Returns a cluster whose logs end as release 0.1.7 leaves them halfway through removing node 3.
async fn cluster_in_joint_consensus() -> Lab {
    let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
    for id in 1..=3 {
        lab.kill(id).await;
    }
    for id in 1..=3 {
        let log = &lab.traits[&id].log;
        let last = log.state().last.unwrap();
        let (sender, entries) = tokio::sync::oneshot::channel();
        let done = Box::new(|read| drop(sender.send(read)));
        log.read(LogIndex(0)..last.index.next(), usize::MAX, done);
        let mut entries = entries.await.unwrap().unwrap().into_iter().rev();
        let members = entries.find_map(|entry: Entry| match entry.payload {
            Payload::Membership(members) => Some(members),
            _ => None,
        });
        // The format's version, the number of sets of voters, and each set with its size.
        let (uniform, joint) = ([1, 1, 3, 1, 2, 3], [1, 2, 3, 1, 2, 3, 2, 1, 2]);
        let members = members.unwrap();
        let peers = members.strip_prefix(&uniform).unwrap();
        let index = last.index.next();
        let entry = Entry {
            id: EntryId { index, ..last },
            payload: Payload::Membership([&joint, peers].concat().into()),
        };
        log.append(vec![entry], Box::new(Result::unwrap));
        lab.boot(id).await;
    }
    lab
}

#[tokio::test(start_paused = true)]
async fn leader_that_completes_its_own_removal_makes_no_further_change() {
    let mut cluster = cluster_in_joint_consensus().await;
    let (stays, gone) = (node(2), node(3));
    cluster.network.set_latency(Duration::from_millis(5));
    cluster.leader().await.send("a").await.unwrap();
    let removed = &cluster.node(gone.get()).member;
    removed.transfer(Some(gone), 30 * SECOND).await.unwrap();

    cluster.traits.insert(4, Traits::default());
    cluster.boot(4).await;
    let removed = &cluster.node(gone.get()).member;
    let join = removed.join(node(4), Cluster::peer(4), false, 5 * SECOND);
    tokio::select! {
        error = removed.failed() => panic!("{error}"),
        // A removed node needn't find the next leader.
        _ = join => {}
    }
    let rest = cluster.node(stays.get());
    rest.send("b").await.unwrap();
    assert!(!voters(rest).contains(&gone.get()));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_moved_is_found_again() {
    for size in [2, 3] {
        let mut cluster = Cluster::form(size, Style::Statement).await;
        cluster.leader().await.push("a").await.unwrap();
        let moved = Peer {
            raft: "elsewhere".to_owned(),
            ..Cluster::peer(2)
        };
        cluster.restart_at(2, &moved).await;
        let join = cluster
            .node(2)
            .member
            .join(node(2), moved.clone(), true, 30 * SECOND);
        join.await.unwrap();
        cluster.node(2).send("b").await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
        let members = cluster.node(1).member.status().members;
        assert_eq!(members[&node(2)].peer, moved);
    }
}

#[tokio::test(start_paused = true)]
async fn different_directory_with_a_known_id_is_rejected() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let receiver = cluster.followers(leader.id)[0];
    let other = Peer {
        directory: DirectoryId(99),
        ..Cluster::peer(3)
    };
    let join = |id, peer| receiver.member.join(node(id), peer, true, 10 * SECOND);
    assert_rejected(join(3, other).await, "remove node 3");
    assert_rejected(join(4, Cluster::peer(3)).await, "belongs to node 3");
    assert_eq!(ids(leader), [1, 2, 3]);
}

/// A node that has lost its data keeps its name but is a new member to Raft. Its old member is
/// removed first.
#[tokio::test(start_paused = true)]
async fn node_without_its_data_replaces_its_old_member() {
    let mut cluster = Cluster::form(3, Style::Statement).await;
    cluster.leader().await.push("a").await.unwrap();
    let leader = cluster.leader().await.id.get();
    let lost = leader % 3 + 1;
    let back = |random| node(lost).for_directory(random);
    let new_peer = Peer {
        directory: DirectoryId(99),
        ..Cluster::peer(lost)
    };
    let member = &cluster.node(leader).member;
    let early = member.join(back(1), new_peer.clone(), true, 10 * SECOND);
    assert_rejected(early.await, "another node id");
    drop(cluster.take(lost));
    let learner = Peer {
        raft: "elsewhere".to_owned(),
        ..new_peer.clone()
    };
    let member = &cluster.node(leader).member;
    let joined = member.join(back(1), learner, false, 30 * SECOND).await;
    joined.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != lost).collect();
    assert_eq!(voters(cluster.node(leader)), others);
    assert_eq!(ids(cluster.node(leader)).last(), Some(&back(1).get()));
    cluster.leader().await.push("b").await.unwrap();
}

/// Rule 20: leadership moves to the chosen target, and requests that arrive during the transfer are
/// not lost.
#[tokio::test(start_paused = true)]
async fn a_transfer_loses_no_request() {
    for (style, seed) in [Style::Statement, Style::Page]
        .into_iter()
        .cycle()
        .zip(seeds(stop::SEEDS))
    {
        let cluster = Cluster::form_with(3, style, Settings::default(), seed).await;
        cluster.network.set_latency(Duration::from_millis(1));
        let old = cluster.leader().await;
        let next = cluster.followers(old.id)[0];
        let other = cluster.followers(old.id)[1];
        let mut waiting = Vec::new();
        for n in 0..60 {
            let member = cluster.nodes[n % 3].member.clone();
            waiting.push(tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(n as u64)).await;
                member
                    .write(
                        ListRequest::Push(n.to_string()),
                        Route::Forward,
                        10 * SECOND,
                    )
                    .await
            }));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        let transfer = other.member.transfer(Some(next.id), 10 * SECOND);
        transfer.await.unwrap();
        for wait in waiting {
            wait.await.unwrap().unwrap();
        }
        assert_eq!(cluster.leader().await.id, next.id);
        let mut lines = cluster.agreed(60).await;
        lines.sort_by_key(|line| line.parse::<u64>().unwrap());
        let all: Vec<String> = (0..60).map(|n| n.to_string()).collect();
        assert_eq!(lines, all);
    }
}

/// Rule 20: after a failed transfer, the node remains the leader and accepts requests again.
#[tokio::test(start_paused = true)]
async fn writes_resume_after_a_failed_transfer() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let away = cluster.followers(leader.id)[0];
    cluster.network.isolate(away.id);
    leader.push("a").await.unwrap();
    let begun = tokio::time::Instant::now();
    let (held, transfer) = tokio::join!(
        async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            leader.push("b").await.map(|_| begun.elapsed())
        },
        leader.member.transfer(Some(away.id), 2 * SECOND),
    );
    assert!(
        matches!(transfer, Err(MemberError::Timeout { .. })),
        "{transfer:?}"
    );
    assert!(
        held.unwrap() < SECOND,
        "writes don't wait for a target that doesn't respond"
    );
    assert_eq!(cluster.leader().await.id, leader.id);
    leader.push("c").await.unwrap();
    cluster.network.heal();
    assert_eq!(cluster.agreed(3).await, ["a", "b", "c"]);
}

/// Rule 20: the cluster recovers if the target of a transfer becomes unreachable.
#[tokio::test(start_paused = true)]
async fn cluster_recovers_if_the_target_never_takes_over() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let away = cluster.followers(leader.id)[0];
    leader.push("a").await.unwrap();
    cluster.agreed(1).await;
    cluster.network.cut_one_way(leader.id, away.id);
    cluster
        .network
        .cut_one_way(away.id, cluster.followers(leader.id)[1].id);
    let transfer = leader.member.transfer(Some(away.id), 5 * SECOND);
    transfer.await.ok();
    cluster.network.heal();
    cluster.node(1).send("b").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// Rule 20: if disks stall for longer than one attempt, the transfer is retried until the caller's
/// deadline.
#[tokio::test(start_paused = true)]
async fn transfer_outlasts_stalled_disks() {
    for to_anybody in [true, false] {
        let (cluster, logs) = disk_full::three(Style::Statement).await;
        let leader = cluster.leader().await;
        leader.push("a").await.unwrap();
        cluster.agreed(1).await;
        for (_, log) in cluster
            .nodes
            .iter()
            .zip(&logs)
            .filter(|(node, _)| node.id != leader.id)
        {
            log.stall(3 * SECOND);
        }
        let to = (!to_anybody).then(|| cluster.followers(leader.id)[0].id);
        let (written, moved) = tokio::join!(leader.push("b"), async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            leader.member.transfer(to, 10 * SECOND).await
        });
        written.unwrap();
        moved.unwrap();
        assert_ne!(cluster.leader().await.id, leader.id);
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    }
}

/// Rule 20: a membership change is visible in the leader's status as soon as the call returns. Raft
/// responds before it publishes its metrics, so on a multi-threaded runtime a node that has just
/// been added could otherwise be reported as removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_visible_once_the_call_returns() {
    let cluster = Cluster::form(1, Style::Statement).await;
    let leader = cluster.leader().await;
    for round in 0..300 {
        let join = leader
            .member
            .join(node(2), Cluster::peer(2), false, 30 * SECOND);
        join.await.unwrap();
        assert_eq!(ids(leader), [1, 2], "after joining, round {round}");
        leader.member.remove(node(2), 30 * SECOND).await.unwrap();
        assert_eq!(ids(leader), [1], "after removal, round {round}");
    }
}

/// Openraft requires that ids are never reused, because it identifies members only by id. Here a
/// new directory reuses an old id, and is partitioned while replaying a part of the log in which
/// that id was the only voter. It must not elect itself.
#[tokio::test(start_paused = true)]
async fn reused_id_does_not_elect_itself_from_an_old_membership() {
    let mut settings = Settings::default();
    (settings.replication_window, settings.replication_bytes_max) = (1, 200);
    let mut cluster = Cluster::form_with(1, Style::Statement, settings, 1).await;
    for number in 0..200 {
        cluster.nodes[0]
            .push(&format!("line {number}"))
            .await
            .unwrap();
    }
    for id in [2, 3] {
        cluster.start(id).await;
        let first = &cluster.nodes[0].member;
        first
            .join(node(id), Cluster::peer(id), true, 30 * SECOND)
            .await
            .unwrap();
    }
    let first = &cluster.nodes[0].member;
    first.transfer(Some(node(2)), 5 * SECOND).await.unwrap();
    cluster
        .node(2)
        .member
        .remove(node(1), 30 * SECOND)
        .await
        .unwrap();
    cluster.take(1).member.stop().await;

    cluster.network.set_latency(Duration::from_millis(20));
    let again = Peer {
        directory: DirectoryId(11),
        ..Cluster::peer(1)
    };
    let machine = Arc::new(List::new(Style::Statement));
    cluster
        .start_at(1, &again, machine, MemoryLog::default())
        .await;
    let (leader, returned) = (cluster.node(2), cluster.node(1));
    let join = leader.member.join(node(1), again, true, 60 * SECOND);
    let cut_off = async {
        let held = || returned.member.status().last.map_or(0, |id| id.index.0);
        until("the node has some of the old entries", || held() > 20).await;
        cluster.network.isolate(node(1));
        tokio::time::sleep(20 * SECOND).await;
        assert!(held() < 150, "{}", held());
        assert_eq!(returned.member.status().role, Role::Follower);
        assert!(returned.push("lost").await.is_err());
        cluster.network.heal();
    };
    let (joined, ()) = tokio::join!(join, cut_off);
    joined.unwrap();
    assert_eq!(cluster.agreed(200).await.len(), 200);
    assert_eq!(voters(cluster.leader().await), [1, 2, 3]);
    // Once it has joined, the node can become the leader like any other voter.
    leader
        .member
        .transfer(Some(node(1)), 5 * SECOND)
        .await
        .unwrap();
    cluster.node(1).push("more").await.unwrap();
}

/// A leader that reaches only a minority does not block an election forever. A follower that still
/// receives its heartbeats eventually votes for another node.
#[tokio::test(start_paused = true)]
async fn leader_of_a_minority_allows_an_election() {
    let cluster = Cluster::form(5, Style::Statement).await;
    let old = cluster.leader().await;
    cluster.agreed(0).await;
    let others: Vec<&Node> = cluster
        .nodes
        .iter()
        .filter(|node| node.id != old.id)
        .collect();
    // `others[0]` reaches every node except `others[3]`, which is down. No majority is possible
    // without `others[0]`.
    cluster.network.isolate(others[3].id);
    cluster.network.cut(old.id, others[1].id);
    cluster.network.cut(old.id, others[2].id);
    until("another node is the leader", || {
        let leads = |node: &&Node| node.member.role() == Role::Leader;
        others[..3].iter().any(leads)
    })
    .await;
    others[2].send("a").await.unwrap();
    cluster.network.heal();
    cluster.agreed(1).await;
}
