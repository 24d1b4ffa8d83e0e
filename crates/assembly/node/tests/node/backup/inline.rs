//! The backup of an inline store runs on the application's runtime, which outlives the node.

use super::LIMIT;
use crate::builder::TestNode;
use crate::small_segments;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Levels, Owner, Store, StoredFile};
use sqlrep_node::{ContinuousBackup, Node};
use sqlrep_sql::Value;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An inline store whose calls fail, so that the node keeps retrying them.
#[derive(Debug)]
struct UnreachableStore;

impl UnreachableStore {
    fn fail<T>(&self) -> Result<T, BackupError> {
        Err(BackupError::Store {
            place: self.name(),
            source: "injected failure".into(),
        })
    }
}

#[async_trait]
impl Store for UnreachableStore {
    fn name(&self) -> String {
        "unreachable".to_owned()
    }

    fn is_inline(&self) -> bool {
        true
    }

    async fn list(&self, _: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.fail()
    }

    async fn read(&self, _: FileId, _: Range<u64>) -> Result<Bytes, BackupError> {
        self.fail()
    }

    async fn put(&self, _: FileId, _: i64, _: Content) -> Result<bool, BackupError> {
        self.fail()
    }

    async fn delete(&self, _: FileId) -> Result<(), BackupError> {
        self.fail()
    }

    async fn note(&self, _: &str) -> Result<Option<Bytes>, BackupError> {
        self.fail()
    }

    async fn set_note(&self, _: &str, _: Option<Bytes>) -> Result<(), BackupError> {
        self.fail()
    }
}

/// Asserts that nothing refers to the store or to the node's replica after `end`.
async fn assert_freed_by(end: impl AsyncFnOnce(Node)) {
    let directory = tempfile::tempdir().unwrap();
    let (store, captured) = (Arc::new(UnreachableStore), Arc::new(1));
    let remains = (Arc::downgrade(&store), Arc::downgrade(&captured));
    let node = TestNode::new(directory.path())
        .with(small_segments)
        .with(|options| {
            options.backup_takeover = vec![Owner::Unknown];
            options.backup = Some(ContinuousBackup {
                store,
                interval: Duration::from_millis(5),
                levels: Levels::default(),
                prove: None,
            });
        })
        .function("one", Some(0), move |_| Ok(Value::Integer(*captured)));
    let node = Box::pin(node.start()).await.unwrap();
    Box::pin(node.ready(LIMIT)).await.unwrap();
    end(node).await;
    let counts = || (remains.0.strong_count(), remains.1.strong_count());
    let freed = async {
        while counts() != (0, 0) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let is_freed = timeout(LIMIT, freed).await.is_ok();
    assert!(is_freed, "references to store and replica: {:?}", counts());
}

#[tokio::test]
async fn no_backup_task_outlives_a_dropped_node() {
    Box::pin(assert_freed_by(async |node| drop(node))).await;
}

#[tokio::test]
async fn no_backup_task_outlives_a_stopped_node() {
    Box::pin(assert_freed_by(Node::stop)).await;
}
