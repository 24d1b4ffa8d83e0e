//! A full table of idempotency keys, which drains because the leader expires keys by age.

use super::keys::{keyed, known};
use super::*;
use tokio::time::{Instant, sleep};

/// The cluster settings that turn the expiry off.
pub(crate) const OFF: &[u8] = b"no expiry";

const BOTH: [Style; 2] = [Style::Statement, Style::Page];

const AGE: Duration = Duration::from_secs(10);

/// Room for about 30 keys.
const TABLE_BYTES: u64 = 500;

async fn form_with(size: u64, style: Style, settings: Settings) -> Cluster {
    let mut cluster = Cluster::unformed(0, style, settings, 1).await;
    cluster.keys.table_bytes = TABLE_BYTES;
    for id in 1..=size {
        cluster.start(id).await;
    }
    cluster.bootstrap(size).await;
    cluster.leader().await.push("start").await.unwrap();
    cluster.agreed(1).await;
    cluster
}

async fn form(size: u64, style: Style) -> Cluster {
    let mut settings = Settings::default();
    settings.key_age_ms = AGE.as_millis().try_into().unwrap();
    settings.log_retention_entries = 1;
    form_with(size, style, settings).await
}

/// Writes the keys `0`, `1` and so on until the table is full, and returns their number.
async fn fill(node: &Node) -> usize {
    for count in 0..100 {
        let name = count.to_string();
        if let Err(error) = keyed(node, &name, &name).await {
            assert_eq!(error, WriteError::KeyTableFull);
            assert_eq!(error.retry(), Retry::Safe);
            return count;
        }
    }
    panic!("the table doesn't fill up");
}

async fn assert_full(node: &Node) {
    let rejected = keyed(node, "new", "new").await;
    assert_eq!(rejected, Err(WriteError::KeyTableFull));
}

async fn wait_until_drained(node: &Node) {
    let is_drained = || node.member.status().key_bytes <= 3 * TABLE_BYTES;
    until("the table drains", is_drained).await;
}

/// Waits until all members have the same keys, and the same expiry index.
async fn assert_same_keys(cluster: &Cluster) {
    use sqlrep_core::StateMachine;
    let keys = |node: &Node| node.machine.applied().keys;
    let first = &cluster.nodes[0];
    let are_same = || cluster.nodes.iter().all(|node| keys(node) == keys(first));
    until("all members have the same keys", are_same).await;
}

/// Stops all members without a checkpoint, and starts them from what is durable.
async fn crash_and_restart(cluster: &mut Cluster) {
    let old = std::mem::take(&mut cluster.nodes);
    old.iter().for_each(|node| node.member.abort());
    for node in old {
        let machine = Arc::new(List::on(cluster.style, node.machine.durable_state()));
        cluster.start_on(node.id.get(), machine, node.log).await;
    }
}

#[tokio::test(start_paused = true)]
async fn full_table_drains_after_five_minutes() {
    let cluster = form_with(1, Style::Statement, Settings::default()).await;
    let leader = cluster.leader().await;
    fill(leader).await;
    sleep(295 * SECOND).await;
    assert_full(leader).await;
    assert!(keyed(leader, "0", "0").await.unwrap().replayed);
    wait_until_drained(leader).await;
    keyed(leader, "new", "new").await.unwrap();
}

/// Rule 28: the expiry raises the expiry index, and evicts no more keys than necessary.
#[tokio::test(start_paused = true)]
async fn key_that_expired_by_age_is_never_executed_again() {
    for style in BOTH {
        let cluster = form(3, style).await;
        let index = cluster.nodes[0].member.status().applied.unwrap().index.0;
        let count = fill(&cluster.nodes[0]).await;
        for node in &cluster.nodes {
            assert_full(node).await;
        }
        wait_until_drained(cluster.leader().await).await;
        assert_same_keys(&cluster).await;
        let last = cluster.leader().await.member.status().last;
        sleep(2 * AGE).await;
        assert_eq!(cluster.leader().await.member.status().last, last);
        let middle = (count / 2).to_string();
        for node in &cluster.nodes {
            let late = known(node, "0", Some(index), "0").await;
            assert_eq!(late, Err(WriteError::KeyExpired));
            assert!(keyed(node, &middle, &middle).await.unwrap().replayed);
            keyed(node, "new", "new").await.unwrap();
        }
        assert_eq!(cluster.agreed(count + 2).await.len(), count + 2);
    }
}

#[tokio::test(start_paused = true)]
async fn steady_writes_are_never_rejected_and_keep_their_keys_for_the_age() {
    for style in BOTH {
        let cluster = form(3, style).await;
        for (number, node) in (0..100_u64).zip(cluster.nodes.iter().cycle()) {
            let name = number.to_string();
            assert!(!keyed(node, &name, &name).await.unwrap().replayed);
            let earlier = number.saturating_sub(20).to_string();
            assert!(keyed(node, &earlier, &earlier).await.unwrap().replayed);
            sleep(AGE / 20).await;
        }
        assert_same_keys(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn table_drains_although_no_leader_lasts_for_the_age() {
    let cluster = form(3, Style::Page).await;
    fill(&cluster.nodes[0]).await;
    for node in cluster.nodes.iter().cycle().take(6) {
        let transfer = node.member.transfer(Some(node.id), 5 * SECOND);
        transfer.await.unwrap();
        sleep(AGE / 4).await;
    }
    keyed(&cluster.nodes[0], "new", "new").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restart_makes_no_key_older_and_replays_an_expiry() {
    for style in BOTH {
        let mut cluster = form(3, style).await;
        cluster.settings.checkpoint_every_ms = u64::from(u32::MAX);
        fill(&cluster.nodes[0]).await;
        crash_and_restart(&mut cluster).await;
        let restarted = Instant::now();
        assert_full(cluster.leader().await).await;
        wait_until_drained(cluster.leader().await).await;
        assert!(restarted.elapsed() >= AGE);
        let drained = cluster.leader().await.member.status();
        assert!(drained.durable < drained.applied);

        // No leader could expire a key now, so only the log can restore the drained table.
        cluster.settings.key_age_ms = u64::MAX;
        crash_and_restart(&mut cluster).await;
        cluster.leader().await.push("after").await.unwrap();
        assert_same_keys(&cluster).await;
        let replayed = cluster.leader().await.member.status();
        assert_eq!(replayed.key_bytes, drained.key_bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_keeps_the_ages_of_the_keys() {
    for style in BOTH {
        let mut cluster = form(3, style).await;
        for number in 0..100_u64 {
            if number == 60 || number == 65 {
                for _ in 0..3 {
                    let node = cluster.nodes.remove(0);
                    node.member.stop().await;
                    let machine = Arc::new(List::on(style, node.machine.durable_state()));
                    let node = cluster.start_on(node.id.get(), machine, node.log).await;
                    node.member.catch_up(5 * SECOND).await.unwrap();
                }
            }
            let (leader, name) = (cluster.leader().await, number.to_string());
            assert!(!keyed(leader, &name, &name).await.unwrap().replayed);
            let earlier = number.saturating_sub(15).to_string();
            assert!(keyed(leader, &earlier, &earlier).await.unwrap().replayed);
            sleep(AGE / 20).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_carries_the_expiry_to_a_lagging_member() {
    for style in BOTH {
        let cluster = form(3, style).await;
        let leader = cluster.leader().await;
        let mut others = cluster.nodes.iter().filter(|node| node.id != leader.id);
        let lagging = others.next().unwrap();
        fill(leader).await;
        cluster.network.isolate(lagging.id);
        wait_until_drained(leader).await;
        let expired = leader.member.status().applied;
        for line in ["a", "b", "c"] {
            leader.push(line).await.unwrap();
        }
        leader.member.checkpoint(true).await.unwrap();
        let is_purged = || leader.member.status().purged >= expired;
        until("the expiry is purged", is_purged).await;
        cluster.network.heal();
        assert_same_keys(&cluster).await;
    }
}

/// An upgraded cluster starts like this.
#[tokio::test(start_paused = true)]
async fn table_stays_full_until_the_setting_is_turned_on() {
    let cluster = form(3, Style::Statement).await;
    let leader = cluster.leader().await;
    let on = leader.member.status().settings;
    let change = |from, to| leader.member.change_settings(from, to, SECOND);
    change(on.clone(), OFF.into()).await.unwrap();
    fill(leader).await;
    let last = leader.member.status().last;
    sleep(3 * AGE).await;
    assert_full(leader).await;
    assert_eq!(leader.member.status().last, last);
    change(OFF.into(), on).await.unwrap();
    let changed = Instant::now();
    wait_until_drained(leader).await;
    assert!(changed.elapsed() < AGE);
    keyed(leader, "new", "new").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_batch_keeps_its_order_if_a_write_in_flight_fills_the_table() {
    // Each round adds two keys, so only one of these offsets makes the single write fill the table.
    for offset in 0..2 {
        let cluster = form(3, Style::Statement).await;
        cluster.network.set_latency(Duration::from_millis(10));
        let leader = cluster.leader().await;
        for number in 0..offset {
            keyed(leader, &format!("o{number}"), "offset")
                .await
                .unwrap();
        }
        for round in 0.. {
            let write = |key| (ListRequest::Push("line".to_owned()), key);
            let key = |name| IdempotencyKey::new(&format!("{name}{round}")).unwrap();
            let writes = vec![write(key("first")), write(key("second").short_lived())];
            let batch = async {
                sleep(Duration::from_millis(5)).await;
                let member = &leader.member;
                member.write_batch(writes, 5 * SECOND).await
            };
            let name = round.to_string();
            let (single, batch) = tokio::join!(keyed(leader, &name, "single"), batch);
            assert!(batch[0].is_ok() || batch[1].is_err(), "{batch:?}");
            if let Err(error) = single {
                assert_eq!(error, WriteError::KeyTableFull);
                break;
            }
        }
        wait_until_drained(leader).await;
        let results = keys::batch(leader, &["a", "b"]).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_keeps_its_order_if_a_write_in_flight_expires_its_first_key() {
    let mut cluster = Cluster::unformed(0, Style::Statement, Settings::default(), 1).await;
    (cluster.keys.table_bytes, cluster.keys.retention_entries) = (TABLE_BYTES, 0);
    for id in 1..=3 {
        cluster.start(id).await;
    }
    cluster.bootstrap(3).await;
    cluster.network.set_latency(Duration::from_millis(10));
    let leader = cluster.leader().await;

    // At one of these ages, the single write moves the horizon past the first key.
    let mut firsts = Vec::new();
    for age in 0..12 {
        for number in 0..12 {
            let name = format!("fill{age}-{number}");
            keyed(leader, &name, "fill").await.unwrap();
        }
        let index = LogIndex(leader.member.status().applied.unwrap().index.0 - age);
        let write = |key| (ListRequest::Push("line".to_owned()), key);
        let key = |name| IdempotencyKey::new(&format!("{name}{age}")).unwrap();
        let writes = vec![
            write(key("first").known_at(index)),
            write(key("second").known_at(index).short_lived()),
        ];
        let batch = async {
            sleep(Duration::from_millis(5)).await;
            let member = &leader.member;
            member.write_batch(writes, 5 * SECOND).await
        };
        let name = format!("single{age}");
        let (single, batch) = tokio::join!(keyed(leader, &name, "single"), batch);
        single.unwrap();
        assert!(batch[0].is_ok() || batch[1].is_err(), "{age}: {batch:?}");
        assert!(age > 0 || batch[1].is_ok(), "a new key splits no batch");
        firsts.push(batch[0].clone().err());
    }
    assert_eq!(firsts[0], None);
    assert_eq!(firsts[11], Some(WriteError::KeyExpired));
}
