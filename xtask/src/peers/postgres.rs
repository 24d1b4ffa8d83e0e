//! A PostgreSQL primary with two standbys, one of which must sync each commit, and pgbench as its
//! load generator.

use super::helper::Slice;
use crate::clients::nodes::free_addresses;
use crate::relay::distant;
use crate::task::{TaskResult, output_of, temporary_directory, wait_for_success};
use sqlrep_launcher::{Process, Signal};
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// The directory in which Debian installs each major version.
const VERSIONS: &str = "/usr/lib/postgresql";

const HOST: &str = "127.0.0.1";
const STANDBYS: usize = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLLS_MAX: usize = 600;

const VARIABLES: &str = r"\set aid random(1, 100000 * :scale)
\set tid random(1, 10 * :scale)
\set bid random(1, :scale)
\set delta random(-5000, 5000)
";

/// pgbench's built-in transaction, which is spelled out so that it can also run in a pipeline.
const TRANSFER: &str = "BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE pgbench_branches SET bbalance = bbalance + :delta WHERE bid = :bid;
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime)
    VALUES (:tid, :bid, :aid, :delta, CURRENT_TIMESTAMP);
COMMIT;
";

const HISTORY: &str = "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime)
    VALUES (:tid, :bid, :aid, 0, CURRENT_TIMESTAMP);
";

const SELECT: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = :aid;\n";

/// The location of a client.
#[derive(Clone, Copy)]
pub(super) enum Zone {
    Primary,
    Other,
}

/// The servers, which are killed when this value is dropped.
pub(super) struct Postgres {
    /// The primary comes first.
    servers: Vec<Process>,
    directory: TempDir,
    programs: PathBuf,
    pub(super) version: u32,
    /// The user and group that run the programs, because PostgreSQL doesn't run as root.
    owner: Option<(u32, u32)>,
    /// The ports of the servers.
    ports: Vec<String>,
    /// The option that reaches the primary from another zone.
    distant_port: String,
    scale: u32,
}

impl Postgres {
    /// Starts the servers and creates pgbench's tables. Each server has a zone of its own.
    pub(super) fn start(scale: u32, round_trip: Duration) -> TaskResult<Self> {
        let version = newest_version().ok_or_else(|| {
            format!("{VERSIONS} has no PostgreSQL server (Debian: apt-get install postgresql)")
        })?;
        let directory = temporary_directory()?;
        let port = |address: &String| address.rsplit(':').next().unwrap_or_default().to_owned();
        let addresses = free_addresses(1 + STANDBYS)?;
        let mut postgres = Self {
            servers: Vec::new(),
            owner: hand_over(directory.path())?,
            directory,
            programs: Path::new(VERSIONS).join(format!("{version}/bin")),
            version,
            ports: addresses.iter().map(port).collect(),
            distant_port: format!("--port={}", port(&distant(&addresses[0], round_trip)?)),
            scale,
        };
        postgres.run("initdb", &["--auth=trust", "--username=postgres", "0"])?;
        postgres.start_server()?;
        postgres.wait_for("SELECT 1", "1")?;
        let scale = format!("--scale={scale}");
        postgres.run("pgbench", &["--initialize", "--foreign-keys", &scale])?;
        for standby in 1..=STANDBYS {
            let data = format!("--pgdata={standby}");
            let port = &postgres.distant_port;
            let flags = ["--write-recovery-conf", "--checkpoint=fast", &data, port];
            postgres.run("pg_basebackup", &flags)?;
            postgres.start_server()?;
        }
        postgres.query("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
        postgres.query("SELECT pg_reload_conf()")?;
        let quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        postgres.wait_for(quorum, &STANDBYS.to_string())?;
        Ok(postgres)
    }

    /// Returns a command for one of PostgreSQL's programs, which connects to the primary.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        // Variables such as PGHOSTADDR or PGSERVICE would select another server.
        command.env_clear().current_dir(self.directory.path());
        command.env("PGHOST", HOST).env("PGPORT", &self.ports[0]);
        command.env("PGUSER", "postgres");
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> TaskResult<String> {
        output_of(program, self.command(program).args(arguments))
    }

    fn log(&self, server: usize) -> PathBuf {
        self.directory.path().join(format!("{server}.log"))
    }

    /// Starts the next server, whose data directory is named after its index.
    fn start_server(&mut self) -> TaskResult<()> {
        let index = self.servers.len();
        let failed = |error| format!("failed to start PostgreSQL: {error}");
        let mut command = self.command("postgres");
        command.args(["-D", &index.to_string(), "-p", &self.ports[index]]);
        command.args(["-h", HOST, "-c", "unix_socket_directories="]);
        command.stderr(File::create(self.log(index)).map_err(failed)?);
        let server = Process::spawn(command.stdin(Stdio::null()));
        self.servers.push(server.map_err(failed)?);
        Ok(())
    }

    /// Returns the rows of a query as CSV, without a header.
    pub(super) fn query(&self, sql: &str) -> TaskResult<String> {
        let rows = self.run("psql", &["--no-psqlrc", "--csv", "-t", "-c", sql])?;
        Ok(rows.trim().to_owned())
    }

    /// Repeats a query until it has the expected result.
    fn wait_for(&mut self, sql: &str, expected: &str) -> TaskResult<()> {
        let newest = self.servers.len() - 1;
        for _ in 0..POLLS_MAX {
            if self.query(sql).is_ok_and(|result| result == expected) {
                return Ok(());
            }
            if !matches!(self.servers[newest].wait_timeout(POLL_INTERVAL), Ok(None)) {
                break;
            }
        }
        let log = fs::read_to_string(self.log(newest)).unwrap_or_else(|error| error.to_string());
        Err(format!("PostgreSQL is not ready; its log:\n{log}"))
    }

    /// Runs the equivalent of a workload of `xtask/peers/postgres` or `xtask/peers/mount`.
    pub(super) fn slice(
        &self,
        work: &str,
        (clients, zone): (u32, Zone),
        foreign_keys: bool,
        milliseconds: u64,
    ) -> TaskResult<Slice> {
        let script = match work {
            "request" => format!("{VARIABLES}\\startpipeline\n{TRANSFER}\\endpipeline\n"),
            "history" => format!("{VARIABLES}{HISTORY}"),
            "select" => format!("{VARIABLES}{SELECT}"),
            "mix" => {
                format!("{VARIABLES}\\if random(1, 100) <= 95\n{SELECT}\\else\n{TRANSFER}\\endif\n")
            }
            _ => format!("{VARIABLES}{TRANSFER}"),
        };
        let (file, port) = match zone {
            Zone::Primary => ("near.sql", None),
            Zone::Other => ("distant.sql", Some(&self.distant_port)),
        };
        let path = self.directory.path().join(file);
        let written = fs::write(&path, script)
            .and_then(|()| chown(&path, self.owner.map(|(user, _)| user), None));
        written.map_err(|error| format!("{}: {error}", path.display()))?;
        let mut pgbench = self.command("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--file", file]);
        pgbench.args(port);
        pgbench.arg(format!("--scale={}", self.scale));
        pgbench.arg(format!("--client={clients}"));
        pgbench.arg(format!("--time={}", milliseconds.div_ceil(1000)));
        if !foreign_keys {
            // This disables the triggers that implement foreign keys.
            pgbench.env("PGOPTIONS", "-c session_replication_role=replica");
        }
        let report = output_of("pgbench", &mut pgbench)?;
        parse_report(&report).ok_or_else(|| format!("invalid report from pgbench:\n{report}"))
    }

    /// Shuts the servers down, the primary first.
    pub(super) fn stop(mut self) -> TaskResult<()> {
        self.servers.iter_mut().try_for_each(|server| {
            let sent = server.signal(Signal::INT);
            sent.map_err(|error| format!("failed to stop PostgreSQL: {error}"))?;
            wait_for_success("PostgreSQL", server)
        })
    }
}

fn newest_version() -> Option<u32> {
    let entries = fs::read_dir(VERSIONS).ok()?.flatten();
    let servers = entries.filter(|entry| entry.path().join("bin/postgres").exists());
    let versions = servers.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    versions.max()
}

/// If root owns the directory, gives it to the user `postgres`, and returns the new owner.
fn hand_over(directory: &Path) -> TaskResult<Option<(u32, u32)>> {
    let failed = |error| format!("{}: {error}", directory.display());
    if fs::metadata(directory).map_err(failed)?.uid() != 0 {
        return Ok(None);
    }
    let id = |flag: &str| {
        let id = output_of("id", Command::new("id").args([flag, "postgres"]))?;
        let parsed = id.trim().parse::<u32>();
        parsed.map_err(|error| format!("invalid output from id: {error}"))
    };
    let (user, group) = (id("-u")?, id("-g")?);
    chown(directory, Some(user), Some(group)).map_err(failed)?;
    Ok(Some((user, group)))
}

fn parse_report(report: &str) -> Option<Slice> {
    let field = |label: &str| {
        let rest = report.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace().next()
    };
    let operations = field("number of transactions actually processed:")?;
    let operations: u32 = operations.parse().ok()?;
    let rate: f64 = field("tps =")?.parse().ok()?;
    // Before version 15, pgbench exits with an error if a transaction fails.
    let rejected = field("number of failed transactions:").unwrap_or("0");
    Some(Slice {
        operations,
        rejected: rejected.parse().ok()?,
        seconds: f64::from(operations) / rate,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_rate_are_parsed_from_the_report_of_pgbench() {
        let report = "duration: 2 s\nnumber of transactions actually processed: 500\n\
            number of failed transactions: 3 (0.596%)\n\
            tps = 250.000000 (without initial connection time)\n";
        let slice = parse_report(report).unwrap();
        assert_eq!(
            (slice.operations, slice.rejected, slice.per_second()),
            (500, 3, 250.0)
        );
        assert_eq!(parse_report("duration: 2 s\n"), None);
    }
}
