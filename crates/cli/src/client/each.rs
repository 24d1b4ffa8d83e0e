//! `--each`: runs one command on many databases, a few at a time.

use crate::client::node::{Client, ClientError};
use crate::exit::{Exit, INTERRUPTED};
use crate::output::progress::Progress;
use crate::output::terminal;
use clap::Args;
use serde_json::{Value, json};
use sqlrep_access::matches_any;
use sqlrep_env::Lock;
use sqlrep_server::Signals;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

const HEADING: &str = "Many databases";

/// The flags that select several databases.
#[derive(Args, Clone, Debug)]
pub(crate) struct Each {
    /// Run on each database whose name matches, where * stands for any text. May be repeated
    #[arg(id = "each", long, value_name = "PATTERN",
        conflicts_with = "database", help_heading = HEADING)]
    patterns: Vec<String>,

    /// Skip the databases whose names match, such as default. May be repeated
    #[arg(long, value_name = "PATTERN", requires = "each", help_heading = HEADING)]
    except: Vec<String>,

    /// Number of databases that are processed at once. Default: 8
    #[arg(long, value_name = "N", requires = "each", default_value_t = 8, hide_default_value = true,
        value_parser = clap::value_parser!(u8).range(1..), help_heading = HEADING)]
    jobs: u8,
}

/// What a command has done to one database.
pub(crate) struct Done {
    pub(crate) text: String,
    /// An object.
    pub(crate) json: Value,
}

/// The databases that the flags have selected.
pub(crate) struct Selection {
    client: Client,
    pub(crate) names: Vec<String>,
    jobs: u8,
    is_interrupted: Arc<AtomicBool>,
}

/// Returns the names of the databases that the user can reach.
pub(crate) fn list_databases(client: &Client) -> Result<Vec<String>, String> {
    let list = client.limited().json("/v1/databases");
    let mut list = list.map_err(|error| match error {
        ClientError::Rejected(why) if why.starts_with("404") => {
            "the node's release doesn't support --each".to_owned()
        }
        error => error.to_string(),
    })?;
    let names = list.get_mut("names").map(Value::take).unwrap_or_default();
    serde_json::from_value(names)
        .map_err(|error| ClientError::Malformed(error.to_string()).to_string())
}

impl Each {
    pub(crate) const fn is_given(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// Asks the node for the names. A pattern that matches none of them is probably a typo.
    pub(crate) fn select(&self, client: Client) -> Result<Selection, String> {
        let mut names = list_databases(&client)?;
        // Every cluster has the default database, even if this user can't see it.
        let except = self
            .except
            .chunks(1)
            .filter(|one| one[0] != DEFAULT_DATABASE);
        let mut patterns = self.patterns.chunks(1).chain(except);
        if let Some([unused]) =
            patterns.find(|one| !names.iter().any(|name| matches_any(one, name)))
        {
            return Err(format!(
                "no database that this user can reach matches {unused:?}; quote a pattern so that \
                 the shell doesn't expand it, and see sqlrep db list"
            ));
        }
        names.retain(|name| matches_any(&self.patterns, name) && !matches_any(&self.except, name));
        if names.is_empty() {
            return Err("--except leaves no database".to_owned());
        }
        Ok(self.select_names(client, names))
    }

    /// Selects the databases that the nodes have mounted for a service.
    pub(crate) fn select_service(&self, client: Client, name: &str) -> Result<Selection, String> {
        let all = client.limited().json("/v1/mounts");
        let all = all.map_err(|error| format!("failed to list the mounts: {error}"))?;
        let mounts = all["mounts"].as_array().into_iter().flatten();
        let own = mounts.filter(|mount| mount["application"]["name"] == name);
        let databases = own.map(|mount| mount["database"].as_str().unwrap_or(DEFAULT_DATABASE));
        let names = BTreeSet::from_iter(databases.map(str::to_owned));
        if names.is_empty() {
            return Err(format!("no node has a service {name}; see sqlrep status"));
        }
        Ok(self.select_names(client, names.into_iter().collect()))
    }

    fn select_names(&self, client: Client, names: Vec<String>) -> Selection {
        Selection {
            client,
            names,
            jobs: self.jobs,
            is_interrupted: Arc::default(),
        }
    }
}

impl Selection {
    /// Makes Ctrl-C wait for the databases that have begun, so that their results are printed.
    #[allow(
        clippy::disallowed_methods,
        reason = "the command never runs in a simulation"
    )]
    pub(crate) fn finish_on_signal(&self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut signals = runtime.block_on(async { Signals::listen() })?;
        let is_interrupted = self.is_interrupted.clone();
        let listen = async move {
            signals.stop().await;
            is_interrupted.store(true, Ordering::Relaxed);
            terminal::note("finishing the databases that have begun; press Ctrl-C again to exit\n");
            signals.stop().await;
            std::process::exit(INTERRUPTED);
        };
        std::thread::Builder::new()
            .spawn(move || runtime.block_on(listen))
            .map(drop)
    }

    /// Runs `work` for every database, and passes the results to `report` as they arrive. Fails if
    /// any database has failed. An error of `report` stops the run.
    pub(crate) fn run<T: Send>(
        &self,
        work: impl Fn(&Client, &str) -> Result<T, String> + Sync,
        mut report: impl FnMut(&str, Result<T, String>) -> Result<(), String>,
    ) -> Result<(), String> {
        let (pending, total, mut failed) = (Lock::new(self.names.iter()), self.names.len(), 0);
        let is_running = || !self.is_interrupted.load(Ordering::Relaxed);
        let (next, work) = (|| is_running().then(|| pending.lock().next())?, &work);
        std::thread::scope(|scope| {
            let (sender, results) = mpsc::sync_channel(self.jobs.into());
            for sender in vec![sender; self.jobs.into()] {
                scope.spawn(move || {
                    while let Some(name) = next() {
                        let result = work(&self.client.clone().with_database(name), name);
                        if sender.send((name, result)).is_err() {
                            return;
                        }
                    }
                });
            }
            let mut progress = Progress::of_databases(total);
            results.into_iter().try_for_each(|(name, result)| {
                if let Err(why) = &result {
                    failed += 1;
                    terminal::error(format_args!("{name}: {why}"));
                }
                report(name, result).inspect(|()| progress.add(1))
            })
        })?;
        let skipped = pending.lock().len();
        match (failed, skipped) {
            (0, 0) => Ok(()),
            (_, 0) => Err(format!("{failed} of {total} databases failed")),
            _ => Err(format!(
                "interrupted: {skipped} of {total} databases were skipped, and {failed} failed"
            )),
        }
    }

    /// Like [`run`](Self::run), and prints a line for each database.
    pub(crate) fn run_and_print(
        &self,
        as_json: bool,
        work: impl Fn(&Client, &str) -> Result<Done, String> + Sync,
    ) -> Result<(), String> {
        self.run(work, |name, result| {
            let line = match result {
                result if as_json => {
                    let mut json = result.map_or_else(|why| json!({ "error": why }), |it| it.json);
                    json["database"] = name.into();
                    format!("{json}\n")
                }
                Ok(done) => format!("{name}: {}\n", done.text),
                Err(_) => return Ok(()),
            };
            if std::io::stdout().is_terminal() {
                terminal::clear_transient_note();
            }
            terminal::out(&line).map_err(|error| format!("failed to print the results: {error}"))
        })?;
        terminal::note(&format!(
            "{0} of {0} databases succeeded\n",
            self.names.len()
        ));
        Ok(())
    }
}

/// Prints the error of a run, and returns its exit code.
pub(crate) fn exit_code(result: Result<(), String>) -> Exit {
    terminal::print_result(result.map(|()| String::new()))
}
