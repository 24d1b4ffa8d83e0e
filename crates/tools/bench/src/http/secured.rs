//! The cost of TLS and authentication, for INSERTs and point SELECTs on 64 keep-alive connections.
//!
//! | variant | connections | cluster |
//! | --- | --- | --- |
//! | open | plaintext | no authentication |
//! | TLS | encrypted | the same cluster |
//! | user | plaintext | a second cluster, which requires a user with a hashed password |
//!
//! The nodes run on one half of the processors and the load generator on the other half, so
//! client-side encryption is not counted. Every request carries credentials.
//!
//! The differences are a few percent, which is less than a machine's speed drifts within a second.
//! The variants therefore alternate many times within each slice.

use super::client::{Connection, append_request, post, send_once};
use super::load::{RequestBuilder, connections, load};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED, writes};
use crate::affinity::{Half, on_half};
use crate::plain::{self, CREATE};
use crate::report::{Report, Row, Target};
use crate::store::READ;
use crate::{BenchError, plain::SELECT};
use futures_util::future::try_join_all;
use rcgen::{CertificateParams, KeyPair};
use sqlrep_access::{Connector, Credentials, Trust, hash_password};
use std::io;
use std::path::{Path, PathBuf};
use tokio::runtime::Runtime;

const CLIENTS: usize = 64;
const TLS_MIN: f64 = 0.85;
const USER_MIN: f64 = 0.95;

/// Number of times that each variant runs within a slice.
const TURNS: u32 = 12;

/// The rates of one workload in the three variants: unsecured, over TLS, and with authentication.
type Rates = [f64; 3];

struct Files {
    certificate: PathBuf,
    key: PathBuf,
    users: PathBuf,
    credentials: Credentials,
}

impl Files {
    fn new(bench: &HttpBench) -> Result<Self, BenchError> {
        let named = CertificateParams::new(vec!["127.0.0.1".to_owned()]);
        let made = KeyPair::generate().and_then(|key| Ok((named?.self_signed(&key)?, key)));
        let (certificate, key) =
            made.map_err(|error| BenchError::Runtime(io::Error::other(error)))?;
        let users = format!(
            r#"[{{"username":"ann","password":"{}","perms":["all"]}}, {{"username":"*","perms":["ready","status"]}}]"#,
            hash_password("bench", &*bench.env.entropy)
        );
        Ok(Self {
            certificate: write(bench, "cert.pem", &certificate.pem())?,
            key: write(bench, "key.pem", &key.serialize_pem())?,
            users: write(bench, "users.json", &users)?,
            credentials: Credentials::from_pair("ann:bench")
                .expect("the credentials contain a colon"),
        })
    }

    fn header(&self) -> String {
        format!("Authorization: {}\r\n", self.credentials.header())
    }

    fn tls_flags(&self) -> Vec<String> {
        vec![
            flag("http-cert", &self.certificate),
            flag("http-key", &self.key),
            "--tls-optional".to_owned(),
        ]
    }
}

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

fn write(bench: &HttpBench, name: &str, text: &str) -> Result<PathBuf, BenchError> {
    let path = bench.work_directory.join(name);
    std::fs::write(&path, text).map_err(BenchError::Runtime)?;
    Ok(path)
}

pub(super) fn secured(bench: &HttpBench, runtime: &Runtime) -> Result<Report, BenchError> {
    let files = Files::new(bench)?;
    let start = |name, flags| runtime.block_on(filled(bench, name, flags, &files.header()));
    let open = start("open", files.tls_flags())?;
    let guarded = start("guarded", vec![flag("auth", &files.users)])?;
    let measure = || runtime.block_on(measured(bench, &files, open, guarded));
    on_half(Half::Load, measure).map_err(BenchError::Runtime)?
}

async fn measured(
    bench: &HttpBench,
    files: &Files,
    open: Nodes,
    guarded: Nodes,
) -> Result<Report, BenchError> {
    let header = files.header();
    let at_open = open.http(open.leader().await?);
    let at_guarded = guarded.http(guarded.leader().await?);
    verify_authentication(at_guarded).await?;
    let mut ways = [
        (&open, connections(at_open, CLIENTS).await?),
        (&open, encrypted(files, at_open).await?),
        (&guarded, connections(at_guarded, CLIENTS).await?),
    ];
    let (mut inserts, mut selects) = (Vec::new(), Vec::new());
    for _ in 0..bench.rounds {
        inserts.push(run_interleaved(bench, &mut ways, &writes::insert, &header).await?);
        selects.push(run_interleaved(bench, &mut ways, &select, &header).await?);
    }
    open.end().await?;
    guarded.end().await?;
    let rows = rows("INSERT", REPLICATED, &inserts).into_iter();
    Ok(Report {
        title: format!(
            "cost of TLS and authentication, {CLIENTS} keep-alive connections, {} mode, slices \
             of {:?}",
            bench.mode, bench.slice
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows: rows.chain(rows_of_reads(&selects)).collect(),
    })
}

fn rows_of_reads(selects: &[Rates]) -> [Row; 3] {
    rows("point SELECT, level weak", READ, selects)
}

fn rows(what: &str, durability: &'static str, rates: &[Rates]) -> [Row; 3] {
    let all = |of: &dyn Fn(&Rates) -> f64| rates.iter().map(of).collect::<Vec<_>>();
    let ratio = |name: &str, at: usize, least: f64| {
        let ratios = all(&|rates| rates[at] / rates[0]);
        Row::of(&format!("{what}: {name}"), durability, "x", &ratios).target(Target::AtLeast(least))
    };
    [
        Row::of(what, durability, "/s", &all(&|rates| rates[0])),
        ratio("over TLS / in the clear", 1, TLS_MIN),
        ratio("as a user / without users", 2, USER_MIN),
    ]
}

/// Starts a cluster and fills its table.
async fn filled(
    bench: &HttpBench,
    name: &str,
    flags: Vec<String>,
    header: &str,
) -> Result<Nodes, BenchError> {
    let mut cluster = bench.cluster(name, bench.sync_floor, flags)?;
    cluster.separate_cpus = true;
    let nodes = Nodes::start(cluster).await?;
    let mut request = Vec::new();
    let body = serde_json::json!([CREATE, plain::fill()]).to_string();
    post(&mut request, "/db/execute", &body);
    with_header(&mut request, header);
    nodes.send_to_leader(&request).await?;
    Ok(nodes)
}

fn select(number: u64, out: &mut Vec<u8>) {
    let body = format!("[[\"{SELECT}\",{}]]", number % 1000);
    post(out, "/db/query?level=weak", &body);
}

/// Runs one slice of a workload, alternating between the three variants.
async fn run_interleaved(
    bench: &HttpBench,
    ways: &mut [(&Nodes, Vec<Connection>); 3],
    form: RequestBuilder<'_>,
    header: &str,
) -> Result<Rates, BenchError> {
    let form = |number: u64, out: &mut Vec<u8>| {
        form(number, out);
        with_header(out, header);
    };
    let (clock, mut rates) = (&*bench.env.clock, Rates::default());
    for turn in 0..TURNS as usize {
        // Rotate the order, so that each variant runs first equally often.
        for way in [0, 1, 2].map(|way| (way + turn) % 3) {
            let (nodes, connections) = &mut ways[way];
            let load = load(nodes, clock, connections, bench.slice / TURNS, &form).await?;
            rates[way] += load.require_success()?.slice.per_second() / f64::from(TURNS);
        }
    }
    Ok(rates)
}

/// Inserts a header after the request line.
fn with_header(request: &mut Vec<u8>, header: &str) {
    let line = request.iter().position(|byte| *byte == b'\n').unwrap_or(0) + 1;
    request.splice(line..line, header.bytes());
}

async fn encrypted(files: &Files, address: &str) -> Result<Vec<Connection>, BenchError> {
    let trust = Trust {
        authorities: Some(files.certificate.clone()),
        ..Trust::default()
    };
    let connector = Connector::new(trust, None);
    let connector = connector.map_err(|error| BenchError::Runtime(io::Error::other(error)))?;
    let one = || Connection::open_encrypted(address, &connector);
    let all = try_join_all((0..CLIENTS).map(|_| one())).await;
    all.map_err(BenchError::Http)
}

/// Verifies that authentication is enforced. Otherwise the benchmark would not measure any password
/// check.
async fn verify_authentication(address: &str) -> Result<(), BenchError> {
    let mut request = Vec::new();
    append_request(&mut request, "GET", "/db/query?q=SELECT%201");
    match send_once(address, &request).await?.0 {
        401 => Ok(()),
        status => Err(BenchError::Response(format!(
            "expected status 401 for a query without credentials, got {status}"
        ))),
    }
}
