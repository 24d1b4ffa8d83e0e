//! Base files that another process has open.
#![cfg(target_os = "linux")]

use crate::model::{Pages, SIZE, checkpoint, install};
use crate::tenants::write;
use sqlrep_disk::RealDisk;
use sqlrep_env::DatabaseId;
use sqlrep_store::{Options, PageSize, PinKind, Store};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

const TENANT: DatabaseId = DatabaseId(1);

fn open(directory: &Path) -> Arc<Store> {
    let options = Options {
        page_size: PageSize::new(SIZE),
        ..Options::new(Arc::new(RealDisk::open(directory).unwrap()))
    };
    Store::open(options).unwrap()
}

fn pages(count: u32) -> Pages {
    let images = (1..=count).map(|number| (number, 7)).collect();
    Pages { count, images }
}

fn share(store: &Store) -> Option<File> {
    let shared = store.pin(PinKind::Backup).share_base().unwrap();
    shared.map(|file| file.0)
}

fn size(file: &File) -> u64 {
    file.metadata().unwrap().len()
}

#[test]
fn a_shared_file_is_read_only_and_loses_its_space_when_it_is_deleted() {
    for is_restarted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        install(&store, &pages(3), 10).unwrap();
        write(&store, [TENANT.0]);
        assert!(share(&store.database(TENANT).unwrap()).is_none());
        checkpoint(&store).unwrap();
        let files = [&store, &store.database(TENANT).unwrap()].map(|it| share(it).unwrap());
        assert_eq!(files.each_ref().map(size), [3 * 512, 2 * 512]);
        assert!(files.iter().all(|file| file.write_at(&[1], 0).is_err()));

        install(&store, &pages(1), 20).unwrap();
        if is_restarted {
            drop(store);
            open(directory.path());
        } else {
            while store.reclaim_step().unwrap() {}
        }
        assert_eq!(files.each_ref().map(size), [0, 0]);
    }
}

#[test]
fn a_deleted_file_stays_whole_under_another_name() {
    const BYTES: u32 = 17 << 20;
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory.path().join("data"));
    install(&store, &pages(BYTES / SIZE), 10).unwrap();
    let [base, copy] = ["data/db/2/main.db", "copy.db"].map(|name| directory.path().join(name));
    fs::hard_link(&base, &copy).unwrap();
    install(&store, &pages(1), 20).unwrap();
    while store.reclaim_step().unwrap() {}
    assert!(!base.exists());
    assert_eq!(copy.metadata().unwrap().len(), u64::from(BYTES));
}
