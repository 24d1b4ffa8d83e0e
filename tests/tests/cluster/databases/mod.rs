//! Several databases in one cluster, as clients and operators use them.

mod backups;
mod clients;
mod each;
mod features;
mod migrate;
mod mirrors;
mod monitoring;
mod released;
mod resources;
mod upgrade;

use crate::harness::command::{Run, sqlrep};
use crate::harness::process::NodeProcess;
use serde_json::{Value, json};

const SUM: &str = "SELECT coalesce(sum(x), 0) FROM t";

/// Runs a command of `sqlrep` against a node.
fn command(node: &NodeProcess, words: &[&str], input: &str) -> Run {
    sqlrep(&[words, &["--addr", &node.client.http]].concat(), input)
}

fn succeed(node: &NodeProcess, words: &[&str]) -> String {
    let run = command(node, words, "");
    assert_eq!(run.code, Some(0), "{words:?}: {}", run.err);
    run.out
}

fn fail(node: &NodeProcess, words: &[&str], says: &str) {
    let run = command(node, words, "");
    assert!(
        run.code == Some(1) && run.err.contains(says),
        "{words:?}: {}",
        run.err
    );
}

/// Executes SQL in the database whose escaped name is `name`, with the given query string.
fn write_with(node: &NodeProcess, name: &str, query: &str, sql: &str) {
    let path = format!("/dbs/{name}/db/execute?{query}");
    let (status, response) = node.client.post(&path, &json!([sql])).unwrap();
    assert!(
        status == 200 && !response.to_string().contains("error"),
        "{status} {response}"
    );
}

fn write(node: &NodeProcess, name: &str, sql: &str) {
    write_with(node, name, "", sql);
}

fn create(node: &NodeProcess, name: &str, x: i64) {
    succeed(node, &["db", "create", name]);
    write(
        node,
        name,
        &format!("CREATE TABLE t (x, filler); INSERT INTO t (x) VALUES ({x})"),
    );
}

fn sum(node: &NodeProcess, name: &str) -> i64 {
    let path = format!("/dbs/{name}/db/query?level=linearizable");
    let response = node.client.send(&path, &json!([SUM]).to_string()).unwrap();
    assert_eq!(response.status, 200, "{name}: {}", response.text);
    let sum = response.json()["results"][0]["values"][0][0].as_i64();
    sum.unwrap_or_else(|| panic!("{name}: {}", response.text))
}

/// Returns the rows of `sqlrep db list` for the live databases.
fn live(node: &NodeProcess) -> Vec<Value> {
    let all: Vec<Value> = serde_json::from_str(&succeed(node, &["db", "list", "--json"])).unwrap();
    all.into_iter()
        .filter(|row| row["deleted"].is_null())
        .collect()
}

fn names(node: &NodeProcess) -> Vec<String> {
    live(node)
        .iter()
        .map(|row| row["name"].as_str().unwrap().to_owned())
        .collect()
}
