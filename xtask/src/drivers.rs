//! `cargo xtask drivers`: tests the published libSQL drivers against clusters with authentication.
//!
//! ```text
//!   build sqlrep ─► install the drivers ─► in each mode: three nodes ─► run tests/drivers
//! ```
//!
//! The tests run against the leader, against a follower, and through a round-robin load balancer.
//! The tests of concurrent writers and of `drizzle-kit` run only through the load balancer, which
//! reaches all nodes.
//!
//! Requires npm, go, and either Python 3.13 or micromamba to install it.
//! The drivers are installed in a temporary directory. Only the build caches of Go and cargo are
//! kept, in the target directory.

use crate::clients::access::{Access, PASSWORD, USER};
use crate::clients::nodes::Nodes;
use crate::clients::packages::{
    Client, ClientTest, PendingBuild, javascript, libsql_python_tools, python,
};
use crate::task::{
    TaskResult, build_sqlrep, exit_code, read_line, run_command, target_dir, temporary_directory,
};
use crate::tree::Tree;
use sqlrep_launcher::Process;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

const PYTHON: [&str; 5] = [
    "libsql-client==0.3.1",
    "sqlalchemy-libsql==0.2.0",
    "libsql-experimental==0.0.55",
    "SQLAlchemy==2.1.10",
    "Django==5.2.20",
];

const PYTHON_TESTS: [ClientTest; 4] = [
    ("libsql-client (Python)", "test_libsql_client.py"),
    ("SQLAlchemy", "test_sqlalchemy_libsql.py"),
    SQLALCHEMY_WRITERS,
    DJANGO_WRITERS,
];

const JAVASCRIPT: [&str; 8] = [
    "@libsql/client@0.18.0",
    "drizzle-orm@0.45.4",
    "drizzle-kit@0.31.11",
    "@libsql/kysely-libsql@0.4.1",
    "kysely@0.28.21",
    "@libsql/knex-libsql@0.1.0",
    "knex@3.3.0",
    "@prisma/adapter-libsql@7.10.0",
];

const JAVASCRIPT_TESTS: [ClientTest; 6] = [
    ("@libsql/client", "test_libsql_client.cjs"),
    ("Drizzle", "test_drizzle.cjs"),
    ("Kysely", "test_kysely.cjs"),
    ("Knex", "test_knex.cjs"),
    ("Prisma's adapter", "test_prisma.cjs"),
    DRIZZLE_KIT,
];

const GO_TEST: ClientTest = ("libsql-client-go", "test_libsql_client_go.go");

/// The Go driver has no releases. This version is its main branch as of May 2026.
pub(crate) const GO: &str = "module client

go 1.27

require github.com/tursodatabase/libsql-client-go v0.0.0-20260528064733-9d5d30a29a60
";

/// The additional requirements of the GORM test. Without cgo, GORM's SQLite dialect is built
/// without SQLite itself.
pub(crate) const GORM: &str = "require gorm.io/driver/sqlite v1.6.0
require gorm.io/gorm v1.31.2
";

const GORM_WRITERS: ClientTest = ("GORM with ten writers", "test_gorm_writers.go");
const DJANGO_WRITERS: ClientTest = ("Django with ten writers", "test_django_writers.py");
const SQLALCHEMY_WRITERS: ClientTest =
    ("SQLAlchemy with ten writers", "test_sqlalchemy_writers.py");
const DRIZZLE_KIT: ClientTest = ("drizzle-kit push", "test_drizzle_kit.cjs");

/// The tests that run only through the load balancer, and their URL schemes.
const APPLICATIONS: [(ClientTest, &str); 4] = [
    (GORM_WRITERS, "http"),
    (DJANGO_WRITERS, "ws"),
    (SQLALCHEMY_WRITERS, "http"),
    (DRIZZLE_KIT, "http"),
];

const RUST_TEST: ClientTest = ("libsql (Rust)", "test_libsql.rs");

const RUST: &str = r#"[package]
name = "client"
version = "0.0.0"
edition = "2024"

[dependencies]
libsql = { version = "=0.9.30", default-features = false, features = ["remote", "tls"] }
tokio = { version = "1", features = ["macros", "rt"] }

[profile.dev]
debug = false

[workspace]
"#;

/// The drivers that also support WebSockets, which use a different code path.
const WEBSOCKET_DRIVERS: [&str; 2] = ["@libsql/client", "libsql-client (Python)"];

/// The endpoint at which the WebSocket drivers are also tested with TLS. One node is enough,
/// because all nodes share a certificate, and the load balancer does not support TLS.
const FOLLOWER: &str = "a follower";

const BALANCER: &str = "a round-robin load balancer";

/// Runs all driver tests and prints their results.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let result = run_tests(&tree.root);
    exit_code("drivers", result.inspect(|()| println!("drivers: ok")))
}

fn install(scripts_dir: &Path, directory: &Path, target: &Path) -> TaskResult<Vec<Client>> {
    let go = PendingBuild::go(scripts_dir, GO_TEST, GO, directory, target)?;
    let rust = PendingBuild::cargo(scripts_dir, RUST_TEST, RUST, directory, target)?;
    let others = javascript(scripts_dir, directory, &JAVASCRIPT, &JAVASCRIPT_TESTS).and_then(
        |mut drivers| {
            let interpreter = libsql_python_tools(directory, &PYTHON)?;
            drivers.extend(python(scripts_dir, &interpreter, &PYTHON_TESTS));
            Ok(drivers)
        },
    );
    let go = go.wait();
    // This build starts after the other Go build, so that it can reuse the compiled driver.
    let gorm = PendingBuild::go(
        scripts_dir,
        GORM_WRITERS,
        &[GO, GORM].concat(),
        directory,
        target,
    );
    let built = [go, gorm.and_then(PendingBuild::wait), rust.wait()];
    let mut drivers = others?;
    for driver in built {
        drivers.push(driver?);
    }
    Ok(drivers)
}

/// Returns the URL schemes with which a test runs at an endpoint.
fn schemes(name: &str, endpoint: &str) -> Vec<&'static str> {
    if let Some((_, scheme)) = APPLICATIONS.iter().find(|(test, _)| test.0 == name) {
        return Vec::from_iter((endpoint == BALANCER).then_some(*scheme));
    }
    match (WEBSOCKET_DRIVERS.contains(&name), endpoint) {
        (true, FOLLOWER) => vec!["http", "ws", "https", "wss", "libsql"],
        (true, _) => vec!["http", "ws"],
        (false, _) => vec!["http"],
    }
}

fn run_tests(root: &Path) -> TaskResult<()> {
    let program = build_sqlrep(root)?;
    let directory = temporary_directory()?;
    let scripts_dir = root.join("tests/drivers");
    let drivers = install(&scripts_dir, directory.path(), &target_dir(root)?)?;
    let access = Access::new(directory.path())?;
    for mode in ["statement", "page"] {
        let nodes = Nodes::start(&program, mode, directory.path(), &access)?;
        let balancer = Balancer::start(&scripts_dir, &nodes.addresses)?;
        let endpoints = nodes.endpoints(&access)?;
        for (endpoint, address) in [
            ("the leader", &endpoints.leader),
            (FOLLOWER, &endpoints.follower),
            (BALANCER, &balancer.address),
        ] {
            for driver in &drivers {
                for scheme in schemes(driver.name, endpoint) {
                    let what = format!(
                        "{} over {scheme}, --mode={mode}, at {endpoint}",
                        driver.name
                    );
                    let mut command = driver.command();
                    let command = command
                        .arg(format!("{scheme}://{address}"))
                        .envs(access.environment())
                        .env("CLIENT_TOKEN", format!("{USER}:{PASSWORD}"));
                    run_command(&what, command)?;
                    println!("  {what}: ok");
                }
            }
        }
        drop(balancer);
        nodes.stop()?;
    }
    Ok(())
}

/// A round-robin load balancer over the nodes. It is killed on drop.
struct Balancer {
    _process: Process,
    address: String,
}

impl Balancer {
    fn start(scripts_dir: &Path, nodes: &[String]) -> TaskResult<Self> {
        let mut node = Command::new("node");
        node.arg(scripts_dir.join("round_robin.cjs")).args(nodes);
        let mut process = Process::spawn(node.stdin(Stdio::null()).stdout(Stdio::piped()))
            .map_err(|error| format!("failed to start round_robin.cjs: {error}"))?;
        let address = read_line("round_robin.cjs", &mut process)?;
        Ok(Self {
            _process: process,
            address: address.trim().to_owned(),
        })
    }
}
