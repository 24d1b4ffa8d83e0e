//! rusqlite, sqlx and Diesel on embedded nodes in three processes: migrations from all nodes at
//! once, a killed leader under writes, and a restore into a new cluster.

mod process;
mod stores;

use process::Process;
use std::path::Path;
use stores::Store;

/// Number of writes that each process must complete before and after the kill.
const WRITES: usize = 30;

#[test]
fn rusqlite() {
    survives::<stores::with_rusqlite::App>();
}

#[test]
fn sqlx() {
    survives::<stores::with_sqlx::App>();
}

#[test]
fn diesel() {
    survives::<stores::with_diesel::App>();
}

fn migrate_at_once(processes: &[Process]) {
    for process in processes {
        assert_eq!(process.receive(), "ready");
    }
    for process in processes {
        process.send("migrate");
    }
    for process in processes {
        assert_eq!(process.receive(), "migrated");
    }
}

/// Waits for more writes of each process, and adds all responses to `log`.
fn await_writes(processes: &[Process], log: &mut Vec<String>) {
    for process in processes {
        log.extend(process.received());
    }
    for process in processes {
        log.extend((0..WRITES).map(|_| process.receive()));
    }
}

fn survives<S: Store>() {
    if process::serve_if_child::<S>() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let backup = data.path().join("backup");
    std::fs::create_dir(&backup).unwrap();
    let addresses = sqlrep_launcher::free_addresses(3).unwrap();
    let start = |cluster: &Path, node: usize| {
        let directory = cluster.join(node.to_string());
        Process::start(&directory, &backup, &addresses[node], &addresses)
    };
    let first = data.path().join("first");
    let mut processes = Vec::from_iter((0..3).map(|node| start(&first, node)));
    migrate_at_once(&processes);

    let leader = processes.iter().position(|it| it.call("role") == "true");
    let leader = leader.expect("one node is the leader");
    let mut log = Vec::new();
    for process in &processes {
        process.send("write");
    }
    await_writes(&processes, &mut log);
    log.extend(processes.remove(leader).kill());
    await_writes(&processes, &mut log);
    for process in &processes {
        process.send("stop");
        let responses = std::iter::repeat_with(|| process.receive());
        log.extend(responses.take_while(|response| response != "stopped"));
    }

    processes.push(start(&first, leader));
    migrate_at_once(&processes[2..]);
    let entries = processes[0].call("entries");
    check(&entries, &log);
    for process in &processes {
        assert_eq!(process.call("entries"), entries);
    }
    processes.into_iter().for_each(Process::shut_down);

    let second = data.path().join("second");
    let restored = Vec::from_iter((0..3).map(|node| start(&second, node)));
    migrate_at_once(&restored);
    for process in &restored {
        assert_eq!(process.call("entries"), entries);
    }
}

/// Checks that no write failed or was lost, and that each transaction saw all earlier ones.
fn check(entries: &str, log: &[String]) {
    for response in log {
        let name = response.strip_prefix("written ").expect(response);
        assert!(entries.contains(&format!("{name:?}")), "{name} was lost");
    }
    assert!(entries.starts_with(r#"[("migrated", 0), "#), "{entries}");
    let rows = entries.trim_end_matches(")]").split("), ");
    for (position, row) in rows.enumerate() {
        assert!(row.ends_with(&format!(", {position}")), "{position}: {row}");
    }
}
