//! VACUUM initiated by the server, which must not change anything that a client can see.
//!
//! SQLite's VACUUM renumbers the rows of a table that has neither a primary key nor an index. A
//! database with such a table is compacted on a copy instead. A concurrent write causes that copy
//! to be discarded.

use super::failed;
use crate::Node;
use crate::service::NodeService;
use sqlrep_core::Retry;
use sqlrep_service::{Database, FileError, QueryOptions, WriteOptions};
use sqlrep_sql::{Outcome, Request};

/// Finds a table whose rows VACUUM would renumber.
const RENUMBERED_TABLE: &str = r"
    SELECT name FROM sqlite_schema AS t
    WHERE type = 'table' AND rootpage > 0 AND name NOT LIKE 'sqlite\_%' ESCAPE '\'
      AND NOT EXISTS (SELECT 1 FROM pragma_table_info(t.name) WHERE pk > 0)
      AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))
    LIMIT 1";

impl Node {
    /// Compacts the cluster's database like `VACUUM`, but preserves the rowids of all tables.
    ///
    /// # Errors
    ///
    /// Nothing has changed unless the error is [`FileError::Unknown`]. If a table has neither a
    /// primary key nor an index, a concurrent write makes the call fail.
    pub async fn vacuum(&self) -> Result<(), FileError> {
        Box::pin(self.service.vacuum()).await
    }
}

impl NodeService {
    async fn vacuum(&self) -> Result<(), FileError> {
        let query = Request::query(RENUMBERED_TABLE);
        let found = self.query(query, QueryOptions::linearizable()).await;
        match found.map_err(failed)?.reply.outcomes.pop() {
            Some(Outcome::Rows(rows)) if rows.values.is_empty() => self.vacuum_in_place().await,
            Some(Outcome::Failed(error)) => Err(failed(error)),
            _ => match self.replace_with_compacted_copy().await {
                Err(FileError::Conflict) => Err(failed(
                    "the database was modified during the VACUUM; give every table a primary key \
                     or an index so that VACUUM can run between writes without changing rowids",
                )),
                result => result,
            },
        }
    }

    async fn vacuum_in_place(&self) -> Result<(), FileError> {
        let request = Request::execute("VACUUM");
        match self.execute(request, WriteOptions::default()).await {
            Ok(mut response) => match response.reply.outcomes.pop() {
                Some(Outcome::Failed(error)) => Err(failed(error)),
                _ => Ok(()),
            },
            Err(error) if error.retry() == Retry::Safe => Err(failed(error)),
            Err(error) => Err(FileError::Unknown(error.to_string())),
        }
    }
}
