//! Tests that a follower reproduces the database, and fetches the whole database only if it must.

use super::faults::Status;
use super::*;
use sqlrep_backup::{Follower, Pages, ReplicateControl, compact};
use std::os::unix::fs::FileExt;

/// Applies the next update to `copy`. Returns whether it was the whole database.
async fn advance(follower: &mut Follower, copy: &mut Vec<u8>) -> bool {
    let (header, pages) = follower.poll().await.unwrap().unwrap();
    assert!(follower.poll().await.unwrap().is_none());
    match pages {
        Pages::Whole(restored) => *copy = fs::read(restored.path()).unwrap(),
        Pages::Changed { file, numbers } => {
            copy.resize(header.pages as usize * 4096, 0);
            for at in numbers.iter().map(|number| (*number as usize - 1) * 4096) {
                file.read_exact_at(&mut copy[at..at + 4096], at as u64)
                    .unwrap();
            }
            return false;
        }
    }
    true
}

#[tokio::test]
async fn a_follower_matches_the_database_across_compaction_gaps_and_a_new_history() {
    let fixture = Fixture::new(4096);
    let entropy = SimulatedEntropy::new(7);
    let (store, replica) = (&fixture.store, fixture.directory.path().join("replica"));
    let mut follower = Follower::new(store.clone(), fixture.directory.path().join("copy.db"));
    assert!(follower.poll().await.is_err());
    let (mut copy, control) = (Vec::new(), ReplicateControl::default());
    let scenario = async |status: &mut Status| {
        for round in 0..12 {
            for _ in 0..2 {
                (0..30).for_each(|_| write(&fixture.application, &entropy));
                let syncs = status.borrow().syncs;
                // The first of these syncs may have started before the last write.
                fixture
                    .until_awake(|| status.borrow().syncs > syncs + 1)
                    .await;
            }
            if round % 3 == 2 {
                compact(store, Level(1)).await.unwrap();
                let changes = store.list(Level::CHANGES).await.unwrap();
                for file in &changes[..changes.len() - 1] {
                    store.delete(file.id).await.unwrap();
                }
            }
            assert_eq!(advance(&mut follower, &mut copy).await, round == 0);
            assert_same_pages(&copy, &fixture.restored().await, 4096);
        }
    };
    fixture
        .replicate_while(&fixture.database(), control, scenario)
        .await;

    // Changes that were checkpointed unseen are stored as a snapshot, which leaves a gap. The two
    // new histories then use the same transaction numbers for different contents.
    for is_new_history in [false, true, true] {
        if is_new_history {
            fs::remove_dir_all(&replica).unwrap();
        }
        let insert = "INSERT INTO t (x) VALUES (randomblob(9000))";
        fixture.application.execute_batch(insert).unwrap();
        let whole = fixture.whole();
        fixture.replicate_once().await;
        assert!(advance(&mut follower, &mut copy).await);
        assert_same_pages(&copy, &whole, 4096);
    }
}
