//! `sqlrep activity`, `sqlrep cancel` and `sqlrep statistics`: the statements of a cluster.

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError, check_status};
use crate::exit::Exit;
use crate::output::json::text_at;
use crate::output::table::table;
use crate::output::terminal;
use clap::Args;
use hyper::StatusCode;
use serde_json::Value;
use sqlrep_service::monitor::ActivityId;

/// Flags of `sqlrep activity`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ActivityArguments {
    #[command(flatten)]
    node: NodeAddress,

    /// Print one JSON object. Default: a table
    #[arg(long)]
    json: bool,
}

/// Flags of `sqlrep cancel`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CancelArguments {
    /// ID from sqlrep activity
    id: ActivityId,

    #[command(flatten)]
    node: NodeAddress,
}

/// Flags of `sqlrep statistics`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatisticsArguments {
    #[command(flatten)]
    list: ActivityArguments,

    /// Number of statements to show, by descending total time
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,

    /// Add up each statement across all databases, or all statements of each database. Default: a
    /// line for each statement in each database
    #[arg(long, value_name = "GROUP", value_parser = ["statement", "database"])]
    by: Option<String>,

    /// Show the statistics, and then reset them
    #[arg(long)]
    reset: bool,
}

/// Sends a request, and returns its JSON even if its status reports a failure.
pub(crate) fn call(client: &Client, method: &str, path: &str) -> Result<Value, ClientError> {
    let response = client.send_text(method, path, None, "")?;
    if let Ok(body @ Value::Object(_)) = serde_json::from_str(&response.text) {
        return Ok(body);
    }
    let why = match response.status {
        StatusCode::NOT_FOUND => "it runs a release that can't list, count or cancel statements",
        StatusCode::UNAUTHORIZED => "401 Unauthorized; this needs the permission activity",
        status => return check_status(status, &response.text).and(Err(malformed())),
    };
    Err(ClientError::Rejected(why.to_owned()))
}

fn malformed() -> ClientError {
    ClientError::Malformed("expected a JSON object".to_owned())
}

/// Runs `command`, and warns about the members that its response lacks.
fn run(
    node: &NodeAddress,
    (method, path): (&str, &str),
    format: impl FnOnce(Value) -> Result<String, String>,
) -> Exit {
    let body = match node.client().map(|client| call(&client, method, path)) {
        Ok(body) => body.map_err(|error| error.to_string()),
        Err(exit) => return exit,
    };
    terminal::print_result(
        body.inspect(|body| warn_about_missing(body, "this list"))
            .and_then(format),
    )
}

/// Warns about the members that `list`, which covers the whole cluster, lacks.
pub(crate) fn warn_about_missing(body: &Value, list: &str) {
    for missing in items(&body["missing"]) {
        let (node, why) = (text_at(missing, "/node"), text_at(missing, "/error"));
        terminal::note(&format!(
            "warning: node {node} is not included in {list}: {why}\n"
        ));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Formats a number of milliseconds.
fn time(millis: f64) -> String {
    match millis {
        ..10.0 => format!("{millis:.2}ms"),
        ..1000.0 => format!("{millis:.0}ms"),
        _ => format!("{:.1}s", millis / 1000.0),
    }
}

/// Returns the SQL of an item, after the name of its database unless that is the default one.
fn statement(item: &Value) -> String {
    match item["database"].is_string() {
        true => format!("[{}] {}", text_at(item, "/database"), text_at(item, "/sql")),
        false => text_at(item, "/sql"),
    }
}

fn number(item: &Value, key: &str) -> f64 {
    item[key].as_f64().unwrap_or(0.0)
}

pub(crate) fn list(arguments: &ActivityArguments) -> Exit {
    run(&arguments.node, ("GET", "/v1/activity"), |body| {
        if arguments.json {
            return Ok(format!("{body:#}\n"));
        }
        let row = |item: &Value| {
            let text = |pointer| text_at(item, pointer);
            let state = match (item["idle"] == true, item["holds_writer"] == true) {
                (true, true) => "idle, holds writer",
                (true, false) => "idle",
                (false, true) => "holds writer",
                (false, false) => "active",
            };
            [
                text("/id"),
                text("/node"),
                text("/kind"),
                state.to_owned(),
                time(number(item, "age_ms")),
                text("/user"),
                text("/client"),
                statement(item),
            ]
        };
        let header = [
            "id", "node", "kind", "state", "age", "user", "client", "sql",
        ];
        Ok(table(header, items(&body["activity"]).map(row)))
    })
}

pub(crate) fn cancel(arguments: &CancelArguments) -> Exit {
    let path = format!("/v1/activity/{}", arguments.id);
    run(&arguments.node, ("DELETE", &path), |body| {
        let message = text_at(&body, "/message");
        match body["outcome"].as_str() {
            Some("canceled" | "released") => Ok(message + "\n"),
            _ => Err(message),
        }
    })
}

pub(crate) fn statistics(arguments: &StatisticsArguments) -> Exit {
    let method = if arguments.reset { "DELETE" } else { "GET" };
    let (path, key) = match &arguments.by {
        Some(by) => (format!("/v1/statistics?by={by}"), "groups"),
        None => ("/v1/statistics".to_owned(), "statements"),
    };
    let by_database = arguments.by.as_deref() == Some("database");
    run(&arguments.list.node, (method, &path), |mut body| {
        match &mut body[key] {
            Value::Array(all) => all.truncate(arguments.limit),
            _ if arguments.by.is_some() => {
                return Err("the node's release can't group statistics".to_owned());
            }
            _ => {}
        }
        if arguments.list.json {
            return Ok(format!("{body:#}\n"));
        }
        let row = |item: &Value| {
            let total = number(item, "total_ms");
            [
                time(total),
                text_at(item, "/calls"),
                time(total / number(item, "calls").max(1.0)),
                time(number(item, "max_ms")),
                text_at(item, "/rows"),
                text_at(item, "/errors"),
                match by_database {
                    true => text_at(item, "/database"),
                    false => statement(item),
                },
            ]
        };
        let last = if by_database { "database" } else { "sql" };
        let header = ["total", "calls", "mean", "max", "rows", "errors", last];
        Ok(table(header, items(&body[key]).map(row)))
    })
}
