//! The pragmas that the extension handles in place of SQLite.
//!
//! SQLite uses such a pragma's result as the name of its column too.

use sqlrep_pages_wire::Level;

use crate::client::Client;
use crate::error::Error;

const ROLLBACK_MODES: [&str; 5] = ["delete", "truncate", "persist", "memory", "off"];

/// One connection's state for its pragmas.
#[derive(Default)]
pub(crate) struct Pragmas {
    reports_exclusive: bool,
    last_error: Option<String>,
}

impl Pragmas {
    pub(crate) fn record_error(&mut self, error: &Error) {
        self.last_error = Some(error.to_string());
    }

    /// Returns the result of a pragma, or `None` to let SQLite run it.
    pub(crate) fn run(
        &mut self,
        client: &mut Client,
        name: &str,
        value: Option<&str>,
    ) -> Option<String> {
        let value = value.map(str::to_ascii_lowercase);
        match (name.to_ascii_lowercase().as_str(), value.as_deref()) {
            ("sqlrep_status", _) => Some(self.status(client)),
            // Readers and the writer already run concurrently, which is what WAL mode is for.
            ("journal_mode", value) => client.database.with(|database| {
                match value {
                    Some("wal") => database.reports_wal = true,
                    Some(mode) if ROLLBACK_MODES.contains(&mode) => database.reports_wal = false,
                    _ => {}
                }
                database.reports_wal.then(|| "wal".into())
            }),
            // In exclusive mode, SQLite would keep reading one state forever.
            ("locking_mode", value) => {
                match value {
                    Some("exclusive") => self.reports_exclusive = true,
                    Some("normal") => self.reports_exclusive = false,
                    _ => {}
                }
                self.reports_exclusive.then(|| "exclusive".into())
            }
            // SQLite would remember another size, and every later VACUUM would fail.
            ("page_size", Some(requested)) => {
                let actual = client.welcome.as_ref()?.page_size.to_string();
                (requested != actual).then_some(actual)
            }
            _ => None,
        }
    }

    fn status(&self, client: &mut Client) -> String {
        let node = client.status();
        let node = node.unwrap_or_else(|error| format!("node_error: {error}"));
        let level = match client.marker.level {
            Level::Linearizable => "linearizable",
            Level::Local => "none",
        };
        format!(
            "last_error: {}\nsocket: {}\nlevel: {level}\ncached_pages: {}\n{}",
            self.last_error.as_deref().unwrap_or("none"),
            client.marker.socket.display(),
            client.database.with(|database| database.cache.len()),
            node.trim_end(),
        )
    }
}
