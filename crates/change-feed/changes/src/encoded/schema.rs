//! Writes the schema changes of a transaction before and after its rows.

use super::{EventReader, EventWriter};
use crate::{ChangesError, SchemaChange, order};
use std::collections::BTreeSet;

/// The schema changes of a transaction. They are decoded again for each use, so that a slow
/// consumer doesn't keep them in memory.
pub struct SchemaEvents {
    start: EventReader,
    follows_rows: Vec<bool>,
}

impl SchemaEvents {
    /// Finds the schema changes of the transaction to which `reader` has just moved.
    pub fn new(reader: &EventReader) -> Result<Self, ChangesError> {
        let mut events = Self {
            start: reader.clone(),
            follows_rows: Vec::new(),
        };
        let schema = events.decode()?;
        events.follows_rows = order::follows_rows(&schema, |_| true);
        // The tables with rows take another pass, which few transactions need.
        if events.follows_rows.contains(&true) {
            let (mut reader, mut names) = (reader.clone(), BTreeSet::new());
            while let Some(table) = reader.next_table()? {
                names.insert(table.name);
            }
            events.follows_rows = order::follows_rows(&schema, |name| names.contains(name));
        }
        Ok(events)
    }

    /// Returns all schema changes in their stored order.
    pub fn decode(&self) -> Result<Vec<SchemaChange>, ChangesError> {
        let mut reader = self.start.clone();
        std::iter::from_fn(|| reader.next_schema_change().transpose()).collect()
    }

    /// Writes the changes at `placement` whose tables `includes` selects.
    pub async fn write(
        &self,
        placement: Placement,
        writer: &mut EventWriter<'_>,
        includes: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), ChangesError> {
        let mut reader = self.start.clone();
        for follows in &self.follows_rows {
            if let Some(change) = reader.next_schema_change()?
                && *follows == (placement == Placement::AfterRows)
            {
                writer.schema_change(&change, includes).await;
            }
        }
        Ok(())
    }
}

/// Where a schema change appears among the events of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Placement {
    /// Before the first row.
    BeforeRows,
    /// After the last row.
    AfterRows,
}
