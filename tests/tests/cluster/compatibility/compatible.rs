//! Compatibility with scripts and dashboards written for earlier releases. `tests/released` records
//! the flags of each release and its response to each route.

use crate::harness::client::{Client, Response};
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use serde_json::Value;
use std::collections::BTreeMap;

/// Each release lists the flags that it added.
const FLAGS: [&str; 7] = [
    include_str!("../../../released/4d6e96b/flags.txt"),
    include_str!("../../../released/a834171/flags.txt"),
    include_str!("../../../released/a612d3f/flags.txt"),
    include_str!("../../../released/cc58f3e/flags.txt"),
    include_str!("../../../released/8232460/flags.txt"),
    include_str!("../../../released/43452b6/flags.txt"),
    include_str!("../../../released/7eda2c3/flags.txt"),
];

/// Each line is `COMMAND --flag=VALUE`. A flag that takes keywords lists them instead of `VALUE`.
#[test]
fn flags_of_earlier_releases_are_accepted() {
    let mut helps = BTreeMap::new();
    for line in FLAGS.into_iter().flat_map(str::lines) {
        let (command, flag) = line.split_once(" --").unwrap();
        let (flag, values) = flag.split_once('=').unwrap_or((flag, ""));
        let flag = flag.split(' ').next().unwrap();
        let mut arguments: Vec<&str> = command.split(' ').collect();
        if values == "VALUE" {
            arguments.push("--help");
            let help = helps
                .entry(command)
                .or_insert_with(|| sqlrep(&arguments, "").out);
            assert!(help.contains(&format!("--{flag} <")), "{line}: {help}");
            continue;
        }
        for value in values.split('|') {
            let set = [format!("--{flag}"), value.to_owned()];
            let set = set.join(if value.is_empty() { "" } else { "=" });
            let mut arguments = arguments.clone();
            arguments.extend([&*set, "--help"]);
            let run = sqlrep(&arguments, "");
            assert_eq!(run.code, Some(0), "{line}: {}", run.err);
        }
    }
}

fn call(node: &Client, exchange: &Value, session: &str) -> Response {
    let text = |name: &str| exchange[name].as_str().unwrap_or_default();
    let path = text("path").replace("SESSION", session);
    node.request(text("method"), &path, text("body")).unwrap()
}

/// Returns whether `now` has every field of the recorded shape `then`, with the same type.
fn matches_shape(then: &Value, now: &Value) -> bool {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => then
            .iter()
            .all(|(name, then)| now.get(name).is_some_and(|now| matches_shape(then, now))),
        (Value::Array(then), Value::Array(now)) => match (then.first(), now.first()) {
            (Some(then), Some(now)) => matches_shape(then, now),
            (then, _) => then.is_none(),
        },
        (Value::String(kind), now) => match now {
            Value::Null => kind == "null",
            Value::Bool(_) => kind == "boolean",
            Value::Number(_) => kind == "number",
            Value::String(_) => kind == "string",
            Value::Array(_) | Value::Object(_) => false,
        },
        _ => false,
    }
}

#[test]
fn routes_of_4d6e96b_are_compatible() {
    replay(
        include_str!("../../../released/4d6e96b/answers.json"),
        37,
        &[],
    );
}

#[test]
fn routes_of_a834171_are_compatible() {
    replay(
        include_str!("../../../released/a834171/answers.json"),
        24,
        &[],
    );
}

#[test]
fn routes_of_a612d3f_are_compatible() {
    replay(
        include_str!("../../../released/a612d3f/answers.json"),
        12,
        &[],
    );
}

#[test]
fn routes_of_cc58f3e_are_compatible() {
    replay(
        include_str!("../../../released/cc58f3e/answers.json"),
        26,
        &[],
    );
}

#[test]
fn routes_of_8232460_are_compatible() {
    let package = env!("CARGO_MANIFEST_DIR");
    let auth = format!("--auth={package}/../../tests/released/8232460/users.json");
    replay(
        include_str!("../../../released/8232460/answers.json"),
        14,
        &[auth],
    );
}

#[test]
fn routes_of_43452b6_are_compatible() {
    replay(
        include_str!("../../../released/43452b6/answers.json"),
        4,
        &[],
    );
}

#[test]
fn routes_of_7eda2c3_are_compatible() {
    replay(
        include_str!("../../../released/7eda2c3/answers.json"),
        2,
        &[],
    );
}

/// Sends the recorded requests to a single node, in their order.
fn replay(recorded: &str, requests: usize, flags: &[String]) {
    let mut cluster = Cluster::new(1);
    cluster.nodes[0].spawn(flags);
    cluster.wait_until_ready();
    let exchanges: Vec<Value> = serde_json::from_str(recorded).unwrap();
    assert_eq!(exchanges.len(), requests);
    let mut session = String::new();
    for exchange in &exchanges {
        let response = call(&cluster.nodes[0], exchange, &session);
        let status = exchange["status"].as_u64().unwrap();
        assert_eq!(
            u64::from(response.status),
            status,
            "{exchange}: {response:?}"
        );
        if let Some(then) = exchange.get("shape") {
            assert!(
                matches_shape(then, &response.json()),
                "{exchange}: {response:?}"
            );
        }
        if let Some(then) = exchange.get("text") {
            assert_eq!(then, &response.text, "{exchange}");
        }
        for series in exchange["series"].as_array().unwrap_or(&Vec::new()) {
            let series = format!("\n{}", series.as_str().unwrap());
            assert!(response.text.contains(&series), "{series}");
        }
        if let Some(opened) = response.json()["session"].as_str() {
            opened.clone_into(&mut session);
        }
    }
}
