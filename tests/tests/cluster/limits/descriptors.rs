//! Clients can't exhaust a node's file descriptors.

use crate::harness::cluster::Cluster;
use crate::harness::command::TEST_ENVIRONMENT;
use crate::harness::process::free_addresses;
use crate::harness::waiting::{LIMIT, until};
use serde_json::json;
use sqlrep_launcher::clean_command;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

/// Returns `command` with the arguments `limit` of `ulimit` applied.
fn limited(limit: &str, command: &Command) -> Command {
    let mut shell = clean_command("sh");
    shell.args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"]);
    shell.arg(command.get_program()).args(command.get_args());
    shell.envs(TEST_ENVIRONMENT);
    shell
}

fn start(limit: &str, flags: &[String]) -> Cluster {
    let mut cluster = Cluster::new(1);
    let command = limited(limit, &cluster.nodes[0].command(flags));
    cluster.nodes[0].spawn_as(command);
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    cluster
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream
}

fn status_line(stream: &TcpStream) -> String {
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

#[test]
fn a_node_with_a_low_hard_limit_rejects_connections_and_keeps_writing() {
    let (directory, dqlite) = (tempfile::tempdir().unwrap(), free_addresses(1).remove(0));
    let flags = [
        "--mode=page".to_owned(),
        format!("--mount={}/app.db", directory.path().display()),
        format!("--dqlite-addr={dqlite}"),
    ];
    let cluster = start("-n 128", &flags);
    let node = &cluster.nodes[0];
    let mut writer = connect(&node.http);
    assert!(node.is_ready(), "the earlier connection has been accepted");
    let mut files = directory.path().read_dir().unwrap().map(Result::unwrap);
    let socket = files.find(|file| file.file_type().unwrap().is_socket());
    let socket = socket.unwrap().path();
    let mounts = [(); 110].map(|()| UnixStream::connect(&socket).unwrap());
    let (mut last, mut reason) = (&mounts[109], Vec::new());
    last.set_read_timeout(Some(LIMIT)).unwrap();
    last.read_to_end(&mut reason).unwrap();
    assert!(String::from_utf8_lossy(&reason).contains("limit on open files"));
    let idle = [&node.http, &dqlite, &node.raft].map(|to| [(); 70].map(|()| connect(to)));
    assert!(status_line(&idle[0][69]).contains("503"));
    assert!((&idle[1][69]).read_to_end(&mut reason).unwrap() > 0);
    until("the Raft port rejects connections", || {
        let log = node.stderr();
        log.contains("the node is near its limit").then_some(())
    });

    // These rows need new log segments.
    let body = json!(vec!["INSERT INTO t VALUES (randomblob(3000000))"; 4]).to_string();
    let head = "POST /db/execute HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
    write!(
        writer,
        "{head}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    assert!(status_line(&writer).contains("200"));
    drop((mounts, idle));
    cluster.wait_until_ready();
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[4]]));
}

#[test]
fn a_query_can_have_more_scratch_files_than_the_node_has_descriptors() {
    let cluster = start("-n 96", &["--transaction-memory=1MiB".to_owned()]);
    // Each of these tables exceeds SQLite's cache, and lasts until the query ends.
    let table = |at| format!("t{at} AS MATERIALIZED (SELECT zeroblob(2200000) AS x)");
    let length = |at| format!("(SELECT length(x) FROM t{at})");
    let (tables, lengths): (Vec<_>, Vec<_>) = (0..70).map(|at| (table(at), length(at))).unzip();
    let sql = format!("WITH {} SELECT {}", tables.join(", "), lengths.join(" + "));
    assert_eq!(
        cluster.nodes[0].rows(&sql, "none"),
        Ok(json!([[154_000_000]]))
    );
}

#[test]
fn only_a_few_dumps_are_open_at_a_time() {
    let cluster = start("-n 128", &[]);
    let node = &cluster.nodes[0];
    // The dump exceeds the buffers of a connection.
    for _ in 0..16 {
        node.execute_ok("INSERT INTO t VALUES (zeroblob(500000))");
    }
    let stalled = [(); 2].map(|()| {
        let mut stream = connect(&node.http);
        let request = b"GET /db/backup?fmt=sql HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request).unwrap();
        assert!(status_line(&stream).contains("200"));
        stream
    });
    let error = node.download("/db/backup?fmt=sql&timeout=100ms").err();
    assert!(error.unwrap().contains("too many SQL dumps"));
    drop(stalled);
    assert!(node.download("/db/backup?fmt=sql").unwrap().len() > 16_000_000);
}

#[test]
fn a_node_raises_its_soft_limit() {
    let cluster = start("-S -n 64", &[]);
    let _idle = [(); 70].map(|()| connect(&cluster.nodes[0].http));
    assert!(cluster.nodes[0].is_ready());
}

#[test]
#[cfg(target_os = "linux")]
fn replicate_raises_its_own_limit_but_not_that_of_the_application() {
    use crate::harness::command::{program, run};

    let directory = tempfile::tempdir().unwrap();
    let database = rusqlite::Connection::open(directory.path().join("app.db")).unwrap();
    database.execute_batch("CREATE TABLE t (x)").unwrap();
    let script = "grep -h 'open files' /proc/self/limits /proc/$PPID/limits";
    let mut command = program();
    command.args(["replicate", "--exec", script]);
    command.args(["app.db", "backup"].map(|name| directory.path().join(name)));
    let run = run(limited("-S -n 200", &command), "");
    let soft = |line: &str| {
        line.strip_prefix("Max open files")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    let limits: Vec<u64> = run.out.lines().filter_map(soft).collect();
    assert!(matches!(limits[..], [200, 201..=u64::MAX]), "{run:?}");
}
