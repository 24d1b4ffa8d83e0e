//! `sqlrep rewind`: returns databases of a running cluster to an earlier state of their backup. The
//! node does the work, because it has the destination, the credentials and the key.

use super::arguments::txid;
use super::time::parse_time;
use crate::client::each::{Done, Each, Selection, exit_code, list_databases};
use crate::client::remote::DatabaseAddress;
use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::output::terminal::{self, escape_control};
use crate::output::waiting;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use serde_json::{Value, json};
use sqlrep_backup::Txid;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

/// The transaction that stands for the state of a named database before its first write.
const EMPTY: &str = "0000000000000000";

/// Maximum number of databases that a note names. A cluster can have thousands.
const NAMES_MAX: usize = 10;

fn txid_or_empty(text: &str) -> Result<Txid, String> {
    match text {
        EMPTY => Ok(Txid(0)),
        text => txid(text),
    }
}

/// Flags of `sqlrep rewind`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("state").required(true).args(["to", "txid"])))]
pub(crate) struct RewindArguments {
    /// Return to the newest state before this time, such as '10m ago' or 2026-01-31T12:00:00Z
    #[arg(long, visible_alias = "timestamp", value_name = "TIME", value_parser = parse_time)]
    to: Option<Timestamp>,

    /// Return to the state after this transaction, as listed by `sqlrep backups`
    #[arg(long, value_name = "TXID", value_parser = txid_or_empty, conflicts_with = "each")]
    txid: Option<Txid>,

    /// Return all databases of this service to the time in --to
    #[arg(long, value_name = "NAME", value_parser = crate::services::parse_service,
          conflicts_with_all = ["txid", "each", "database"])]
    service: Option<String>,

    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,

    /// Don't pause writes, or read back the replaced state. Its last writes can't be recovered
    #[arg(long)]
    force: bool,

    /// Print JSON. Default: text
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    node: DatabaseAddress,

    #[command(flatten)]
    each: Each,
}

/// Runs `sqlrep rewind`.
pub(crate) fn run(arguments: &RewindArguments) -> Exit {
    if let Some(time) = arguments.to.filter(|time| *time > Timestamp::now()) {
        // It would select the current state, which is never what the user means.
        return exit_code(Err(format!("{time} is in the future; check the time zone")));
    }
    match arguments.node.client() {
        Ok(client) if arguments.each.is_given() || arguments.service.is_some() => {
            exit_code(rewind_each(&client.unlimited(), arguments))
        }
        Ok(client) => terminal::print_result(rewind(&client.unlimited(), arguments)),
        Err(exit) => exit,
    }
}

fn rewind_each(client: &Client, arguments: &RewindArguments) -> Result<(), String> {
    let time = arguments.to.ok_or("--each needs --to")?;
    let selection = match &arguments.service {
        Some(service) => arguments.each.select_service(client.clone(), service)?,
        None => arguments.each.select(client.clone())?,
    };
    let plans = plan_each(&selection, arguments)?;
    if arguments.service.is_none() {
        note_left_alone(client, |name| plans.contains_key(name));
    }
    if !arguments.yes {
        confirm(&format!(
            "This returns {} databases at {} to their states before {time:.3}, and discards \
             their later writes.",
            plans.len(),
            client.target()
        ))?;
    }
    let listening = selection.finish_on_signal();
    listening.map_err(|error| format!("failed to handle Ctrl-C: {error}"))?;
    selection.run_and_print(arguments.json, |client, name| {
        let Plan { txid, state, .. } = &plans[name];
        let json = send(client, &json!({ "txid": txid, "force": arguments.force }))?;
        let replaced = field(&json, "replaced_txid")?;
        Ok(Done {
            text: format!("returned to {state}; --txid {replaced} undoes this"),
            json,
        })
    })
}

/// Finds the state of every database before any is changed, so that one that can't return to the
/// time doesn't leave an application with databases from different times.
fn plan_each(
    selection: &Selection,
    arguments: &RewindArguments,
) -> Result<BTreeMap<String, Plan>, String> {
    let (mut plans, mut exceptions) = (BTreeMap::new(), Vec::new());
    let planned = selection.run(
        |client, name| plan(client, arguments, &format!("{name}: ")),
        |name, result| {
            if let Ok(plan) = result {
                plans.insert(name.to_owned(), plan);
            } else {
                exceptions.push(format!("--except={}", terminal::quote_word(name)));
            }
            Ok(())
        },
    );
    let remedy = match arguments.service {
        Some(_) => "name each in --database".to_owned(),
        None => format!("add {}", exceptions.join(" ")),
    };
    planned.map_err(|why| {
        format!("{why}, so none was rewound; to rewind only the others, {remedy}")
    })?;
    Ok(plans)
}

/// Names the databases that keep their later writes.
fn note_left_alone(client: &Client, is_rewound: impl Fn(&str) -> bool) {
    let mut others = match list_databases(client) {
        Ok(names) => names,
        // A rewind is urgent, and doesn't depend on this list.
        Err(why) => {
            return terminal::note(&format!(
                "note: any other databases are left alone; failed to list them: {why}\n"
            ));
        }
    };
    others.retain(|name| !is_rewound(name));
    if others.is_empty() {
        return;
    }
    let shown = others.iter().take(NAMES_MAX);
    let mut names = Vec::from_iter(shown.map(|name| format!("{name:?}")));
    if others.len() > NAMES_MAX {
        names.push(format!("and {} more", others.len() - NAMES_MAX));
    }
    terminal::note(&format!(
        "note: this leaves other databases alone: {}; --each '*' with --to returns all of them to \
         one time\n",
        names.join(", ")
    ));
}

/// The state to which one database returns.
struct Plan {
    database: String,
    txid: String,
    /// A description of the state.
    state: String,
}

/// Returns the state that the flags select. Warnings begin with `label`.
fn plan(client: &Client, arguments: &RewindArguments, label: &str) -> Result<Plan, String> {
    let mut request = match (arguments.to, arguments.txid) {
        (Some(time), _) => json!({ "timestamp": time.to_string() }),
        (None, txid) => json!({ "txid": txid.map(|txid| txid.to_string()) }),
    };
    request["dry_run"] = true.into();
    let plan = send(client, &request)?;
    let warnings = plan["warnings"].as_array().into_iter().flatten();
    for warning in warnings.filter_map(Value::as_str) {
        terminal::note(&format!("warning: {label}{warning}\n"));
    }
    let txid = field(&plan, "txid")?;
    let state = match txid.as_str() {
        EMPTY => "its empty state".to_owned(),
        _ => format!(
            "its state from {} (transaction {txid})",
            field(&plan, "timestamp")?
        ),
    };
    // A node of 0.1.7 doesn't say which database it has selected.
    let database = plan["database"].as_str();
    let database = database.or(arguments.node.database.as_deref());
    Ok(Plan {
        database: database.unwrap_or(DEFAULT_DATABASE).to_owned(),
        txid,
        state,
    })
}

fn rewind(client: &Client, arguments: &RewindArguments) -> Result<String, String> {
    let Plan {
        database,
        txid,
        state,
    } = waiting::show("reading the backup", || plan(client, arguments, ""))?;
    note_left_alone(client, |name| name == database);
    if !arguments.yes {
        confirm(&format!(
            "This returns the database {database:?} at {} to {state}, and discards its later \
             writes.",
            client.target()
        ))?;
    }
    // The transaction selects exactly the confirmed state, even if files were compacted since.
    let request = json!({ "txid": txid, "force": arguments.force });
    let done = waiting::show("rewinding", || send(client, &request))?;
    if arguments.json {
        return Ok(format!("{done:#}\n"));
    }
    let mut undo = arguments.node.flags();
    undo.push(format!("--txid {}", field(&done, "replaced_txid")?));
    Ok(format!(
        "The database {database:?} was returned to {state}.\n\
         To undo this: sqlrep rewind {}\n",
        undo.join(" ")
    ))
}

fn send(client: &Client, request: &Value) -> Result<Value, String> {
    let response = client.change("/v1/rewind", request);
    let response = response.map_err(|error| match error {
        ClientError::Rejected(why) if why.starts_with("404") => {
            "the node's release can't rewind; use sqlrep restore and sqlrep load".to_owned()
        }
        error => error.to_string(),
    })?;
    match response["error"].as_str() {
        Some(error) => Err(format!("{error}; check the database before you retry")),
        None => Ok(response),
    }
}

fn field(response: &Value, name: &str) -> Result<String, String> {
    let text = response[name].as_str().map(escape_control);
    text.ok_or_else(|| ClientError::Malformed(format!("{name} is missing")).to_string())
}

fn confirm(effect: &str) -> Result<(), String> {
    terminal::note(&format!("{effect}\n"));
    if !io::stdin().is_terminal() {
        return Err("there is no terminal to confirm this; pass --yes".to_owned());
    }
    terminal::note("Continue? [y/N] ");
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|error| format!("failed to read the answer: {error}"))?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("the rewind was cancelled".to_owned()),
    }
}
