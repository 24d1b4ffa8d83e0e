//! `.import FILE TABLE`: inserts the rows of a CSV or TSV file through the shell's connection.
//!
//! | file | method |
//! | --- | --- |
//! | one batch | one transaction |
//! | larger, for a new table | batches fill a staging table, which is then renamed |
//! | up to 32 MiB, for an existing table | one transaction inserts the batches |
//! | larger, or if that fails | batches fill a staging table, which one transaction copies |
//!
//! A copy replicates every row twice, but other clients can write between the batches of a staging
//! table. They never wait for the file, and for only a few seconds if the network is slow.
//!
//! Invariant: a failed import changes nothing, unless the copy exceeds the cluster's limits for one
//! transaction. The rows are then copied in several transactions, after a warning, and an error
//! reports which rows were imported.

mod arguments;
mod batches;
mod columns;
mod database;
mod error;
mod insert;
mod names;
mod review;

pub(super) use arguments::Import;
pub(super) use database::Database;

use super::error::ShellError;
use crate::output::progress::Progress;
use batches::{Batch, Batches};
use columns::Mapping;
use error::{file_error, with_prefix};
use insert::{Insert, Source};
use rusqlite::types::Value;
use sqlrep_lexer::quote;
use sqlrep_script::{Table, TableOptions};
use std::fs::File;
use std::io::Read;

/// Size of the rows in one request. It is well below the smallest default request limit, 1 MiB.
const BATCH_BYTES: usize = 256 << 10;

/// Maximum number of batches that are held in memory, to be inserted without a staging table.
const HELD_BATCHES_MAX: usize = 128;

impl Import {
    pub(super) fn run(&self, database: &mut impl Database) -> Result<(), ShellError> {
        let mut import = || {
            let file = File::open(&self.file)?;
            let progress = Progress::new("sent", Some(file.metadata()?.len()));
            self.run_on(database, file, progress, BATCH_BYTES)
        };
        import().map_err(|error| with_prefix(&self.file.display().to_string(), error))
    }

    fn run_on(
        &self,
        database: &mut impl Database,
        file: impl Read,
        progress: Progress,
        batch_bytes: usize,
    ) -> Result<(), ShellError> {
        let mut options = TableOptions::default();
        options.skip_lines = self.skip;
        options.delimiter = self.delimiter;
        options.no_quotes = self.no_quotes;
        options.encoding = self.encoding;
        let mut table = Table::with_options(file, options).map_err(file_error)?;
        let mapping = Mapping::find(database, self, &mut table)?;
        let mut batches = Batches::new(table, &mapping, progress, batch_bytes);
        let is_direct = mapping.definition.is_none() && database.supports_transactions();
        let held = batches.read_ahead(if is_direct { HELD_BATCHES_MAX } else { 1 })?;
        let lines = batches.lines();
        let is_whole = held.last().is_some_and(|batch| batch.is_last);
        if let ([only], true) = (&held[..], is_whole) {
            let insert = Insert::new(&self.table, &mapping, Source::Batch(&only.json));
            insert.atomically(database, lines)?;
        } else if !(is_whole && insert::try_batches(database, &self.table, &mapping, &held, lines)?)
        {
            warn_about_staging_tables(database)?;
            let staging = format!("_import_{:016x}", database.random());
            let imported = self.run_staged(database, &staging, &mapping, held, &mut batches);
            if let Err(error) = database.run(&format!("DROP TABLE IF EXISTS {staging}"), &[]) {
                database.warn(&format!("failed to drop the table {staging}: {error}"));
            }
            imported?;
        }
        if mapping.may_have_title {
            database.warn(&format!(
                "the first row names no column of {}, so it was imported as data",
                self.table
            ));
        }
        for warning in &mapping.warnings {
            database.warn(warning);
        }
        for warning in batches.review().warnings() {
            database.warn(&warning);
        }
        Ok(())
    }

    fn run_staged(
        &self,
        database: &mut impl Database,
        staging: &str,
        mapping: &Mapping,
        held: Vec<Batch>,
        batches: &mut Batches<'_, impl Read>,
    ) -> Result<(), ShellError> {
        let will_rename = match &mapping.definition {
            Some(definition) => create_if_renamable(database, staging, definition)?,
            None => false,
        };
        if !will_rename {
            database.run(&Source::create_staging(staging), &[])?;
        }
        let mut held = held.into_iter();
        loop {
            let batch = held.next().map_or_else(|| batches.next_batch(), Ok)?;
            let source = Source::Batch(&batch.json);
            match will_rename {
                true => Insert::new(staging, mapping, source).run(database, batches.lines())?,
                false => source.append_to_staging(database, staging)?,
            }
            if batch.is_last {
                break;
            }
        }
        if will_rename {
            let rename = format!("ALTER TABLE {staging} RENAME TO {}", quote(&self.table));
            return database.run(&rename, &[]).map(drop);
        }
        let insert = Insert::new(&self.table, mapping, Source::Staging(staging));
        insert.in_few_transactions(database, batches.lines(), batches.count())
    }
}

/// Names the staging tables of other imports. They aren't dropped, because those imports may still
/// be running.
fn warn_about_staging_tables(database: &mut impl Database) -> Result<(), ShellError> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB ?";
    let pattern = format!("_import_{}*", "[0-9a-f]".repeat(16));
    for row in database.run(sql, &[&pattern])?.values {
        if let [Value::Text(name)] = &row[..] {
            database.warn(&format!(
                "the table {name} belongs to another import; drop it if that import was interrupted"
            ));
        }
    }
    Ok(())
}

/// Creates a table, unless it couldn't be renamed later. SQLite rejects every rename while a view
/// or trigger refers to a missing table, such as the one that is being imported.
fn create_if_renamable(
    database: &mut impl Database,
    name: &str,
    definition: &str,
) -> Result<bool, ShellError> {
    database.run(&format!("CREATE TABLE {name}_new {definition}"), &[])?;
    match database.run(&format!("ALTER TABLE {name}_new RENAME TO {name}"), &[]) {
        Ok(_) => Ok(true),
        Err(ShellError::Sql(_)) => {
            database.run(&format!("DROP TABLE {name}_new"), &[])?;
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
