//! The retention of the backup is a setting of the cluster.

use crate::backups::continuous::write_durably;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;

fn settings(node: &NodeProcess, change: &[&str]) -> String {
    let run = sqlrep(&[&["settings", "--addr", &node.http], change].concat(), "");
    assert_eq!(run.code, Some(0), "{run:?}");
    run.out
}

/// Returns the setting once `node` is ready, and has therefore applied its own flag.
pub(crate) fn retention(node: &NodeProcess) -> String {
    until("the node is ready", || node.is_ready().then_some(()));
    let all = settings(node, &[]);
    let value = (all.lines()).find_map(|line| line.strip_prefix("backup_retention="));
    value.expect(&all).to_owned()
}

pub(crate) fn start(cluster: &mut Cluster, at: usize, retention: Option<&str>) {
    let mut flags = cluster.bootstrap_flags();
    flags.extend(retention.map(|value| format!("--backup-retention={value}")));
    let node = &mut cluster.nodes[at];
    if node.is_running() {
        assert!(node.stop().success());
    }
    node.spawn(&flags);
}

#[test]
fn flags_only_lengthen_the_retention_and_do_so_once() {
    let destination = tempfile::tempdir().unwrap();
    let backup = format!("--backup={}", destination.path().display());
    let mut cluster = Cluster::with_flags(3, &[&backup]);
    for (at, given) in [Some("1s"), Some("30d"), None].into_iter().enumerate() {
        start(&mut cluster, at, given);
    }
    for node in &cluster.nodes {
        until("the longest retention applies", || {
            (retention(node) == "720h").then_some(())
        });
    }
    start(&mut cluster, 0, Some("0s"));
    assert_eq!(retention(&cluster.nodes[0]), "0s");

    settings(&cluster.nodes[0], &["backup_retention=2 hours"]);
    for (at, given) in [(0, Some("0s")), (2, None), (1, Some("1h"))] {
        start(&mut cluster, at, given);
        assert_eq!(retention(&cluster.nodes[at]), "2h");
    }
}

#[test]
fn a_successor_inherits_the_retention_however_it_was_restored() {
    let destination = tempfile::tempdir().unwrap();
    let backup = format!("--backup={}", destination.path().display());
    let origin = format!("--restore-from={}", destination.path().display());
    let generations: [&[&str]; 3] = [
        &["--backup-retention=720h"],
        &["--backup-retention=1s"],
        &["--restore-data-only"],
    ];
    for (number, more) in generations.into_iter().enumerate() {
        let mut cluster = Cluster::with_flags(1, &[&[&*backup, &*origin], more].concat());
        cluster.start_all();
        write_durably(&cluster.nodes[0], &format!("CREATE TABLE t{number} (x)"));
        assert_eq!(retention(&cluster.nodes[0]), "720h", "{more:?}");
        assert!(cluster.nodes[0].stop().success());
    }
}
