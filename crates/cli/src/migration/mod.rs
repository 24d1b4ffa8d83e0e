//! `sqlrep db migrate`: runs a script on the databases that have the version before it.
//!
//! One request checks `user_version`, runs the script and sets the version. Repeating it is
//! therefore safe, and an interrupted client leaves no transaction open.

mod foreign_keys;
mod steps;

use crate::client::{Client, ClientError, check_status};
use crate::each::{Done, Each, exit_code};
use crate::exit::Exit;
use crate::remote::DatabaseAddress;
use crate::terminal;
use clap::Args;
use serde_json::{Value, json};
use sqlrep_env::{Clock, Lock, Moment, SystemClock};
use std::path::PathBuf;
use std::time::Duration;
use steps::{Step, Versions};

/// The time without any success after which requests aren't repeated. It outlasts an election.
const RETRY_MAX: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Flags of `sqlrep db migrate`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MigrateArguments {
    /// SQL script
    file: PathBuf,

    /// The user_version that the script leads to. A database that has reached it is skipped
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    to_version: i32,

    /// The user_version that the script needs. Default: the one before --to-version
    #[arg(long, value_name = "N")]
    from_version: Option<i32>,

    /// Print a line of JSON for each database. Default: text
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    node: DatabaseAddress,

    #[command(flatten)]
    each: Each,
}

/// Why an attempt has failed.
enum Failure {
    Final(String),
    Transient(String),
}

struct Migration {
    versions: Versions,
    steps: Vec<Step>,
    clock: SystemClock,
    /// The first transient failure since any database had a result. All databases share it, so
    /// that they don't each wait for a cluster that is down.
    failing_since: Lock<Option<Moment>>,
}

pub(crate) fn run(arguments: &MigrateArguments) -> Result<Exit, Exit> {
    let migration = Migration::read(arguments).map_err(|why| {
        terminal::error(why);
        Exit::Usage
    })?;
    let client = arguments.node.client()?.unlimited();
    if arguments.each.is_given() {
        let selection = arguments.each.select(client);
        return Ok(exit_code(selection.and_then(|all| {
            all.run_and_print(arguments.json, |client, _| migration.run(client))
        })));
    }
    Ok(terminal::print_result(migration.run(&client).map(
        |done| match arguments.json {
            true => format!("{}\n", done.json),
            false => format!("{}\n", done.text),
        },
    )))
}

impl Migration {
    fn read(arguments: &MigrateArguments) -> Result<Self, String> {
        let (to, path) = (arguments.to_version, &arguments.file);
        let versions = Versions {
            from: arguments.from_version.unwrap_or(to - 1),
            to,
        };
        if versions.from >= to {
            return Err("--from-version must be lower than --to-version".to_owned());
        }
        let file = std::fs::read(path).map_err(|error| error.to_string());
        let steps = file.and_then(|file| steps::read(&file, versions));
        Ok(Self {
            versions,
            steps: steps.map_err(|why| format!("{}: {why}", path.display()))?,
            clock: SystemClock::start(),
            failing_since: Lock::default(),
        })
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the command never runs in a simulation"
    )]
    fn run(&self, client: &Client) -> Result<Done, String> {
        loop {
            let result = match self.attempt(client) {
                Ok(done) => Ok(done),
                Err(Failure::Final(why)) => Err(why),
                Err(Failure::Transient(why)) => {
                    let now = self.clock.now();
                    if now.since(*self.failing_since.lock().get_or_insert(now)) >= RETRY_MAX {
                        return Err(format!("{why}; it is safe to run this command again"));
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
            };
            *self.failing_since.lock() = None;
            return result;
        }
    }

    fn attempt(&self, client: &Client) -> Result<Done, Failure> {
        let statements = self.steps.iter().map(|step| &*step.sql).collect();
        let results = send(client, "/db/request?transaction&timeout=10m", &statements)?;
        let mut errors = results
            .iter()
            .map(|result| result["error"].as_str())
            .enumerate();
        let Some((at, error)) = errors.find_map(|(at, error)| Some((at, error?))) else {
            return Ok(done(self.versions.to.into(), true));
        };
        // The first step fails if the database has another version.
        let why = self
            .steps
            .get(at)
            .map_or(error.to_owned(), |it| it.explain(error));
        self.check_version(client)?.ok_or(Failure::Final(why))
    }

    /// Returns `None` if the database needs this migration.
    fn check_version(&self, client: &Client) -> Result<Option<Done>, Failure> {
        let Versions { from, to } = self.versions;
        let query = json!(["PRAGMA user_version"]);
        let results = Value::Array(send(
            &client.limited(),
            "/db/query?level=linearizable",
            &query,
        )?);
        match results[0]["values"][0][0].as_i64() {
            Some(found) if found >= to.into() => Ok(Some(done(found, false))),
            Some(found) if found == i64::from(from) => Ok(None),
            Some(found) => Err(Failure::Final(format!(
                "it is at version {found}, but the script needs version {from}; run the earlier \
                 migrations first, or pass --from-version"
            ))),
            None => Err(Failure::Final(format!(
                "failed to read its version: {results}"
            ))),
        }
    }
}

fn done(version: i64, is_migrated: bool) -> Done {
    let what = if is_migrated {
        "migrated to"
    } else {
        "already at"
    };
    Done {
        text: format!("{what} version {version}"),
        json: json!({ "version": version, "migrated": is_migrated }),
    }
}

/// Returns the result of each statement that has run.
fn send(client: &Client, path: &str, statements: &Value) -> Result<Vec<Value>, Failure> {
    let response = client
        .send("POST", path, statements)
        .map_err(|error| match error {
            ClientError::Unknown(why) => Failure::Transient(why),
            ClientError::Unreachable { .. } => Failure::Transient(error.to_string()),
            _ => Failure::Final(error.to_string()),
        })?;
    check_status(response.status, &response.text).map_err(|error| {
        match response.status.as_u16() {
            429 | 502..=504 => Failure::Transient(error.to_string()),
            _ => Failure::Final(error.to_string()),
        }
    })?;
    let body: Value = serde_json::from_str(&response.text).unwrap_or_default();
    match (body["error"].as_str(), body["results"].as_array()) {
        (Some(unknown), _) => Err(Failure::Transient(unknown.to_owned())),
        (None, Some(results)) if !results.is_empty() => Ok(results.clone()),
        _ => Err(Failure::Final(
            ClientError::Malformed("expected results".to_owned()).to_string(),
        )),
    }
}
