//! `sqlrep shell --each`: runs statements on many databases, and combines their rows.

use super::arguments::ShellArguments;
use super::connection::Connection;
use super::format::{Layout, Rows};
use super::level::Level;
use crate::client::Client;
use crate::output::terminal;
use rusqlite::types::Value;
use sqlrep_env::Env;
use sqlrep_lexer::{statements, tokens};
use std::collections::BTreeMap;

pub(super) fn run(client: Client, arguments: &ShellArguments) -> Result<(), String> {
    let all = Vec::from_iter(arguments.commands.iter().flat_map(|text| statements(text)));
    if all.is_empty() || all.iter().any(|sql| tokens(sql).next() == Some(".")) {
        return Err("--each needs SQL statements in -c, and runs no dot commands".to_owned());
    }
    let (selection, mut results) = (arguments.each.select(client)?, BTreeMap::new());
    let outcome = selection.run(
        |client, _| execute(client, &all, arguments.level),
        |name, result| {
            results.extend(result.map(|rows| (name.to_owned(), rows)));
            Ok(())
        },
    );
    for rows in combine(results) {
        let text = arguments.format().lay_out(&rows, Layout::default());
        let text = text.map_err(|error| match &outcome {
            Ok(()) => error,
            Err(failures) => format!("{error}; {failures}"),
        })?;
        terminal::out(&text).map_err(|error| error.to_string())?;
    }
    outcome
}

/// Returns the results that have columns, and at least one.
fn execute(client: &Client, all: &[&str], level: Level) -> Result<Vec<Rows>, String> {
    let mut connection = Connection::new(client.clone(), Env::real());
    let results: Result<Vec<_>, _> = all
        .iter()
        .map(|sql| connection.execute(sql, &[], level))
        .collect();
    let mut results = results.map_err(|error| error.to_string());
    if connection.in_transaction() {
        let rolled_back = connection
            .execute("ROLLBACK", &[], level)
            .map_err(|error| error.to_string());
        let open = "the transaction was rolled back, because it lacks a COMMIT";
        results = results.and(rolled_back).and(Err(open.to_owned()));
    }
    let mut results = results?;
    results.retain(|rows| !rows.columns.is_empty());
    if results.is_empty() {
        results.push(Rows {
            columns: vec!["result".to_owned()],
            values: vec![vec![Value::Text("ok".to_owned())]],
        });
    }
    Ok(results)
}

/// Returns a table for each statement, or several if the databases' columns differ.
fn combine(results: BTreeMap<String, Vec<Rows>>) -> impl Iterator<Item = Rows> {
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    for (name, results) in results {
        for (
            statement,
            Rows {
                columns,
                mut values,
            },
        ) in results.into_iter().enumerate()
        {
            values
                .iter_mut()
                .for_each(|row| row.insert(0, Value::Text(name.clone())));
            tables
                .entry((statement, columns))
                .or_default()
                .extend(values);
        }
    }
    tables.into_iter().map(|((_, mut columns), values)| {
        // In JSON, a column of the same name would hide this one.
        let mut first = "database".to_owned();
        while columns.contains(&first) {
            first.insert(0, '_');
        }
        columns.insert(0, first);
        Rows { columns, values }
    })
}
