//! `sqlrep rewind`: returns a running cluster to an earlier state of its continuous backup. The
//! node does the work, because it has the destination, the credentials and the key.

use super::arguments::txid;
use super::time::parse_time;
use crate::client::each::{Done, Each, exit_code};
use crate::client::remote::DatabaseAddress;
use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::output::terminal::{self, escape_control};
use crate::output::waiting;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use serde_json::{Value, json};
use sqlrep_backup::Txid;
use std::io::{self, IsTerminal};

/// The transaction that stands for the state of a named database before its first write.
const EMPTY: &str = "0000000000000000";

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
        terminal::note(&format!(
            "warning: {time} is in the future, so nothing is undone; check the time zone\n"
        ));
    }
    match arguments.node.client() {
        Ok(client) if arguments.each.is_given() => {
            exit_code(rewind_each(client.unlimited(), arguments))
        }
        Ok(client) => terminal::print_result(rewind(&client.unlimited(), arguments)),
        Err(exit) => exit,
    }
}

fn rewind_each(client: Client, arguments: &RewindArguments) -> Result<(), String> {
    let (target, time) = (
        client.target().clone(),
        arguments.to.ok_or("--each needs --to")?,
    );
    let selection = arguments.each.select(client)?;
    if !arguments.yes {
        confirm(&format!(
            "This returns {} databases at {target} to their states before {time:.3}, and discards \
             all later writes.",
            selection.names.len()
        ))?;
    }
    let listening = selection.finish_on_signal();
    listening.map_err(|error| format!("failed to handle Ctrl-C: {error}"))?;
    selection.run_and_print(arguments.json, |client, name| {
        let (txid, state) = plan(client, arguments, &format!("{name}: "))?;
        let json = send(client, &json!({ "txid": txid, "force": arguments.force }))?;
        let replaced = field(&json, "replaced_txid")?;
        Ok(Done {
            text: format!("returned to {state}; --txid {replaced} undoes this"),
            json,
        })
    })
}

/// Returns the transaction that the flags select, and its description. Warnings begin with `label`.
fn plan(
    client: &Client,
    arguments: &RewindArguments,
    label: &str,
) -> Result<(String, String), String> {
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
    Ok((txid, state))
}

fn rewind(client: &Client, arguments: &RewindArguments) -> Result<String, String> {
    let (txid, state) = waiting::show("reading the backup", || plan(client, arguments, ""))?;
    let target = client.target();
    let subject = match &arguments.node.database {
        Some(name) => format!("database {name:?}"),
        None => "cluster".to_owned(),
    };
    if !arguments.yes {
        confirm(&format!(
            "This returns the {subject} at {target} to {state}, and discards all later writes."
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
        "The {subject} was returned to {state}.\n\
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
