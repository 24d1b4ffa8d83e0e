//! A restore compares its result with the database checksum in the last file.

use super::*;
use sqlrep_backup::Stamp;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Stores a cluster's three transactions, of which the second fills page 2 with `byte`.
async fn history(byte: u8) -> TestBackup {
    let mut backup = TestBackup::new().await;
    for (page, byte) in [(1, 1), (2, byte), (3, 3)] {
        let changed = Pages::from([(page, vec![byte; BYTES])]);
        backup.database.extend(changed.clone());
        let pages = backup.database.iter();
        let hashes = pages.map(|(page, image)| xxh3_64_with_seed(image, (*page).into()));
        let stamp = Stamp {
            cluster: 7,
            index: page.into(),
            checksum: hashes.fold(0, |all, hash| all ^ hash),
        };
        let put = (backup.writer).put(source(page as usize, &changed), 0, stamp.origin());
        put.await.unwrap();
    }
    backup
}

#[test]
fn pages_of_two_histories_are_rejected_at_every_level() {
    run(async {
        let (intact, mixed) = (history(20).await, history(21).await);
        let second = intact.store.list(Level::CHANGES).await.unwrap()[1].id;
        fs::copy(intact.path(second), mixed.path(second)).unwrap();
        for level in 0..=2 {
            assert_eq!(intact.restored(Goal::Newest).await.unwrap().1[BYTES], 20);
            let error = mixed.restored(Goal::Newest).await.map(drop).unwrap_err();
            assert!(error.to_string().contains("another checksum"), "{error}");
            for backup in [&intact, &mixed] {
                compact(&backup.store, Level(level + 1)).await.unwrap();
                fs::remove_dir_all(backup.directory.path().join(format!("ltx/{level}"))).unwrap();
            }
        }
    });
}
