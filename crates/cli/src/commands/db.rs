//! `sqlrep db`: lists, creates and changes the databases of a cluster.

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError, check_status, path_segment};
use crate::commands::backups::parse_time;
use crate::commands::migration::{self, MigrateArguments};
use crate::exit::Exit;
use crate::flags::units::Size;
use crate::output::readable::Units;
use crate::output::table::plain;
use crate::output::terminal::{self, escape_control};
use crate::output::waiting;
use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{CellAlignment, Table, presets};
use jiff::Timestamp;
use serde_json::{Value, json};
use sqlrep_service::catalog::Allowance;

pub(crate) const PATH: &str = "/v1/namespaces";

/// Flags of `sqlrep db`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DbArguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Args, Clone, Debug)]
struct Named {
    /// Name of the database
    name: String,

    #[command(flatten)]
    node: NodeAddress,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    /// The default database, the others by name, and then the deleted ones
    Name,
    /// The largest first
    Size,
    /// The closest to its size limit first
    Usage,
}

impl Order {
    fn weight(self, row: &Value) -> f64 {
        let bytes = row["storage_bytes_used"].as_f64().unwrap_or(0.0);
        match (self, row["max_db_size"].as_f64()) {
            (Self::Size, _) => bytes,
            (Self::Usage, Some(limit)) if row["deleted"].is_null() => bytes / limit,
            _ => 0.0,
        }
    }
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the databases, including the deleted ones that can still be brought back
    List {
        /// Print JSON. Default: one line for each database
        #[arg(long)]
        json: bool,

        /// Order of the list. Default: name
        #[arg(long, default_value = "name", hide_default_value = true)]
        sort: Order,

        #[command(flatten)]
        node: NodeAddress,
    },
    /// Create an empty database
    Create {
        #[command(flatten)]
        database: Named,

        /// Size beyond which the database can't grow. Default: no limit
        #[arg(long, value_name = "SIZE")]
        max_size: Option<Size>,
    },
    /// Import the ordinary SQLite files of a directory that the node on this machine has mounted
    Import {
        /// The path that the node has as --mount-dir
        directory: std::path::PathBuf,
    },
    /// Create a copy of a database, or of an earlier state from the continuous backup
    Fork {
        #[command(flatten)]
        database: Named,

        /// Name of the copy
        new_name: String,

        /// Copy the newest state before this time, such as '10m ago' or 2026-01-31T12:00:00Z.
        /// Default: the current state
        #[arg(long, visible_alias = "to", value_name = "TIME", value_parser = parse_time)]
        timestamp: Option<Timestamp>,

        /// Size beyond which the copy can't grow. Default: the limit of the original
        #[arg(long, value_name = "SIZE")]
        max_size: Option<Size>,
    },
    /// Apply the migrations that a database lacks, from a directory of SQL scripts or one script
    Migrate(MigrateArguments),
    /// Rename a database. Its open transactions are rolled back
    Rename {
        #[command(flatten)]
        database: Named,

        /// New name
        new_name: String,
    },
    /// Set the size beyond which a database can't grow
    Limit {
        #[command(flatten)]
        database: Named,

        /// The limit, or 0 for none
        #[arg(value_name = "SIZE")]
        size: Size,
    },
    /// Delete a database. It can be brought back for 24 hours
    Delete(Named),
    /// Bring back a deleted database
    Undelete {
        #[command(flatten)]
        database: Named,

        /// Name under which it returns. Default: its former name
        new_name: Option<String>,

        /// ID of the database, if several had the name. Default: the last one with contents
        #[arg(long)]
        id: Option<String>,
    },
    /// Remove the deleted databases with this name from the nodes now
    Purge(Named),
}

/// A request that changes a database, and the text that reports its success.
struct Change<'a> {
    database: &'a Named,
    method: &'static str,
    /// The path after the database's name.
    path: String,
    body: Value,
    done: String,
}

impl<'a> Change<'a> {
    fn post(
        database: &'a Named,
        (verb, to): (&str, Option<&String>),
        body: Value,
        done: &str,
    ) -> Self {
        let (name, suffix) = (
            &database.name,
            to.map(|to| format!("/{}", path_segment(to))),
        );
        Self {
            database,
            method: "POST",
            path: format!("/{verb}{}", suffix.unwrap_or_default()),
            body,
            done: match to {
                Some(to) => format!("{done} {name:?} as {to:?}."),
                None => format!("{done} {name:?}."),
            },
        }
    }

    fn send(self) -> Result<Exit, Exit> {
        let path = format!("{PATH}/{}{}", path_segment(&self.database.name), self.path);
        let client = self.database.node.client()?.unlimited();
        let sent = waiting::show("waiting for the cluster", || {
            send(&client, self.method, &path, &self.body)
        });
        Ok(terminal::print_result(
            sent.map(|_| format!("{}\n", self.done)),
        ))
    }
}

/// Runs `sqlrep db`.
pub(crate) fn run(arguments: &DbArguments) -> Exit {
    run_action(&arguments.action).unwrap_or_else(|exit| exit)
}

fn run_action(action: &Action) -> Result<Exit, Exit> {
    let bytes = |size: &Option<Size>| size.map(|size| size.0);
    let change = match action {
        Action::List { json, sort, node } => {
            return Ok(terminal::print_result(list(&node.client()?, *sort, *json)));
        }
        Action::Import { directory } => {
            return Ok(crate::commands::mount::import_directory(directory));
        }
        Action::Migrate(arguments) => return migration::run(arguments),
        Action::Create { database, max_size } => {
            let body = json!({ "max_db_size": bytes(max_size) });
            Change::post(database, ("create", None), body, "Created")
        }
        Action::Fork {
            database,
            new_name,
            timestamp,
            max_size,
        } => {
            let timestamp = timestamp.map(|time| time.to_string());
            let body = json!({ "timestamp": timestamp, "max_db_size": bytes(max_size) });
            Change::post(database, ("fork", Some(new_name)), body, "Copied")
        }
        Action::Rename { database, new_name } => {
            Change::post(database, ("rename", Some(new_name)), Value::Null, "Renamed")
        }
        Action::Limit { database, size } => {
            let body = json!({ "max_db_size": size.0 });
            Change::post(
                database,
                ("config", None),
                body,
                "Changed the size limit of",
            )
        }
        Action::Delete(database) => Change {
            database,
            method: "DELETE",
            path: String::new(),
            body: Value::Null,
            done: format!(
                "Deleted {:?}. `sqlrep db undelete` brings it back within 24 hours.",
                database.name
            ),
        },
        Action::Undelete {
            database,
            new_name,
            id,
        } => Change::post(
            database,
            ("undelete", new_name.as_ref()),
            json!({ "id": id }),
            "Brought back",
        ),
        Action::Purge(database) => Change::post(database, ("purge", None), Value::Null, "Purged"),
    };
    change.send()
}

fn send(client: &Client, method: &str, path: &str, body: &Value) -> Result<Value, ClientError> {
    let response = client.send(method, path, body)?;
    let body: Option<Value> = serde_json::from_str(&response.text).ok();
    let error = body.as_ref().and_then(|body| body["error"].as_str());
    match (response.status.as_u16(), error) {
        (404, None) => {
            return Err(ClientError::Rejected(
                "its release has only one database".to_owned(),
            ));
        }
        (500, Some(error)) => return Err(ClientError::Unknown(error.to_owned())),
        _ => check_status(response.status, error.unwrap_or(&response.text))?,
    }
    body.ok_or_else(|| ClientError::Malformed("expected JSON".to_owned()))
}

fn list(client: &Client, order: Order, as_json: bool) -> Result<String, ClientError> {
    let mut all = send(client, "GET", PATH, &Value::Null)?["databases"].take();
    if let Value::Array(rows) = &mut all {
        rows.sort_by(|one, other| order.weight(other).total_cmp(&order.weight(one)));
    }
    if as_json {
        return Ok(format!("{all:#}\n"));
    }
    Ok(format_list(&all, Units::of_stdout()))
}

fn format_list(all: &Value, units: Units) -> String {
    let mut table = Table::new();
    (table.load_style(presets::NOTHING)).set_header(["name", "id", "size", "max_size", "deleted"]);
    for row in all.as_array().into_iter().flatten() {
        let cell = |key: &str| match &row[key] {
            Value::String(text) => escape_control(text),
            Value::Null => "-".to_owned(),
            limit
                if key == "max_db_size"
                    && limit.as_u64().map(Allowance::decode) == Some(Allowance::Reservation)
                    && units == Units::Readable =>
            {
                "importing".to_owned()
            }
            number => match number.as_u64() {
                Some(bytes) if matches!(key, "storage_bytes_used" | "max_db_size") => {
                    units.cell(bytes)
                }
                _ => number.to_string(),
            },
        };
        table.add_row(["name", "id", "storage_bytes_used", "max_db_size", "deleted"].map(cell));
    }
    for column in table.column_iter_mut().skip(2).take(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    plain(&table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_is_named_only_for_a_person() {
        let all = json!([{ "name": "a", "storage_bytes_used": 4096, "max_db_size": 7 }]);
        let words =
            |units| Vec::from_iter(format_list(&all, units).split_whitespace().skip(5)).join(" ");
        assert_eq!(words(Units::Exact), "a - 4096 7 -");
        assert_eq!(words(Units::Readable), "a - 4.0 KiB importing -");
    }
}
