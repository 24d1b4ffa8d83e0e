//! Settings and keys in a cluster with a node of an earlier release. A node that is limited to
//! earlier rules announces the same in its handshake as such a release.

use crate::builder::TestNode;
use crate::small_segments;
use sqlrep_core::{IdempotencyKey, WriteError};
use sqlrep_node::{Mode, Node};
use sqlrep_sql::{Request, Rules};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(30);

async fn start(directory: &Path, rules: Rules, join: Option<&Node>) -> Node {
    let node = TestNode::new(directory)
        .mode(Mode::Page)
        .join(join.map(Node::raft_address))
        .with(small_segments)
        .with(|options| options.rules_max = rules);
    node.start().await.unwrap()
}

#[tokio::test]
async fn a_release_before_the_previous_one_is_rejected_with_both_remedies() {
    for (founder, joiner) in [(Rules::default(), Rules::V9), (Rules::V9, Rules::default())] {
        let data = tempfile::tempdir().unwrap();
        let first = start(&data.path().join("1"), founder, None).await;
        first.ready(LIMIT).await.unwrap();
        let second = start(&data.path().join("2"), joiner, Some(&first)).await;

        let error = second.entered().await.unwrap_err().to_string();
        assert!(error.contains("to 0.1.7 first, or stop all"), "{error}");
        assert_eq!(first.status().members.len(), 1);
        for node in [second, first] {
            Box::pin(node.stop()).await;
        }
    }
}

#[tokio::test]
async fn the_safe_defaults_wait_for_the_last_upgrade() {
    let data = tempfile::tempdir().unwrap();
    let path = |name: &str| data.path().join(name);
    let formed = start(&path("1"), Rules::V9, None).await;
    formed.ready(LIMIT).await.unwrap();
    Box::pin(formed.stop()).await;
    let first = start(&path("1"), Rules::V10, None).await;
    first.ready(LIMIT).await.unwrap();
    let second = start(&path("2"), Rules::default(), Some(&first)).await;
    second.ready(LIMIT).await.unwrap();
    let is_on = |node: &Node| node.status().settings["key_expiry_by_age"] == "true";

    // The upgraded node checks once a second while it leads.
    let admin = first.admin();
    admin.step_down(Some(second.id()), LIMIT).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(!is_on(&second));

    Box::pin(first.stop()).await;
    let first = start(&path("1"), Rules::default(), Some(&second)).await;
    let wait = async {
        while !is_on(&first) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LIMIT, wait).await.unwrap();
    for node in [first, second] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_change_of_the_time_zone_waits_for_the_last_upgrade() {
    let data = tempfile::tempdir().unwrap();
    let path = |name: &str| data.path().join(name);
    let old = start(&path("1"), Rules::V10, None).await;
    old.ready(LIMIT).await.unwrap();
    let new = start(&path("2"), Rules::default(), Some(&old)).await;
    new.ready(LIMIT).await.unwrap();
    let admin = new.admin();
    let values = [("local_time".to_owned(), "JST-9".to_owned())];
    let changed = admin.change_settings(values.into(), LIMIT).await;
    let error = changed.unwrap_err().to_string();
    assert!(error.contains("upgrade it first"), "{error}");
    for node in [new, old] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_key_whose_digest_has_a_time_limit_is_still_recognized() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), Rules::default(), None).await;
    node.ready(LIMIT).await.unwrap();
    let is_replayed = async |node: &Node, key: &str, seconds| {
        let request = Request::execute("PRAGMA user_version = 1");
        let request = request.with_timeout(Duration::from_secs(seconds));
        let written = node.execute_once(request, IdempotencyKey::new(key).unwrap());
        Box::pin(written).await.map(|response| response.replayed)
    };

    // Store the key with the digest that rules before version 8 gave it.
    let request = Request::execute("PRAGMA user_version = 1");
    let timed = request.clone().with_timeout(Duration::from_secs(50));
    let key = IdempotencyKey::new("before").unwrap();
    let key = key.for_content(&sqlrep_state_machine::codec::encode(&timed));
    Box::pin(node.execute_once(request, key)).await.unwrap();
    Box::pin(node.stop()).await;

    let node = start(data.path(), Rules::default(), None).await;
    node.ready(LIMIT).await.unwrap();
    assert_eq!(is_replayed(&node, "before", 50).await, Ok(true));
    let other = is_replayed(&node, "before", 40).await;
    assert!(
        matches!(other, Err(WriteError::Unknown { .. })),
        "{other:?}"
    );
    assert_eq!(is_replayed(&node, "after", 50).await, Ok(false));
    assert_eq!(is_replayed(&node, "after", 40).await, Ok(true));
    Box::pin(node.stop()).await;
}
