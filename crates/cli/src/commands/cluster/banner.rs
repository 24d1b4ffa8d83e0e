//! The text that a trial cluster prints when it is ready. Scripts parse the `node` lines, and wait
//! for `Ctrl-C` in the last line.

use super::plan::{NodePorts, Plan};
use super::{children, mounts};
use crate::output::terminal::quote_word;
use std::path::Path;

pub(super) fn banner(plan: &Plan, directory: &Path, persistent: bool, has_mounts: bool) -> String {
    // After `cargo run`, the binary isn't in the PATH.
    let program = quote(
        std::env::args_os()
            .next()
            .unwrap_or_else(|| "sqlrep".into()),
    );
    let line = |node: &NodePorts| {
        let (id, http, raft) = (node.id, node.http(), node.raft());
        format!("node {id}  http://{http}  raft {raft}\n")
    };
    let nodes: String = plan.nodes.iter().map(line).collect();
    // The tour kills node 1, and the other commands must still work afterwards.
    let survivor = plan.nodes.get(1).filter(|_| plan.nodes.len() >= 3);
    let survivor = survivor.or(plan.nodes.first());
    let survivor = survivor.expect("a cluster is never empty").http();
    let all = Vec::from_iter(plan.nodes.iter().map(|it| format!("http://{}", it.http()))).join(",");
    let lifetime = if persistent {
        "kept"
    } else {
        "removed on exit"
    };
    let tour = match has_mounts {
        true => tour(&program, directory, plan.nodes.len()),
        false => String::new(),
    };
    format!(
        "{nodes}\nWeb console: http://{survivor}/console/\n\n\
         Try:\n  curl -s http://{survivor}/db/request -H 'Content-Type: application/json' \
         -d '[\"CREATE TABLE IF NOT EXISTS t (x)\", \"INSERT INTO t VALUES (1)\", \
         \"SELECT * FROM t\"]'\n  \
         {program} shell --addr {all}\n  {program} status --addr {all}\n{tour}\n\
         Data in {} ({lifetime}). Ctrl-C stops all nodes.\n",
        directory.display()
    )
}

fn quote(path: impl AsRef<Path>) -> String {
    quote_word(&path.as_ref().to_string_lossy())
}

/// Returns the commands that show the mounts, and a failover if the cluster can survive one.
fn tour(program: &str, directory: &Path, nodes: usize) -> String {
    let sqlite = |id, sql| {
        let mount = quote(mounts::path(directory, id));
        format!("  {program} run sqlite3 {mount} \"{sql}\"\n")
    };
    let write = sqlite(
        1,
        "CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES ('hello')",
    );
    let read = sqlite(if nodes == 1 { 1 } else { 2 }, "SELECT * FROM t");
    if nodes < 3 {
        return format!("\nOr open the database as a SQLite file:\n{write}{read}");
    }
    let pid = quote(children::pid_file(directory, 1));
    format!(
        "\nOr write to the leader's SQLite file, kill the leader, and read from another node:\n\
         {write}  kill -9 $(cat {pid})\n{read}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_survives_it_is_told_to_kill_its_leader() {
        let text = |nodes| tour("sqlrep", Path::new("my demo"), nodes);
        assert!(text(3).contains("kill -9 $(cat 'my demo/1.pid')"));
        assert!(!text(2).contains("kill") && !text(1).contains("2.db"));
    }
}
