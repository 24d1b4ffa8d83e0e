//! A Django project, exactly as `django-admin startproject` creates it, on three machines.
//!
//! The test moves the project's database into a cluster, adds rows through the admin site on all
//! machines, kills the leader's node and application, and moves the database out again.

use super::{DATABASE, Machines, Setup, expect};
use crate::clients::nodes::free_addresses;
use crate::clients::packages::{Client, python_tools};
use crate::task::{TaskResult, output_of, read_line, run_command, wait_for_success};
use serde_json::Value;
use sqlrep_launcher::{Process, clean_command};
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub(super) const DJANGO: &str = "Django==5.2.20";
const GUNICORN: &str = "gunicorn==27.0.1";

const IMMEDIATE: &str = "--mount-begin=immediate";

/// A view that does little more than a write, as the endpoint of an API does.
const VIEW: &str = "
from django.contrib.auth.models import Group
from django.shortcuts import redirect

def create(request):
    Group.objects.create(name=request.POST['name'])
    return redirect('/')

urlpatterns.append(path('create/', create))
";

const PASSWORD: &str = "password of the test";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The admin site writes a group and its log entry in one transaction. This query counts the groups
/// that don't have exactly one log entry, and the log entries without a group.
const INCOMPLETE_WRITES: &str = "SELECT count(*) FROM (
    SELECT name FROM auth_group AS g
    WHERE (SELECT count(*) FROM django_admin_log WHERE object_repr = g.name) != 1
    UNION ALL
    SELECT object_repr FROM django_admin_log WHERE object_repr NOT IN (SELECT name FROM auth_group))";

const NAMES: &str = "SELECT name FROM auth_group ORDER BY name";

pub(super) fn test_failover(setup: &Setup) -> TaskResult<()> {
    // The admin site reads before it writes, so concurrent requests fail on plain SQLite too.
    let (python, mut machines) = deploy(setup, "django", &|_| vec![IMMEDIATE], Duration::ZERO)?;
    let addresses = free_addresses(machines.directories.len())?;
    let start = |(directory, address): (&PathBuf, &String)| {
        Gunicorn::start(setup, &python, directory, (address, 2))
    };
    let servers = machines.directories.iter().zip(&addresses).map(start);
    let mut servers = servers.collect::<TaskResult<Vec<_>>>()?;

    let mut load = python.command();
    load.arg(setup.scripts_dir().join("django_load.py"));
    load.arg(PASSWORD).args(&addresses);
    let load = Process::spawn(load.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut load = load.map_err(|error| format!("failed to start django_load.py: {error}"))?;
    read_line("django_load.py", &mut load)?;
    let leader = machines.nodes.leader()?;
    machines.nodes.kill(leader)?;
    servers.remove(leader).kill()?;
    let input = load.stdin().ok_or("django_load.py has no standard input")?;
    writeln!(input, "{leader}").map_err(|error| format!("django_load.py: {error}"))?;
    let report = read_line("django_load.py", &mut load)?;
    wait_for_success("django_load.py", &mut load)?;
    servers.into_iter().try_for_each(Gunicorn::kill)?;

    machines.nodes.restart(leader)?;
    let stored = machines.query_all(setup, NAMES)?;
    let (acknowledged, failed) = check_acknowledged(&report, &stored)?;
    let incomplete = machines.query_all(setup, INCOMPLETE_WRITES)?;
    expect("partial or duplicate writes", &incomplete, "0")?;
    move_out(setup, machines, &stored)?;
    println!(
        "  Django during a failover: ok ({acknowledged} writes acknowledged, {failed} requests \
         failed on the surviving machines)"
    );
    Ok(())
}

pub(super) fn measure(setup: &Setup) -> TaskResult<()> {
    measure_reads(setup)?;
    measure_writes(setup)
}

/// Prints the rates of eight workers on a follower, with separate and with chained commits.
fn measure_writes(setup: &Setup) -> TaskResult<()> {
    let addresses = free_addresses(2)?;
    let start = |name, commits, address: &str| {
        let flags = |_| vec![IMMEDIATE, commits];
        let (python, machines) = deploy(setup, name, &flags, Duration::from_millis(2))?;
        let project = &machines.directories[(machines.nodes.leader()? + 1) % 3];
        let urls = OpenOptions::new()
            .append(true)
            .open(project.join("mysite/urls.py"));
        let added = urls.and_then(|mut urls| urls.write_all(VIEW.as_bytes()));
        added.map_err(|error| format!("failed to add a view: {error}"))?;
        let server = Gunicorn::start(setup, &python, project, (address, 8));
        server.map(|server| (python, server, machines))
    };
    let sites = [
        start("separate", "--mount-commits=separate", &addresses[0])?,
        start("chained", "--mount-commits=chained", &addresses[1])?,
    ];
    let mut script = sites[0].0.command();
    script
        .arg("-B")
        .arg(setup.scripts_dir().join("django_writes.py"));
    run_command("django_writes.py", script.arg(PASSWORD).args(&addresses))?;
    sites.into_iter().try_for_each(|(_, server, machines)| {
        server.kill()?;
        machines.nodes.stop()
    })
}

/// Prints the time of a read-mostly page with local and with linearizable reads.
fn measure_reads(setup: &Setup) -> TaskResult<()> {
    let reads = |index| match index {
        0 => vec!["--mount-reads=local"],
        _ => vec!["--mount-reads=linearizable"],
    };
    let (python, machines) = deploy(setup, "django", &reads, Duration::ZERO)?;
    // A linearizable read takes longest on a follower.
    let follower = if machines.nodes.leader()? == 1 { 2 } else { 1 };
    let mut script = python.command();
    script.arg(setup.scripts_dir().join("django_measure.py"));
    script.args([machines.database(0), machines.database(follower)]);
    script.current_dir(&machines.directories[0]);
    run_command("django_measure.py", &mut setup.with_library(&script))?;
    machines.nodes.stop()
}

/// Creates a project with an ordinary database, copies its code to the other machines, and starts a
/// cluster that takes the database over. `flags` returns additional flags for each node.
fn deploy(
    setup: &Setup,
    name: &str,
    flags: &dyn Fn(usize) -> Vec<&'static str>,
    round_trip: Duration,
) -> TaskResult<(Client, Machines)> {
    let python = python_tools(&setup.create_directory(name)?, &[DJANGO, GUNICORN])?;
    let directories = Machines::create_directories(setup, name)?;
    let run = |line: &str| {
        let mut command = python.command();
        command.args(line.split(' ')).current_dir(&directories[0]);
        output_of(line, command.env("DJANGO_SUPERUSER_PASSWORD", PASSWORD))
    };
    run("-m django startproject mysite .")?;
    for other in &directories[1..] {
        let mut copy = Command::new("cp");
        copy.arg("-R").arg(directories[0].join(".")).arg(other);
        run_command("cp", &mut copy)?;
    }
    run("manage.py migrate")?;
    run("manage.py createsuperuser --noinput --username=admin --email=")?;
    let move_in = format!("--init-from={}", directories[0].join(DATABASE).display());
    let flags = |index| {
        let mut flags = Vec::from_iter(flags(index).into_iter().map(str::to_owned));
        flags.extend((index == 0).then(|| move_in.clone()));
        flags
    };
    Ok((
        python,
        Machines::start_apart(setup, name, &flags, round_trip)?,
    ))
}

/// Checks that every write in the report of `django_load.py` is stored. Returns the number of
/// acknowledged writes and of failed requests.
fn check_acknowledged(report: &str, stored: &str) -> TaskResult<(usize, u64)> {
    let invalid = || format!("invalid report from django_load.py: {report}");
    let report: Value = serde_json::from_str(report).map_err(|_| invalid())?;
    let acknowledged = report["acknowledged"].as_array().ok_or_else(invalid)?;
    let stored: BTreeSet<&str> = stored.lines().collect();
    let is_lost = |name: &&Value| name.as_str().is_none_or(|name| !stored.contains(name));
    match acknowledged.iter().find(is_lost) {
        Some(name) => Err(format!("the acknowledged write {name} is lost")),
        None => Ok((
            acknowledged.len(),
            report["failed"].as_u64().ok_or_else(invalid)?,
        )),
    }
}

/// Replaces a mount with an ordinary database, and reads it without the library or the cluster.
fn move_out(setup: &Setup, machines: Machines, names: &str) -> TaskResult<()> {
    let database = machines.database(0);
    let mut backup = clean_command(&setup.program);
    backup.arg("backup").arg(&database);
    backup.arg(format!("--addr=http://{}", machines.nodes.addresses[0]));
    output_of("sqlrep backup", &mut backup)?;
    machines.nodes.stop()?;
    let found = output_of("sqlite3", Command::new("sqlite3").arg(database).arg(NAMES))?;
    expect("the exported groups", found.trim_end(), names)
}

/// A gunicorn server with its own process group. The whole group is killed on drop.
struct Gunicorn(Process);

impl Gunicorn {
    fn start(
        setup: &Setup,
        python: &Client,
        project: &Path,
        (address, workers): (&str, u32),
    ) -> TaskResult<Self> {
        let mut gunicorn = python.command();
        gunicorn
            .args([
                "-m",
                "gunicorn",
                "--preload",
                &format!("--workers={workers}"),
            ])
            .args(["--log-level=warning", "--no-control-socket"])
            .args(["--bind", address, "mysite.wsgi"])
            .current_dir(project);
        let mut command = setup.with_library(&gunicorn);
        let process = Process::spawn(command.stdin(Stdio::null()).process_group(0));
        let mut server = Self(process.map_err(|error| format!("gunicorn: {error}"))?);
        // Django's welcome page disappears when a project has its own views.
        let page = "/admin/login/";
        let ready = server.0.wait_until_ready(address, page, START_TIMEOUT);
        ready.map_err(|error| format!("gunicorn: {error}"))?;
        Ok(server)
    }

    fn kill(mut self) -> TaskResult<()> {
        self.kill_group()
    }

    fn kill_group(&mut self) -> TaskResult<()> {
        let failed = |error| format!("failed to kill gunicorn: {error}");
        // Once the process has been reaped, its ID may belong to another process.
        if self.0.try_wait().map_err(failed)?.is_none() {
            let line = format!("kill -s KILL -- -{}", self.0.id());
            run_command("kill", Command::new("sh").args(["-c", &line]))?;
        }
        self.0.wait().map(drop).map_err(failed)
    }
}

impl Drop for Gunicorn {
    fn drop(&mut self) {
        if let Err(problem) = self.kill_group() {
            eprintln!("{problem}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_write_is_reported() {
        let report = r#"{"acknowledged": ["a", "c"], "failed": 1}"#;
        assert_eq!(check_acknowledged(report, "a\nb\nc"), Ok((2, 1)));
        let error = check_acknowledged(report, "a\nb").unwrap_err();
        assert!(error.contains("\"c\" is lost"), "{error}");
    }
}
