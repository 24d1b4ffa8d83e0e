//! Programs in six languages and the `sqlite3` shell increment one counter concurrently, through
//! all three nodes.
//!
//! Each increment also inserts the counter's previous value as a primary key, so a lost update
//! fails its program.

use super::{Machines, Setup, expect};
use crate::cargo::cargo;
use crate::clients::packages::{PendingBuild, javascript};
use crate::task::{TaskResult, run_command, target_dir, wait_for_success};
use sqlrep_launcher::Process;
use std::process::{Command, Stdio};

const INCREMENTS: usize = 100;

const BETTER_SQLITE3: &str = "better-sqlite3@13.3.0";

const GO: &str = "module client

go 1.27

require github.com/mattn/go-sqlite3 v1.14.55
";

const SCHEMA: &str = "CREATE TABLE counter (id INTEGER PRIMARY KEY, n INTEGER);
    INSERT INTO counter (n) VALUES (0);
    CREATE TABLE increments (previous INTEGER PRIMARY KEY, client TEXT)";

pub(super) fn test(setup: &Setup) -> TaskResult<()> {
    let mut clients = install(setup)?;
    clients.sort_by_key(|(name, _)| *name);
    let machines = Machines::start(setup, "languages", &|_| Vec::new())?;
    setup.query(&machines.database(0), SCHEMA)?;
    let mut running = Vec::new();
    for (index, (name, client)) in clients.iter().enumerate() {
        let mut command = setup.with_library(client);
        command.arg(machines.database(index % machines.directories.len()));
        command.arg(INCREMENTS.to_string()).stdin(Stdio::null());
        let process = Process::spawn(&mut command);
        running.push((name, process.map_err(|error| format!("{name}: {error}"))?));
    }
    for (name, process) in &mut running {
        wait_for_success(name, process)?;
    }
    let sql = "SELECT client, count(*) FROM increments GROUP BY 1; SELECT n FROM counter";
    let lines = clients.iter().map(|(name, _)| name);
    let mut expected: Vec<String> = lines.map(|name| format!("{name}|{INCREMENTS}")).collect();
    expected.push((clients.len() * INCREMENTS).to_string());
    let found = machines.query_all(setup, sql)?;
    expect("the increments", &found, &expected.join("\n"))?;
    println!("  {} clients on one counter: ok", clients.len());
    super::copies::test(setup, &machines.directories[0])?;
    machines.nodes.stop()
}

/// Returns the name and the command of each client.
fn install(setup: &Setup) -> TaskResult<Vec<(&'static str, Command)>> {
    let (scripts_dir, target) = (setup.scripts_dir(), target_dir(&setup.root)?);
    let directory = setup.create_directory("clients")?;
    let go = PendingBuild::cgo(&scripts_dir, ("Go", "counter.go"), GO, &directory, &target)?;
    let test = [("Node", "counter.cjs")];
    let node = javascript(&scripts_dir, &directory, &[BETTER_SQLITE3], &test);
    let go = go.wait()?.command();
    let example = ["build", "--quiet", "--locked", "--examples"];
    run_command("cargo build", cargo(&setup.root).args(example))?;
    let interpret = |interpreter: &str, script: &str| {
        let mut command = Command::new(interpreter);
        command.arg(scripts_dir.join(script));
        command
    };
    Ok(vec![
        ("Python", interpret("python3", "counter.py")),
        ("Ruby", interpret("ruby", "counter.rb")),
        ("PHP", interpret("php", "counter.php")),
        ("shell", interpret("sh", "counter.sh")),
        ("Node", node?[0].command()),
        ("Go", go),
        (
            "Rust",
            Command::new(target.join("debug/examples/mounted_counter")),
        ),
    ])
}
