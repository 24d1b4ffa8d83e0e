//! Pacing of checkpoint steps while the log is syncing.

use super::*;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

const PATIENCE: Duration = Duration::from_millis(20);
const STEPS: u64 = 10;

/// Returns a single member whose checkpoints take [`STEPS`] steps before the last, and the counter
/// that makes its log report syncs.
async fn alone(patience: Duration) -> (Cluster, Arc<AtomicU64>) {
    let mut cluster = Cluster::unformed(0, Style::Statement, quiet_rounds(), 1).await;
    let log = FaultyLog::default();
    cluster.start_with_log(1, &log).await;
    cluster.bootstrap(1).await;
    let node = cluster.leader().await;
    node.push("a").await.unwrap();
    *node.machine.slices.lock().unwrap() = (STEPS, patience);
    (cluster, log.syncing_checks)
}

/// Returns settings without periodic checkpoints.
fn quiet_rounds() -> Settings {
    let mut settings = Settings::default();
    settings.checkpoint_every_ms = 1_000_000_000;
    settings
}

async fn round(node: &Node, now: bool) -> Duration {
    let began = Instant::now();
    let steps = node.machine.steps.load(Ordering::Acquire);
    node.member.checkpoint(now).await.unwrap().unwrap();
    let made = node.machine.steps.load(Ordering::Acquire) - steps;
    assert_eq!(made, STEPS + 1);
    began.elapsed()
}

/// Rule 12: before each step, a checkpoint yields to log syncs for at most its patience, so it
/// always finishes. It continues as soon as the log is idle.
#[tokio::test(start_paused = true)]
async fn checkpoint_yields_to_log_syncs_up_to_its_patience() {
    let (cluster, syncing_checks) = alone(PATIENCE).await;
    let node = cluster.leader().await;
    assert_eq!(round(node, false).await, Duration::ZERO, "the log is idle");
    syncing_checks.store(u64::MAX, Ordering::Release);
    let busy = round(node, false).await;
    let yielded = PATIENCE * u32::try_from(STEPS).unwrap();
    assert!((yielded..yielded * 5 / 4).contains(&busy), "{busy:?}");
    syncing_checks.store(5, Ordering::Release);
    let short = round(node, false).await;
    let ms = Duration::from_millis;
    assert!((ms(5)..ms(15)).contains(&short), "{short:?}");
}

/// Rule 12: a checkpoint does not yield if the state's memory is full or a caller is waiting for
/// it.
#[tokio::test(start_paused = true)]
async fn urgent_checkpoint_does_not_yield() {
    let (cluster, syncing_checks) = alone(Duration::ZERO).await;
    let node = cluster.leader().await;
    syncing_checks.store(u64::MAX, Ordering::Release);
    assert_eq!(round(node, false).await, Duration::ZERO, "memory is full");
    node.machine.slices.lock().unwrap().1 = PATIENCE;
    assert_eq!(
        round(node, true).await,
        Duration::ZERO,
        "the checkpoint is forced"
    );
    let began = Instant::now();
    let first = async {
        node.member.checkpoint(false).await.unwrap();
        began.elapsed()
    };
    let second = async {
        tokio::time::sleep(3 * PATIENCE).await;
        node.member.checkpoint(true).await.unwrap();
        began.elapsed()
    };
    let (first, second) = tokio::join!(first, second);
    assert!((3 * PATIENCE..4 * PATIENCE).contains(&first), "{first:?}");
    assert!((first..4 * PATIENCE).contains(&second), "{second:?}");
}

/// Rule 16: no further checkpoint step runs once the state is untrusted.
#[tokio::test(start_paused = true)]
async fn running_checkpoint_stops_when_the_state_becomes_untrusted() {
    let (cluster, syncing_checks) = alone(PATIENCE).await;
    let node = cluster.leader().await;
    syncing_checks.store(u64::MAX, Ordering::Release);
    *node.machine.failing.lock().unwrap() = Some((u64::MAX, Retry::Useless));
    let failing = async {
        tokio::time::sleep(2 * PATIENCE).await;
        node.push("b").await.unwrap_err();
    };
    let (ended, ()) = tokio::join!(node.member.checkpoint(false), failing);
    let ended = ended.unwrap_err().to_string();
    assert!(ended.contains("untrusted state"), "{ended}");
    assert!(node.machine.steps.load(Ordering::Acquire) < STEPS);
}
