//! The node's warning about copies of a marker, which contain no data.
#![cfg(target_os = "linux")]

use super::application::Application::{self, Bundled};
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use sqlrep_pages_wire::Marker;
use std::fs;
use std::path::Path;

/// Returns the number of warnings, once the node has checked its mount twice more.
fn count_warnings(node: &NodeProcess, marker: &Path) -> usize {
    let count = |text| node.stderr().matches(text).count();
    let wait_for = |text, change: &dyn Fn()| {
        let before = count(text);
        change();
        until(text, || (count(text) > before).then_some(()));
    };
    let guard = Marker::guard_path(marker);
    wait_for("is missing", &|| fs::remove_file(&guard).unwrap());
    wait_for("passes again", &|| fs::write(&guard, "").unwrap());
    count("`sqlrep backup`")
}

#[test]
fn node_warns_once_about_copies_and_never_about_ordinary_use() {
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    let [marker, copy] = ["db", "copy"].map(|name| node.directory.with_extension(name));
    let mount = format!("--mount={}", marker.display());
    node.spawn(&["--mode=page".to_owned(), mount]);
    until("the node is ready", || node.is_ready().then_some(()));
    Bundled.open(&marker).run("CREATE TABLE t(v)");
    assert_eq!(count_warnings(node, &marker), 0);

    for application in [Bundled, Application::python()] {
        application.open(&marker).run("INSERT INTO t VALUES (1)");
    }
    let address = format!("--addr=http://{}", node.http);
    let run = sqlrep(&["backup", copy.to_str().unwrap(), &address], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_eq!(count_warnings(node, &marker), 0);

    for _ in 0..2 {
        fs::copy(&marker, &copy).unwrap();
        assert_eq!(count_warnings(node, &marker), 1);
    }
}
