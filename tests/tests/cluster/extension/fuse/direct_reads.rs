//! The daemon reads the node's database file.

use super::{Daemon, path_on};
use crate::extension::application::Connection;
use crate::extension::direct_reads::{
    SHORT_LOG, assert_reads_match_a_plain_file, descriptors, with_tiny_cache,
};
use crate::extension::mounted::Mounted;

#[test]
#[ignore = "needs FUSE"]
fn reads_match_a_plain_file_during_checkpoints_and_replacements() {
    let mut cluster = Mounted::start(&SHORT_LOG);
    let (_, node) = cluster.leader_and_follower();
    let marker = with_tiny_cache(&cluster.marker(node), None);
    let daemon = Daemon::start_at(&marker, path_on(&cluster, node), "info");
    let connections = [(); 2].map(|()| Connection::Bundled(daemon.open()));
    assert_reads_match_a_plain_file(&cluster, node, &connections);
    assert_ne!(descriptors(daemon.process.id(), &cluster.nodes[node]), []);
}
