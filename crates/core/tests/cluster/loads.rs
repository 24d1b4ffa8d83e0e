//! Loads, which replace the cluster's state through the log.

use super::*;
use sqlrep_core::{EntryId, ReserveOptions, Retry, Role, StateMachine};

const LOAD: u64 = 77;

/// Returns the chunks of a list with these lines: its keys, its tail, and the lines.
fn chunks(lines: &[&str]) -> Vec<Bytes> {
    let heads = ["", "9 9 9"].into_iter();
    let all = heads.chain(lines.iter().copied());
    all.map(|chunk| Bytes::from(chunk.to_owned())).collect()
}

impl Node {
    async fn load_part(&self, part: u32, chunks: &[Bytes]) -> Result<(), WriteError> {
        self.member.load_part(LOAD, part, chunks, None).await
    }

    async fn load_end(&self, parts: u32) -> Result<EntryId, WriteError> {
        self.member.load_end(LOAD, parts).await
    }
}

#[tokio::test(start_paused = true)]
async fn load_replaces_the_state_of_all_members() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        let leader = cluster.leader().await;
        let key = || IdempotencyKey::new("before").unwrap();
        let keyed = || {
            let request = ListRequest::Push("a".to_owned());
            let member = &leader.member;
            member.write_keyed(request, Some(key()), Route::Here, 5 * SECOND)
        };
        let first = keyed().await.unwrap();
        let chunks = chunks(&["x", "y", "z"]);
        leader.load_part(1, &chunks[..3]).await.unwrap();
        // A staged part is invisible, can be sent twice, and does not block writes.
        leader.load_part(1, &chunks[..3]).await.unwrap();
        leader.push("b").await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
        leader.load_part(2, &chunks[3..]).await.unwrap();
        let at = leader.load_end(2).await.unwrap();
        assert_eq!(cluster.agreed(3).await, ["x", "y", "z"]);
        assert!(leader.push("c").await.unwrap().at > at);
        assert_eq!(cluster.agreed(4).await, ["x", "y", "z", "c"]);
        let again = keyed().await.unwrap();
        assert_eq!(
            (again.at, again.replayed),
            (first.at, true),
            "keys survive a load"
        );
        assert_eq!(leader.member.cluster(), cluster.nodes[0].member.cluster());
    }
}

#[tokio::test(start_paused = true)]
async fn load_continues_on_a_new_leader() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        let old = cluster.leader().await;
        let chunks = chunks(&["x", "y"]);
        old.load_part(1, &chunks[..3]).await.unwrap();
        let next = cluster.followers(old.id)[0];
        let transfer = old.member.transfer(Some(next.id), 10 * SECOND);
        transfer.await.unwrap();
        let rejected = old.load_part(2, &chunks[3..]).await.unwrap_err();
        assert!(
            matches!(rejected, WriteError::NotLeader { .. }),
            "{rejected}"
        );
        until("the target is the leader", || {
            next.member.role() == Role::Leader
        })
        .await;
        while next.load_part(2, &chunks[3..]).await == Err(WriteError::NotDone) {
            tokio::time::sleep(SECOND / 10).await;
        }
        next.load_end(2).await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["x", "y"]);
    }
}

/// A node that restarts or joins during a load still gets all parts.
#[tokio::test(start_paused = true)]
async fn nodes_that_restart_or_join_during_a_load_miss_no_part() {
    for style in [Style::Statement, Style::Page] {
        let mut cluster = Cluster::form(3, style).await;
        cluster.leader().await.push("a").await.unwrap();
        let chunks = chunks(&["x", "y"]);
        cluster
            .leader()
            .await
            .load_part(1, &chunks[..3])
            .await
            .unwrap();
        for id in 1..=3 {
            cluster.node(id).member.checkpoint(true).await.unwrap();
            cluster.restart_at(id, &Cluster::peer(id)).await;
            cluster.leader().await;
        }
        cluster.start(4).await;
        let join = cluster.leader().await.member.clone();
        let joined = join.join(node(4), Cluster::peer(4), true, 30 * SECOND);
        joined.await.unwrap();
        let leader = cluster.leader().await;
        leader.load_part(2, &chunks[3..]).await.unwrap();
        leader.load_end(2).await.unwrap();
        assert_eq!(cluster.agreed(2).await, ["x", "y"]);
        let id = cluster.nodes[0].id.get();
        cluster.restart_at(id, &Cluster::peer(id)).await;
        assert_eq!(cluster.agreed(2).await, ["x", "y"]);
    }
}

#[tokio::test(start_paused = true)]
async fn incomplete_load_changes_nothing() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    leader.push("a").await.unwrap();
    let chunks = chunks(&["x", "y"]);
    let failed = |outcome: Result<(), WriteError>, part: &str| {
        let error = outcome.unwrap_err();
        assert!(matches!(error, WriteError::Failed { .. }), "{error}");
        assert!(error.to_string().contains(part), "{error}");
    };
    failed(
        leader.load_part(2, &chunks).await,
        "a part of this one is missing",
    );
    leader.load_part(1, &chunks[..1]).await.unwrap();
    failed(leader.load_end(1).await.map(drop), "its tail is missing");
    leader.load_part(2, &chunks[1..]).await.unwrap();
    failed(
        leader.load_end(3).await.map(drop),
        "a part of this one is missing",
    );
    failed(leader.load_end(2).await.map(drop), "another load has begun");
    leader.push("b").await.unwrap();
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// A load that was derived from a base state fails if that state has changed.
#[tokio::test(start_paused = true)]
async fn load_conflicts_with_a_write_after_its_base() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let at = leader.push("a").await.unwrap().at;
    let base = leader.machine.checksum_at(at.index);
    let load = |part, chunks: Vec<Bytes>| async move {
        leader.member.load_part(LOAD, part, &chunks, base).await
    };
    let chunks = chunks(&["a", "x"]);
    load(1, chunks.clone()).await.unwrap();
    leader.push("b").await.unwrap();
    assert_eq!(leader.load_end(1).await, Err(WriteError::Conflict));
    assert_eq!(load(1, chunks).await, Err(WriteError::Conflict));
    assert_eq!(cluster.agreed(2).await, ["a", "b"]);
}

/// A staged load blocks newer checkpoints until it is abandoned.
#[tokio::test(start_paused = true)]
async fn stalled_load_is_abandoned() {
    let cluster = Cluster::form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    leader.load_part(1, &chunks(&["x"])).await.unwrap();
    let at = leader.push("a").await.unwrap().at;
    let durable = leader.member.checkpoint(true).await.unwrap();
    assert!(durable < Some(at));
    tokio::time::sleep(70 * SECOND).await;
    assert!(leader.member.checkpoint(true).await.unwrap() > Some(at));
    assert!(leader.load_end(1).await.is_err());
    assert_eq!(cluster.agreed(1).await, ["a"]);
}

/// A full disk may strike all members at once, so they must recover without each other's help.
#[tokio::test(start_paused = true)]
async fn members_stage_a_load_again_after_a_transient_failure() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        let leader = cluster.leader().await;
        let chunks = chunks(&["x", "y", "z"]);
        leader.load_part(1, &chunks[..3]).await.unwrap();
        leader.load_part(1, &chunks[..3]).await.unwrap();
        leader.push("a").await.unwrap();
        leader.load_part(2, &chunks[3..]).await.unwrap();
        assert_eq!(cluster.agreed(1).await, ["a"]);
        for node in &cluster.nodes {
            *node.machine.failing.lock().unwrap() = Some((2, Retry::Safe));
        }
        let loaded = tokio::time::timeout(10 * SECOND, leader.load_end(2)).await;
        loaded.expect("the load is stuck").unwrap();
        assert_eq!(cluster.agreed(3).await, ["x", "y", "z"]);
    }
}

/// After a definite failure the sender would start over, and erase the writes since the first load.
#[tokio::test(start_paused = true)]
async fn leader_that_fails_to_install_a_committed_load_reports_an_unknown_outcome() {
    for style in [Style::Statement, Style::Page] {
        let cluster = Cluster::form(3, style).await;
        let old = cluster.leader().await;
        old.load_part(1, &chunks(&["x", "y"])).await.unwrap();
        *old.machine.failing.lock().unwrap() = Some((1, Retry::Useless));
        let error = old.load_end(1).await.unwrap_err();
        assert_eq!(error.retry(), Retry::Ambiguous, "{error}");
        assert_eq!(cluster.agreed(2).await, ["x", "y"]);
        let other = cluster.followers(old.id)[0];
        assert!(other.load_end(1).await.is_ok(), "a retry finds the outcome");
    }
}

/// A lost node leaves such a load behind, and the paused writes would wait until it is abandoned.
#[tokio::test(start_paused = true)]
async fn writes_are_paused_only_after_another_load_has_ended() {
    let cluster = Cluster::form(3, Style::Page).await;
    let leader = cluster.leader().await;
    let chunks = chunks(&["x"]);
    leader.load_part(1, &chunks).await.unwrap();
    let pause = |wait_max| {
        let load = leader.member.load_part(LOAD + 1, 1, &chunks, None);
        let options = ReserveOptions::new(wait_max);
        leader.member.pause_writes(options, load)
    };
    let late = pause(SECOND).await;
    assert!(matches!(late, Err(WriteError::Expired { .. })), "{late:?}");

    let write = async {
        tokio::time::sleep(SECOND).await;
        lab::timed(async { leader.push("a").await.unwrap() }).await
    };
    let (loaded, write_took) = tokio::join!(pause(60 * SECOND), write);
    assert!(write_took < SECOND, "{write_took:?}");
    assert_eq!(loaded, Ok(Ok(())));
}
