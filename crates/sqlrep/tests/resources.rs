//! Examines the process's descriptors, threads and VFSs, so this test has a process of its own.
#![cfg(test)]
#![cfg(target_os = "linux")]

use rusqlite::{Connection, OpenFlags};
use sqlrep::Node;
use std::time::Duration;

fn counts() -> [usize; 2] {
    ["/proc/self/fd", "/proc/self/task"].map(|path| std::fs::read_dir(path).unwrap().count())
}

fn has_vfs_for_mounts() -> bool {
    Connection::open_with_flags_and_vfs(":memory:", OpenFlags::default(), "sqlrep").is_ok()
}

#[tokio::test]
async fn a_server_keeps_no_descriptor_and_no_thread_and_only_a_mount_registers_a_vfs() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("app.db");
    let before = counts();
    for round in 0..16 {
        let has_mount = round >= 8;
        let node = Node::builder(data.path().join("node"));
        let node = match has_mount {
            true => node.mount(&file),
            false => node.http_address("127.0.0.1:0"),
        };
        let node = node.start().await.unwrap();
        node.ready().await.unwrap();
        assert_eq!(has_vfs_for_mounts(), has_mount);
        if has_mount {
            let sqlite = Connection::open(&file).unwrap();
            sqlite.pragma_update(None, "user_version", round).unwrap();
        }
        node.shutdown().await.unwrap();
    }
    // The libraries keep a few for the whole process, but none for each node.
    let is_released = || (0..2).all(|kind| counts()[kind] < before[kind] + 8);
    let released = async {
        while !is_released() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(20), released).await;
    assert!(waited.is_ok(), "{before:?}, then {:?}", counts());
}
