//! `sqlrep users`.

use super::{Machine, fails, succeeds};
use crate::harness::cluster::Cluster;
use crate::harness::command::{run, sqlrep};

#[test]
fn users_are_changed_on_any_node_and_stay_out_of_the_data() {
    let (first, mut second) = (Machine::first(&[]), Machine::new());
    second.join(&first);
    let name = "a/b ü?";
    let generated = succeeds(second.run(&["users", "add", name]));
    assert!(first.accepts(name, &generated));
    fails(&first.run(&["users", "add", name]), "exists already");
    fails(&first.run(&["users", "remove", "admin"]), "users file");
    fails(&first.run(&["users", "remove", "typo"]), "no user");
    fails(
        &first.run(&["users", "add", "b", "--perms=write"]),
        "unknown permission",
    );

    succeeds(run(
        first.command(&["users", "password", name, "--password-stdin"]),
        "\u{feff}a:b\r\n",
    ));
    assert!(second.accepts(name, "a:b") && !second.accepts(name, &generated));
    for (flag, warns) in [("--database=default", false), ("--databases=other*", true)] {
        let run = first.run(&["users", "permissions", name, flag]);
        assert_eq!(run.err.contains("no database matches"), warns, "{run:?}");
        succeeds(run);
    }
    succeeds(first.run(&["users", "permissions", name, "--perms=all"]));
    assert!(!second.accepts(name, "a:b"));
    succeeds(first.run(&["users", "permissions", name, "--database=default"]));
    assert!(second.accepts(name, "a:b"));
    let list = succeeds(second.run(&["users", "--json"]));
    assert!(
        list.contains(name) && !list.contains("other*") && !list.contains("argon2"),
        "{list}"
    );
    succeeds(first.run(&["export", &first.path("copy.db")]));
    assert!(
        !String::from_utf8_lossy(&std::fs::read(first.path("copy.db")).unwrap()).contains("argon2")
    );

    first.sql("INSERT INTO t VALUES (2)");
    first.wait_for_status("up to date");
    let before = format!("--to={}", jiff::Timestamp::now());
    succeeds(first.run(&["users", "remove", name]));
    let later = succeeds(first.run(&["users", "add", "later"]));
    first.sql("DELETE FROM t");
    succeeds(first.run(&["rewind", &before, "--yes"]));
    second.node.kill();
    second.start(&[]);
    assert!(!second.accepts(name, "a:b") && second.accepts("later", &later));
}

#[test]
fn without_a_quorum_only_the_file_lets_a_client_into_a_restarted_node() {
    let (mut first, mut second) = (Machine::first(&[]), Machine::new());
    second.join(&first);
    let password = succeeds(first.run(&["users", "add", "app", "--perms=status"]));
    first.node.kill();
    second.node.stop();
    second.node.spawn_as(second.node_command(&[]));
    second.wait_for_status("no leader");
    let mut status = second.command(&["settings", "--user=app"]);
    status.env("SQLREP_PASSWORD", password.trim());
    fails(&run(status, ""), "until this node has caught up");
}

#[test]
fn a_user_does_not_turn_authentication_on() {
    let cluster = Cluster::start(1);
    fails(
        &sqlrep(
            &["users", "add", "app", "--addr", &cluster.nodes[0].http],
            "",
        ),
        "--auth",
    );
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
}
