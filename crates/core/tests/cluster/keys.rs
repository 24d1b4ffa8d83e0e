//! Requests that are repeated with the same idempotency key.

use super::*;
use sqlrep_core::EntryId;

const BOTH: [Style; 2] = [Style::Statement, Style::Page];

pub(crate) async fn keyed(
    node: &Node,
    key: &str,
    line: &str,
) -> Result<Written<String>, WriteError> {
    known(node, key, None, line).await
}

pub(crate) async fn known(
    node: &Node,
    key: &str,
    index: Option<u64>,
    line: &str,
) -> Result<Written<String>, WriteError> {
    let key = IdempotencyKey::new(key).unwrap();
    let key = match index {
        Some(index) => key.known_at(LogIndex(index)),
        None => key,
    };
    let request = ListRequest::Push(line.to_owned());
    let member = &node.member;
    member
        .write_keyed(request, Some(key), Route::Forward, 5 * SECOND)
        .await
}

fn again(first: &Written<String>) -> (String, EntryId, bool) {
    (first.reply.clone(), first.at, true)
}

fn summary(written: Written<String>) -> (String, EntryId, bool) {
    (written.reply, written.at, written.replayed)
}

/// Rule 27: when one key is used concurrently on all nodes, one request is executed and the others
/// wait for its outcome.
#[tokio::test(start_paused = true)]
async fn duplicate_of_a_key_in_flight_waits_for_its_outcome() {
    for style in BOTH {
        let cluster = Cluster::form(3, style).await;
        cluster.network.set_latency(Duration::from_millis(2));
        cluster.leader().await;
        cluster.agreed(0).await;
        let mut waiting = Vec::new();
        for n in 0..12 {
            let member = cluster.nodes[n % 3].member.clone();
            let key = Some(IdempotencyKey::new("k").unwrap());
            waiting.push(tokio::spawn(async move {
                let request = ListRequest::Push("once".to_owned());
                let route = Route::Forward;
                member.write_keyed(request, key, route, 5 * SECOND).await
            }));
        }
        let mut replies = Vec::new();
        for wait in waiting {
            replies.push(summary(wait.await.unwrap().unwrap()));
        }
        let (reply, at, _) = replies[0].clone();
        assert!(replies.iter().all(|one| one.0 == reply && one.1 == at));
        assert_eq!(
            replies.iter().filter(|one| !one.2).count(),
            1,
            "{replies:?}"
        );
        assert_eq!(cluster.agreed(1).await, ["once"]);
    }
}

/// Rule 27: a batch that is queued after a batch with the same key does not execute the request
/// again.
#[tokio::test(start_paused = true)]
async fn key_of_a_running_batch_is_not_executed_again() {
    let cluster = writes::in_small_batches(1).await;
    let leader = cluster.leader().await;
    let write = |_| {
        let member = leader.member.clone();
        let key = Some(IdempotencyKey::new("k").unwrap());
        tokio::spawn(async move {
            let request = ListRequest::Push("once".to_owned());
            member
                .write_keyed(request, key, Route::Here, 5 * SECOND)
                .await
        })
    };
    let waiting: Vec<_> = (0..12).map(write).collect();
    for wait in waiting {
        // A duplicate may be rejected, but only as definitely not executed.
        if let Err(error) = wait.await.unwrap() {
            assert_eq!(error.retry(), Retry::Safe);
        }
    }
    assert_eq!(cluster.agreed(1).await, ["once"]);
}

/// Rule 29: every node returns the original reply to a retry, and rejects a different request with
/// the same key.
#[tokio::test(start_paused = true)]
async fn retry_gets_the_original_reply_and_a_different_request_is_rejected() {
    for style in BOTH {
        let cluster = Cluster::form(3, style).await;
        cluster.leader().await;
        cluster.agreed(0).await;
        let first = keyed(&cluster.nodes[0], "k", "a").await.unwrap();
        assert!(!first.replayed);
        cluster.nodes[1].send("b").await.unwrap();
        for node in &cluster.nodes {
            let retry = keyed(node, "k", "a").await.unwrap();
            assert_eq!(summary(retry), again(&first));
            let other = keyed(node, "k", "other").await;
            assert_eq!(other.unwrap_err(), WriteError::KeyReused);
        }
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    }
}

/// Rules 5 and 29: keys are restored after a restart.
#[tokio::test(start_paused = true)]
async fn keys_survive_a_restart() {
    for style in BOTH {
        let mut cluster = Cluster::form(1, style).await;
        let first = keyed(cluster.leader().await, "k", "a").await.unwrap();
        let old = cluster.nodes.pop().unwrap();
        old.member.checkpoint(true).await.unwrap();
        assert!(!old.machine.durable_state().end.keys.bytes().is_empty());
        old.member.stop().await;
        let machine = Arc::new(List::on(style, old.machine.durable_state()));
        cluster.start_on(1, machine, old.log).await;
        let retry = keyed(cluster.leader().await, "k", "a").await.unwrap();
        assert_eq!(summary(retry), again(&first));
    }
}

/// Rule 28: once its key has been evicted, a request fails with an unknown outcome and is not
/// executed again.
#[tokio::test(start_paused = true)]
async fn an_expired_key_is_never_executed() {
    for style in BOTH {
        let mut cluster = Cluster::unformed(0, style, Settings::default(), 1).await;
        cluster.keys = KeyLimits {
            retention_entries: 3,
            table_bytes: 200,
        };
        cluster.start(1).await;
        cluster.bootstrap(1).await;
        let leader = cluster.leader().await;
        let index = leader.member.status().applied.unwrap().index.0;
        let first = known(leader, "first", Some(index), "first").await.unwrap();
        for n in 0..2 {
            let name = n.to_string();
            keyed(leader, &name, &name).await.unwrap();
        }
        let kept = known(leader, "first", Some(index), "first").await;
        assert_eq!(
            summary(kept.unwrap()),
            again(&first),
            "within its retention"
        );
        for n in 2..6 {
            let name = n.to_string();
            keyed(leader, &name, &name).await.unwrap();
        }
        let expired = known(leader, "first", Some(index), "first")
            .await
            .unwrap_err();
        assert_eq!(expired, WriteError::KeyExpired);
        assert_eq!(expired.retry(), Retry::Ambiguous);
        let lines = cluster.agreed(7).await;
        assert_eq!(lines.iter().filter(|line| *line == "first").count(), 1);
    }
}

/// Rule 30: a client's key is preserved through forwarding and failover.
#[tokio::test(start_paused = true)]
async fn retry_after_failover_is_executed_once() {
    for style in BOTH {
        for (seed, cut_after_ms) in [(1, 1), (2, 3), (3, 5), (4, 8), (5, 12)] {
            let cluster = Cluster::form_with(3, style, Settings::default(), seed).await;
            let old = cluster.leader().await;
            cluster.agreed(0).await;
            cluster.network.set_latency(Duration::from_millis(2));
            // The old leader accepts the request directly and is then partitioned.
            let (lost, ()) = tokio::join!(keyed(old, "k", "once"), async {
                tokio::time::sleep(Duration::from_millis(cut_after_ms)).await;
                cluster.network.isolate(old.id);
            });
            let via = cluster.nodes.iter().find(|node| node.id != old.id).unwrap();
            let retry = loop {
                match keyed(via, "k", "once").await {
                    Ok(retry) => break retry,
                    Err(error) => assert_ne!(error.retry(), Retry::Useless, "{error}"),
                }
            };
            cluster.network.heal();
            assert_eq!(cluster.agreed(1).await, ["once"]);
            if let Ok(first) = lost {
                assert_eq!(summary(retry), again(&first));
            }
        }
    }
}

pub(crate) async fn batch(node: &Node, lines: &[&str]) -> Vec<Result<Written<String>, WriteError>> {
    let write = |line: &&str| {
        (
            ListRequest::Push((*line).to_owned()),
            IdempotencyKey::new(line).unwrap(),
        )
    };
    let writes = lines.iter().map(write).collect();
    node.member.write_batch(writes, 5 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_one_entry_and_is_executed_once_and_in_order() {
    for style in BOTH {
        let mut settings = Settings::default();
        settings.gather_requests_max = 2;
        let cluster = Cluster::form_with(3, style, settings, 1).await;
        cluster.leader().await;
        cluster.agreed(0).await;
        let lines = ["a", "b", "c", "d", "e"];
        let mut entries = Vec::new();
        for (attempt, node) in cluster.nodes.iter().enumerate() {
            for result in batch(node, &lines).await {
                let written = result.unwrap();
                assert_eq!(written.replayed, attempt > 0);
                entries.push(written.at);
            }
        }
        assert_eq!(entries, [entries[0]; 15]);
        assert_eq!(cluster.agreed(5).await, lines);
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_of_a_batch_overtakes_a_rejected_write() {
    for style in BOTH {
        let cluster = Cluster::form(3, style).await;
        let leader = cluster.leader().await;
        cluster.agreed(0).await;
        // The second "a" has to wait for the outcome of the first.
        let results = batch(leader, &["a", "a", "b"]).await;
        let done: Vec<bool> = results.iter().map(Result::is_ok).collect();
        assert_eq!(done, [true, false, false]);
        assert_eq!(cluster.agreed(1).await, ["a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn retry_on_full_disks_does_not_deny_its_first_attempt() {
    for style in BOTH {
        let (cluster, logs) = disk_full::three(style).await;
        let leader = cluster.leader().await;
        keyed(leader, "done", "a").await.unwrap();
        let others = cluster
            .nodes
            .iter()
            .zip(&logs)
            .filter(|(node, _)| node.id != leader.id);
        others.for_each(|(_, log)| log.fill());
        for _ in 0..2 {
            let error = keyed(leader, "stuck", "b").await.unwrap_err();
            assert!(
                !error.is_rejection() && error.to_string().contains("disk"),
                "{error}"
            );
        }
        assert!(keyed(leader, "done", "a").await.unwrap().replayed);
        assert_eq!(keyed(leader, "new", "c").await, Err(WriteError::DiskFull));
        logs.iter().for_each(FaultyLog::empty);
        assert_eq!(cluster.agreed(2).await, ["a", "b"]);
    }
}
