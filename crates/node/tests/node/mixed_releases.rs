//! Settings and keys in a cluster with a node of an earlier release. A node that is limited to
//! earlier rules announces the same in its handshake as such a release.

use crate::small_segments;
use sqlrep_core::{IdempotencyKey, WriteError};
use sqlrep_node::{Mode, Node};
use sqlrep_sql::{Request, Rules};
use std::path::Path;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(30);

async fn start(directory: &Path, rules: Rules, join: Option<&Node>) -> Node {
    let node = Node::builder(directory)
        .mode(Mode::Page)
        // As in a cluster that an earlier release has formed.
        .with(|options| {
            let off = |name: &str| (name.to_owned(), "false".to_owned());
            options.cluster_settings = ["driver_drop_keeps_rows", "key_expiry_by_age"]
                .map(off)
                .into();
        })
        .join(join.map(Node::raft_address))
        .with(small_segments)
        .with(|options| options.rules_max = rules);
    node.start().await.unwrap()
}

async fn turn_on(node: &Node, name: &str) -> Result<(), String> {
    let (admin, values) = (node.admin(), [(name.to_owned(), "true".to_owned())]);
    let changed = admin.change_settings(values.into(), LIMIT).await;
    changed.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn the_expiry_of_keys_by_age_waits_for_the_last_upgrade() {
    let data = tempfile::tempdir().unwrap();
    let path = |name: &str| data.path().join(name);
    let new = start(&path("1"), Rules::default(), None).await;
    new.ready(LIMIT).await.unwrap();
    let old = start(&path("2"), Rules::V9, Some(&new)).await;
    old.ready(LIMIT).await.unwrap();
    let error = turn_on(&new, "key_expiry_by_age").await.unwrap_err();
    assert!(error.contains("upgrade it first"), "{error}");

    Box::pin(old.stop()).await;
    let upgraded = start(&path("2"), Rules::default(), Some(&new)).await;
    upgraded.ready(LIMIT).await.unwrap();
    turn_on(&upgraded, "key_expiry_by_age").await.unwrap();
    let late = start(&path("3"), Rules::V9, Some(&new)).await;
    let error = late.entered().await.unwrap_err().to_string();
    assert!(error.contains("setting key_expiry_by_age is on"), "{error}");
    for node in [late, upgraded, new] {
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
async fn the_change_feed_needs_newer_rules_than_the_other_switches() {
    let data = tempfile::tempdir().unwrap();
    let path = |name| data.path().join(name);
    let new = start(&path("1"), Rules::default(), None).await;
    new.ready(LIMIT).await.unwrap();
    let old = start(&path("2"), Rules::V6, Some(&new)).await;
    old.ready(LIMIT).await.unwrap();
    turn_on(&new, "foreign_keys").await.unwrap();
    let error = turn_on(&new, "change_feed").await.unwrap_err();
    let expected = format!("node {} runs an earlier release", old.id());
    assert!(
        error.contains("change_feed") && error.contains(&expected),
        "{error}"
    );

    Box::pin(old.stop()).await;
    let upgraded = start(&path("2"), Rules::default(), Some(&new)).await;
    upgraded.ready(LIMIT).await.unwrap();
    turn_on(&new, "change_feed").await.unwrap();
    let late = start(&path("3"), Rules::V6, Some(&new)).await;
    let error = late.entered().await.unwrap_err().to_string();
    assert!(error.contains("setting change_feed is on"), "{error}");
    for node in [late, upgraded, new] {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn switches_wait_for_the_last_upgrade_and_then_exclude_earlier_releases() {
    let data = tempfile::tempdir().unwrap();
    let path = |name| data.path().join(name);
    let old = start(&path("1"), Rules::V5, None).await;
    old.ready(LIMIT).await.unwrap();
    let mut new = Vec::new();
    for name in ["2", "3"] {
        let node = start(&path(name), Rules::default(), Some(&old)).await;
        node.ready(LIMIT).await.unwrap();
        // A node that joins adopts the cluster's settings instead of its own defaults.
        assert_eq!(node.status().settings, old.status().settings);
        new.push(node);
    }
    for name in ["foreign_keys", "writers_wait"] {
        let error = turn_on(&new[1], name).await.unwrap_err();
        let expected = format!("node {} runs an earlier release", old.id());
        assert!(error.contains(name) && error.contains(&expected), "{error}");
    }

    Box::pin(old.stop()).await;
    let upgraded = start(&path("1"), Rules::default(), Some(&new[0])).await;
    upgraded.ready(LIMIT).await.unwrap();
    assert_eq!(upgraded.status().settings["writers_wait"], "false");
    turn_on(&upgraded, "writers_wait").await.unwrap();

    let late = start(&path("4"), Rules::V5, Some(&upgraded)).await;
    let error = late.entered().await.unwrap_err().to_string();
    assert!(error.contains("setting writers_wait is on"), "{error}");
    assert_eq!(upgraded.status().members.len(), 3);
    for node in new.into_iter().chain([upgraded, late]) {
        Box::pin(node.stop()).await;
    }
}

#[tokio::test]
async fn a_retry_with_a_time_limit_is_not_rejected_during_or_after_an_upgrade() {
    let data = tempfile::tempdir().unwrap();
    let path = |name| data.path().join(name);
    let new = start(&path("1"), Rules::default(), None).await;
    new.ready(LIMIT).await.unwrap();
    let old = start(&path("2"), Rules::V7, Some(&new)).await;
    old.ready(LIMIT).await.unwrap();
    let is_replayed = async |node: &Node, key: &str, seconds| {
        let request = Request::execute("PRAGMA user_version = 1");
        let request = request.with_timeout(Duration::from_secs(seconds));
        let written = node.execute_once(request, IdempotencyKey::new(key).unwrap());
        Box::pin(written).await.map(|response| response.replayed)
    };
    assert_eq!(is_replayed(&new, "during", 50).await, Ok(false));
    assert_eq!(is_replayed(&old, "during", 50).await, Ok(true));

    Box::pin(old.stop()).await;
    let upgraded = start(&path("2"), Rules::default(), Some(&new)).await;
    upgraded.ready(LIMIT).await.unwrap();
    for node in [&new, &upgraded] {
        assert_eq!(is_replayed(node, "during", 50).await, Ok(true));
        let other = is_replayed(node, "during", 40).await;
        assert!(
            matches!(other, Err(WriteError::Unknown { .. })),
            "{other:?}"
        );
    }
    assert_eq!(is_replayed(&new, "after", 50).await, Ok(false));
    assert_eq!(is_replayed(&upgraded, "after", 40).await, Ok(true));
    for node in [upgraded, new] {
        Box::pin(node.stop()).await;
    }
}
