//! Lookups of the addresses that members advertise for additional client protocols.

use crate::builder::TestNode;
use crate::{SEGMENT_BYTES, small_segments};
use sqlrep_node::{Mode, Node, NodeOptions};
use std::time::Duration;

#[tokio::test]
async fn members_look_up_the_address_of_any_protocol() {
    let data = tempfile::tempdir().unwrap();
    let mut options = NodeOptions::new(data.path().join("1"));
    options.mode = Some(Mode::Statement);
    options.log_segment_bytes = SEGMENT_BYTES;
    options.advertised.insert("pg".to_owned(), "a:1".to_owned());
    options
        .advertised
        .insert("dqlite".to_owned(), "a:2".to_owned());
    let first = Node::start(options).await.unwrap();
    let second = TestNode::new(data.path().join("2"))
        .mode(Mode::Statement)
        .with(small_segments);
    let second = second.join([first.raft_address()]).start().await.unwrap();
    second.entered().await.unwrap();

    let (id, timeout) = (first.admin().status().node, Duration::from_secs(10));
    for admin in [first.admin(), second.admin()] {
        for (protocol, expected) in [("pg", Some("a:1")), ("dqlite", Some("a:2")), ("x", None)] {
            let address = admin.advertised_address(id, protocol, timeout).await;
            assert_eq!(address.unwrap().as_deref(), expected, "{protocol}");
        }
    }
    for node in [second, first] {
        Box::pin(node.stop()).await;
    }
}
