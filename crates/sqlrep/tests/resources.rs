//! Counts the process's descriptors and threads, so this test has a process of its own.
#![cfg(test)]
#![cfg(target_os = "linux")]

use sqlrep::Node;
use std::time::Duration;

fn counts() -> [usize; 2] {
    ["/proc/self/fd", "/proc/self/task"].map(|path| std::fs::read_dir(path).unwrap().count())
}

#[tokio::test]
async fn a_server_that_has_shut_down_keeps_no_descriptor_and_no_thread() {
    let data = tempfile::tempdir().unwrap();
    let before = counts();
    for _ in 0..8 {
        let node = Node::builder(data.path()).http_address("127.0.0.1:0");
        let node = node.start().await.unwrap();
        node.ready().await.unwrap();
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
