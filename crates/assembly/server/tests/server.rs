//! A server in the test's own process, used through its sockets.
#![expect(clippy::unwrap_used, reason = "a failure in a helper fails the test")]

mod exposure;
mod keys;
mod mount;

use sqlrep_access::{JwtKeys, Users};
use sqlrep_env::{Env, Retry};
use sqlrep_server::{
    AutoBackup, AutoRestore, Dqlite, MemoryLimit, Mode, Profile, Protocol, ProtocolContext, Seed,
    Server, ServerError, ServerOptions, run,
};
use sqlrep_service::{ClientProtocol, Listener, ShutdownSignal};
use std::borrow::Cow;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(120);

fn options(directory: &Path) -> ServerOptions {
    sqlrep_core::memory::exit_at_task_panics();
    let mut options = ServerOptions::new(directory.join("data"));
    options.node.mode = Some(Mode::Page);
    options.node.profile = Profile::Fast;
    options.node.log_segment_bytes = 1 << 20;
    options
}

/// Runs a server, calls `test` once the node is ready, and shuts the server down.
fn with_server(options: ServerOptions, test: impl AsyncFnOnce(&Server)) {
    let result = run(options, async |server| {
        server.node().ready(TIMEOUT).await?;
        test(server).await;
        Ok::<_, ServerError>(())
    });
    result.unwrap();
}

fn startup_error(options: ServerOptions) -> ServerError {
    run(options, async |_| Ok(())).unwrap_err()
}

/// Sends `request` and returns everything that the server sends until it closes the connection.
async fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn get(server: &Server, target: &str) -> String {
    let request = format!("GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    exchange(server.http_address(), &request).await
}

/// Returns JWT keys that consist of the Ed25519 public key in RFC 8037.
fn jwt_keys(directory: &Path) -> Arc<JwtKeys> {
    let file = directory.join("jwt.pub");
    std::fs::write(&file, "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo").unwrap();
    Arc::new(JwtKeys::read(&file, Env::real().clock).unwrap())
}

async fn post(server: &Server, path: &str, sql: &str) -> String {
    let body = serde_json::json!([sql]).to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = exchange(server.http_address(), &request).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(!response.contains("\"error\""), "{response}");
    response
}

async fn assert_value(server: &Server, expected: i32) {
    let response = post(server, "/db/query", "SELECT v FROM t").await;
    assert!(response.contains(&format!("[[{expected}]]")), "{response}");
}

#[test]
fn a_write_over_http_is_readable_before_and_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    with_server(options(directory.path()), async |server| {
        post(server, "/db/execute", "CREATE TABLE t (v)").await;
        post(server, "/db/execute", "INSERT INTO t VALUES (42)").await;
        assert_value(server, 42).await;
    });
    with_server(options(directory.path()), async |server| {
        assert_value(server, 42).await;
    });
}

#[test]
fn dump_preserves_rowids_and_bytes_and_is_protected_by_jwt_keys() {
    let directory = tempfile::tempdir().unwrap();
    with_server(options(directory.path()), async |server| {
        let sql = "CREATE TABLE t (v); INSERT INTO t (rowid, v) VALUES (7, x'ff00')";
        post(server, "/db/execute", sql).await;
        for target in ["/dump", "/dump?preserve_row_ids=true"] {
            let dump = get(server, target).await;
            assert!(dump.ends_with("VALUES(7,X'FF00');\nCOMMIT;\n"), "{dump}");
        }
        let invalid = get(server, "/dump?preserve_row_ids=1").await;
        assert!(invalid.starts_with("HTTP/1.0 400"), "{invalid}");
    });
    let mut protected = options(directory.path());
    protected.jwt_keys = Some(jwt_keys(directory.path()));
    with_server(protected, async |server| {
        let rejected = get(server, "/dump").await;
        assert!(rejected.starts_with("HTTP/1.0 401"), "{rejected}");
    });
}

#[test]
fn the_leader_gathers_statistics_periodically() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(directory.path());
    options.optimize_interval = Some(Duration::from_millis(20));
    with_server(options, async |server| {
        let table = "CREATE TABLE t (v UNIQUE); INSERT INTO t VALUES (1), (2)";
        post(server, "/db/execute", table).await;
        let tables = "SELECT name FROM sqlite_schema";
        let analyzed = async {
            while !post(server, "/db/query", tables).await.contains("stat1") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, analyzed).await.unwrap();
        let response = post(server, "/db/query", "SELECT stat FROM sqlite_stat1").await;
        assert!(response.contains(r#"[["2 1"]]"#), "{response}");
    });
}

#[test]
fn an_application_error_shuts_down_gracefully_and_the_seed_is_loaded_once() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("seed.sql");
    std::fs::write(&script, "CREATE TABLE t (v); INSERT INTO t VALUES (7);").unwrap();
    let mut options = options(directory.path());
    options.seed = Some(Seed::File(script));
    let result: Result<(), Box<dyn Error>> = run(options.clone(), async |_| Err("mine".into()));
    assert_eq!(result.unwrap_err().to_string(), "mine");
    with_server(options, async |server| assert_value(server, 7).await);
}

/// A protocol that sends each client the node's role and the protocol's memory limit, and then
/// keeps the connection open until the server shuts down.
#[derive(Clone, Debug, Default)]
struct Toy {
    stopped: Arc<AtomicBool>,
}

impl Protocol for Toy {
    fn name(&self) -> &'static str {
        ToyHandler::NAME
    }

    fn start(&self, socket: TcpListener, context: ProtocolContext) -> Listener {
        let stopped = self.stopped.clone();
        Listener::start(socket, Arc::new(ToyHandler { context, stopped }))
    }
}

struct ToyHandler {
    context: ProtocolContext,
    stopped: Arc<AtomicBool>,
}

impl ClientProtocol for ToyHandler {
    const NAME: &'static str = "toy";
    type Permit = ();

    fn connections_max(&self) -> usize {
        self.context.connections_max
    }

    fn admit(&self, _address: IpAddr) -> Option<()> {
        Some(())
    }

    fn rejection(&self) -> Cow<'static, [u8]> {
        Cow::Borrowed(b"busy")
    }

    async fn serve(self: Arc<Self>, mut stream: TcpStream, (): (), mut shutdown: ShutdownSignal) {
        let (role, limit) = (self.context.admin.role(), self.context.traffic_bytes_max);
        let greeting = format!("{role:?} {limit:?}");
        stream.write_all(greeting.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        shutdown.wait().await;
        self.stopped.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_registered_protocol_is_served_advertised_limited_and_stopped() {
    let (directory, toy) = (tempfile::tempdir().unwrap(), Toy::default());
    let mut options = options(directory.path());
    options.limit_memory(MemoryLimit::new(128 << 20).unwrap());
    options.register(toy.clone(), "127.0.0.1:0");
    options.register(Dqlite, "127.0.0.1:0");
    with_server(options, async |server| {
        // The two protocols divide 4/32 of the 32 MiB that remain after the fixed overhead.
        let greeting = exchange(server.protocol_address("toy").unwrap(), "").await;
        assert_eq!(greeting, format!("Leader Some({})", 2 << 20));
        let (admin, id) = (server.node().admin(), server.node().id());
        for name in ["toy", "dqlite"] {
            let advertised = admin.advertised_address(id, name, TIMEOUT).await.unwrap();
            let bound = server.protocol_address(name).unwrap();
            assert_eq!(advertised, Some(bound.to_string()));
        }
        assert!(!toy.stopped.load(Ordering::SeqCst));
    });
    assert!(toy.stopped.load(Ordering::SeqCst));
}

#[test]
fn invalid_registrations_are_rejected_before_the_node_starts() {
    let directory = tempfile::tempdir().unwrap();
    let mut once = options(directory.path());
    once.register(Toy::default(), "127.0.0.1:0");

    let mut twice = once.clone();
    twice.register(Toy::default(), "127.0.0.1:0");
    let error = startup_error(twice);
    assert!(error.to_string().contains("more than once"), "{error}");
    assert_eq!(error.retry(), Retry::Useless);

    let mut with_keys = once.clone();
    with_keys.jwt_keys = Some(jwt_keys(directory.path()));
    let error = startup_error(with_keys);
    assert!(error.to_string().contains("JWT keys"), "{error}");

    let file = directory.path().join("users.json");
    std::fs::write(
        &file,
        r#"[{"username":"a","password":"b","perms":["all"]}]"#,
    )
    .unwrap();
    let mut with_users = once;
    let users = Users::read(&file, &*Env::real().entropy).unwrap();
    with_users.http.users = Some(Arc::new(users));
    let error = startup_error(with_users);
    assert!(error.to_string().contains("authenticate"), "{error}");

    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut in_use = options(directory.path());
    in_use.register(Toy::default(), occupied.local_addr().unwrap().to_string());
    let error = startup_error(in_use);
    assert!(error.to_string().contains("for toy clients"), "{error}");
    assert_eq!(error.retry(), Retry::Safe);

    assert!(!directory.path().join("data").exists());
}

/// Returns the status of a background task once its counter `count` is positive.
async fn task_status(server: &Server, task: &str, count: &str) -> serde_json::Value {
    let poll = async {
        loop {
            let response = get(server, &format!("/status?key=sqlrep.tasks.{task}")).await;
            let (_, body) = response.split_once("\r\n\r\n").unwrap();
            let status: serde_json::Value = serde_json::from_str(body).unwrap();
            if status[count].as_u64().unwrap() > 0 {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.unwrap()
}

#[test]
fn background_tasks_report_their_failures_and_their_recovery() {
    let directory = tempfile::tempdir().unwrap();
    // A file in the place of the destination's directory makes downloads and uploads fail.
    let blocked = directory.path().join("backups");
    std::fs::write(&blocked, "").unwrap();
    let config = |key: &str, value: serde_json::Value| {
        let sub = serde_json::json!({ "dir": blocked, "name": "app.db" });
        let text = serde_json::json!({ "version": 1, "type": "file", "sub": sub, key: value });
        let path = directory.path().join(key);
        std::fs::write(&path, text.to_string()).unwrap();
        path
    };
    let mut options = options(directory.path());
    let restore = AutoRestore::read(&config("continue_on_failure", true.into()));
    options.seed = Some(Seed::AutoRestore(Box::new(restore.unwrap())));
    options.auto_backup = Some(AutoBackup::read(&config("interval", "50ms".into())).unwrap());
    options.vacuum_interval = Some(Duration::from_millis(200));
    options.optimize_interval = Some(Duration::from_millis(200));
    let result = run(options, async |server| {
        // The destination may hold a backup, so the cluster serves only once it has data.
        let initial_data = server.node().initial_data();
        let guarded = tokio::time::timeout(TIMEOUT, initial_data.guarded());
        guarded.await.unwrap();
        let load = "POST /db/load HTTP/1.0\r\nContent-Length: 18\r\n\r\nCREATE TABLE t (v)";
        let response = exchange(server.http_address(), load).await;
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        server.node().ready(TIMEOUT).await?;
        for task in ["auto_restore", "auto_backup"] {
            assert!(task_status(server, task, "failures").await["failing"].is_string());
            let metrics = get(server, "/metrics").await;
            assert!(metrics.contains(&format!("\nsqlrep_{task}_failing 1\n")));
        }
        let vars = get(server, "/debug/vars?key=downloader").await;
        assert!(vars.contains(r#""num_downloads_fail":1"#), "{vars}");
        std::fs::remove_file(&blocked).unwrap();
        for task in ["auto_backup", "auto_vacuum", "auto_optimize"] {
            let status = task_status(server, task, "successes").await;
            assert!(status["failing"].is_null() && status["succeeded_unix_ms"].is_u64());
        }
        let uploads = get(server, "/status?key=auto_backups").await;
        assert!(uploads.contains("app.db") && !uploads.contains("0001-01-01"));
        Ok::<_, ServerError>(())
    });
    result.unwrap();
}

#[test]
fn scheduled_vacuum_reports_its_failure() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = options(directory.path());
    options.vacuum_interval = Some(Duration::from_millis(200));
    let result = run(options, async |server| {
        // Without its directory for scratch files, VACUUM can't copy the database. No VACUUM starts
        // before the first await, and one that lost the directory midway would stop the node.
        let scratch = directory.path().join("data/tmp");
        std::fs::rename(&scratch, scratch.with_extension("moved")).unwrap();
        server.node().ready(TIMEOUT).await?;
        post(server, "/db/execute", "CREATE TABLE t (v)").await;
        let status = task_status(server, "auto_vacuum", "failures").await;
        assert!(status["failing"].is_string(), "{status}");
        std::fs::rename(scratch.with_extension("moved"), &scratch).unwrap();
        Ok::<_, ServerError>(())
    });
    result.unwrap();
}

#[test]
fn load_and_nodes_have_the_fields_that_rqlite_reports() {
    let directory = tempfile::tempdir().unwrap();
    with_server(options(directory.path()), async |server| {
        // The second text runs on a copy of the database, because it has a VACUUM.
        for (sql, rowid) in [
            (
                "BEGIN; CREATE TABLE t (x); INSERT INTO t VALUES (1); COMMIT;",
                1,
            ),
            ("VACUUM; INSERT INTO t VALUES (1);", 2),
        ] {
            let length = sql.len();
            let request =
                format!("POST /db/load HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{sql}");
            let response = exchange(server.http_address(), &request).await;
            let expected = format!(r#"[{{"last_insert_id":{rowid},"rows_affected":1}}]}}"#);
            assert!(response.ends_with(&expected), "{response}");
        }
        let nodes = get(server, "/nodes").await;
        assert!(nodes.contains(r#""time":"#) && nodes.contains(r#""time_s":"#));
    });
}
