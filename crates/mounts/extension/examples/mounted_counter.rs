//! Increments a counter on a mount with rusqlite. Arguments: database, count.
//!
//! `cargo xtask apps` creates the tables, and runs this program next to those in `tests/apps`.

use rusqlite::{Connection, TransactionBehavior};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    sqlrep_extension::register()?;

    let arguments: Vec<String> = std::env::args().collect();
    let mut database = Connection::open(&arguments[1])?;
    database.busy_timeout(Duration::from_secs(60))?;
    for _ in 0..arguments[2].parse::<u32>()? {
        let transaction = database.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let value: i64 = transaction.query_row("SELECT n FROM counter", [], |row| row.get(0))?;
        transaction.execute("UPDATE counter SET n = ?", [value + 1])?;
        transaction.execute("INSERT INTO increments VALUES (?, 'Rust')", [value])?;
        transaction.commit()?;
    }
    Ok(())
}
