//! Rule 52: members whose disks pause or hang, in a cluster that purges its log all the time.

use super::lab::{Lab, MS, timed};
use super::*;
use sqlrep_core::{LogStore, Role, Term};
use tokio::time::sleep;

/// The limit of the entries that the leader hasn't synced. Only long lines reach it.
const BYTES_MAX: usize = 512 << 10;

const LONG: Duration = Duration::from_secs(30);

async fn old_cluster(voters: u64) -> Lab {
    let lab = Lab::form((voters, 0), 1, |_, traits| {
        traits.settings.log_retention_entries = 100;
        traits.settings.unsynced_bytes_max = BYTES_MAX;
    })
    .await;
    write_for(&lab, 1, 5 * SECOND).await;
    assert!(lab.node(1).member.status().purged.is_some());
    lab
}

/// Writes through node `id`, and returns the longest time that a write took.
async fn write_for(lab: &Lab, id: u64, time: Duration) -> Duration {
    let end = tokio::time::Instant::now() + time;
    let mut longest = Duration::ZERO;
    while tokio::time::Instant::now() < end {
        longest = longest.max(timed(async { write(lab, id, "a").await.unwrap() }).await);
        sleep(20 * MS).await;
    }
    longest
}

async fn write(lab: &Lab, id: u64, line: &str) -> Result<Written<String>, WriteError> {
    let request = ListRequest::Push(line.to_owned());
    let member = &lab.node(id).member;
    member.write(request, Route::Forward, 10 * SECOND).await
}

fn log(lab: &Lab, id: u64) -> &FaultyLog {
    &lab.traits[&id].log
}

fn newest_term(lab: &Lab) -> Term {
    let terms = lab.nodes.iter().map(|node| node.member.status().term);
    terms.max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn pause_of_the_leaders_disk_delays_no_write_although_the_log_is_purged() {
    let lab = old_cluster(3).await;
    let term = newest_term(&lab);
    for _ in 0..3 {
        let purged = log(&lab, 1).state().purged;
        log(&lab, 1).hang();
        assert!(write_for(&lab, 2, 4 * SECOND).await < 100 * MS);
        assert!(log(&lab, 1).state().purged > purged);
        log(&lab, 1).resume();
        write_for(&lab, 2, 3 * SECOND).await;
    }
    assert_eq!(newest_term(&lab), term);
}

#[tokio::test(start_paused = true)]
async fn leader_whose_disk_hangs_passes_the_leadership_on_and_rejects_requests() {
    let lab = old_cluster(3).await;
    let term = newest_term(&lab);
    log(&lab, 1).hang();
    assert!(write_for(&lab, 2, 7 * SECOND).await < 500 * MS);
    assert_eq!(newest_term(&lab), Term(term.0 + 1));

    let hung = lab.node(1);
    let status = hung.member.status();
    assert_eq!((status.role, status.leader), (Role::Follower, None));
    let no_leader = WriteError::NotLeader { leader: None };
    let rejections = async {
        assert_eq!(hung.send("b").await.unwrap_err(), no_leader);
        assert_eq!(hung.push("b").await.unwrap_err(), no_leader);
        assert_eq!(hung.member.leader(LONG).await.unwrap_err(), no_leader);
        assert!(hung.member.reserve(None, LONG).await.is_err());
        for level in [ReadLevel::Weak, ReadLevel::Linearizable, ReadLevel::Strong] {
            let permit = hung.member.permit(level, ReadBound::default()).await;
            assert_eq!(permit, Err(ReadError::NotLeader { leader: None }));
        }
    };
    assert!(timed(rejections).await < 200 * MS);
    // Callers repeat these two in loops without a delay of their own.
    assert!(timed(hung.member.leader(LONG)).await > MS);
    assert!(timed(hung.member.catch_up(LONG)).await > MS);

    write_for(&lab, 2, 30 * SECOND).await;
    log(&lab, 1).resume();
    write_for(&lab, 1, SECOND).await;
    let lines = lab.agreed(1).await;
    assert!(!lines.contains(&"b".to_owned()));
    assert_eq!(newest_term(&lab), Term(term.0 + 1));
}

#[tokio::test(start_paused = true)]
async fn writes_wait_instead_of_piling_up_on_the_leader() {
    let lab = old_cluster(3).await;
    let line = "a".repeat(BYTES_MAX / 8);
    log(&lab, 1).hang();
    for _ in 0..30 {
        write(&lab, 2, &line).await.unwrap();
        assert!(log(&lab, 1).unsynced_bytes() < 2 * BYTES_MAX as u64);
    }
    assert_ne!(lab.leads(), Some(1));
}

/// The followers commit, but they are no majority for a successor, because node 3 is stopping.
#[tokio::test(start_paused = true)]
async fn leader_without_a_successor_delays_writes_until_its_disk_returns() {
    let lab = old_cluster(3).await;
    let term = newest_term(&lab);
    lab.node(3).member.announce_stop();
    let line = "a".repeat(BYTES_MAX / 8);
    log(&lab, 1).hang();
    let mut written = 0;
    while write(&lab, 2, &line).await.is_ok() {
        written += 1;
        assert!(log(&lab, 1).unsynced_bytes() < 2 * BYTES_MAX as u64);
    }
    assert!(written >= 7, "{written}");
    let resume = async {
        sleep(5 * SECOND).await;
        log(&lab, 1).resume();
    };
    tokio::join!(write(&lab, 1, "last"), resume).0.unwrap();
    assert_eq!((lab.leads(), newest_term(&lab)), (Some(1), term));
}

#[tokio::test(start_paused = true)]
async fn only_voter_completes_a_write_after_a_long_pause() {
    let lab = old_cluster(1).await;
    log(&lab, 1).hang();
    let later = async {
        sleep(7 * SECOND).await;
        write(&lab, 1, "later").await
    };
    let resume = async {
        sleep(9 * SECOND).await;
        log(&lab, 1).resume();
    };
    let first = timed(async { write(&lab, 1, "first").await.unwrap() });
    let (waited, later, ()) = tokio::join!(first, later, resume);
    assert!(waited >= 9 * SECOND, "the disk stalled for only {waited:?}");
    later.unwrap();
}

/// The leader's disk is the slowest, and the disks return at different times.
#[tokio::test(start_paused = true)]
async fn leadership_stays_if_all_disks_pause_again_and_again() {
    let lab = old_cluster(3).await;
    let term = newest_term(&lab);
    for pause_ms in (3_000..13_000).step_by(700) {
        (1..=3).for_each(|id| log(&lab, id).hang());
        let resume = async {
            sleep(pause_ms * MS).await;
            for id in [3, 2, 1] {
                log(&lab, id).resume();
                sleep(600 * MS).await;
            }
        };
        // The write starts the syncs. It may time out.
        let (_outcome, ()) = tokio::join!(write(&lab, 1, "a"), resume);
        write_for(&lab, 1, SECOND).await;
        assert_eq!(newest_term(&lab), term, "after a pause of {pause_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn follower_whose_disk_hangs_rejects_requests_and_returns_without_an_election() {
    let lab = old_cluster(3).await;
    let term = newest_term(&lab);
    log(&lab, 3).hang();
    assert!(write_for(&lab, 2, 30 * SECOND).await < 100 * MS);
    let bound = ReadBound::default();
    let read = lab.node(3).member.permit(ReadLevel::Linearizable, bound);
    let rejected = Box::pin(async { read.await.unwrap_err() });
    assert!(timed(rejected).await < 100 * MS);
    log(&lab, 3).resume();
    write_for(&lab, 3, 3 * SECOND).await;
    lab.agreed(1).await;
    assert_eq!(newest_term(&lab), term);
}

/// The leader only reads while it checks a load, and it rejects other loads without an entry.
#[tokio::test(start_paused = true)]
async fn leader_notices_a_hung_disk_while_a_load_is_staged() {
    let lab = old_cluster(3).await;
    let chunks = [Bytes::new()];
    let leader = &lab.node(1).member;
    leader.load_part(1, 1, &chunks, None).await.unwrap();
    sleep(SECOND).await;
    log(&lab, 1).hang();
    sleep(8 * SECOND).await;
    assert!(matches!(lab.leads(), Some(2 | 3)));
}

/// With few writes, the link that was open before the stall still has room for more.
#[tokio::test(start_paused = true)]
async fn follower_whose_disk_is_stalled_accepts_no_entries_on_an_open_link() {
    for delay_ms in (5_600..7_000).step_by(200) {
        let lab = Lab::form((3, 0), 1, |_, _| {}).await;
        write_for(&lab, 1, SECOND).await;
        log(&lab, 3).hang();
        write(&lab, 1, "a").await.unwrap();
        sleep(delay_ms * MS).await;
        assert!(lab.node(3).member.status().is_stalled);
        let before = log(&lab, 3).unsynced_bytes();
        write_for(&lab, 1, SECOND).await;
        assert_eq!(log(&lab, 3).unsynced_bytes(), before, "{delay_ms} ms");
    }
}

/// A mount's client holds the cluster's writer while its node catches up.
#[tokio::test(start_paused = true)]
async fn follower_whose_disk_is_slow_applies_entries_without_delay() {
    for sync_ms in [100, 500, 1500] {
        let lab = old_cluster(3).await;
        let sync_slowly = async {
            loop {
                log(&lab, 3).hang();
                sleep(sync_ms * MS).await;
                log(&lab, 3).resume();
                sleep(MS).await;
            }
        };
        let measure = async {
            let mut lags = Vec::new();
            for _ in 0..200 {
                write(&lab, 1, "a").await.unwrap();
                let slow = &lab.node(3).member;
                lags.push(timed(async { slow.catch_up(LONG).await.unwrap() }).await);
                sleep(40 * MS).await;
            }
            lags.iter().sum::<Duration>() / 200
        };
        let lag = tokio::select! {
            never = sync_slowly => never,
            lag = measure => lag,
        };
        assert!(lag < sync_ms * MS / 10, "{lag:?} with {sync_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_resume_at_once_after_a_majority_of_the_disks_has_paused() {
    let lab = old_cluster(3).await;
    for pause_ms in (1_000..20_000).step_by(1_300) {
        let leader = lab.leads().unwrap();
        let followers = || (1..=3).filter(move |id| *id != leader);
        followers().for_each(|id| log(&lab, id).hang());
        // The write starts the syncs. It may time out.
        let stuck = tokio::time::timeout(pause_ms * MS, async {
            write(&lab, leader, "a").await.unwrap_err();
            std::future::pending::<()>().await;
        });
        stuck.await.unwrap_err();
        followers().for_each(|id| log(&lab, id).resume());
        let waited = write_for(&lab, leader, 3 * SECOND).await;
        assert!(waited < SECOND, "{waited:?} after {pause_ms} ms");
    }
}
