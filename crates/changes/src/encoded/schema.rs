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

#[allow(clippy::missing_errors_doc, reason = "see `EventReader`")]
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

    /// Writes the changes of the included tables that precede the rows.
    pub async fn write_leading(
        &self,
        writer: &mut EventWriter<'_>,
        includes: &Includes<'_>,
    ) -> Result<(), ChangesError> {
        self.write(false, writer, includes).await
    }

    /// Writes the changes of the included tables that follow the rows.
    pub async fn write_trailing(
        &self,
        writer: &mut EventWriter<'_>,
        includes: &Includes<'_>,
    ) -> Result<(), ChangesError> {
        self.write(true, writer, includes).await
    }

    async fn write(
        &self,
        is_after_rows: bool,
        writer: &mut EventWriter<'_>,
        includes: &Includes<'_>,
    ) -> Result<(), ChangesError> {
        let mut reader = self.start.clone();
        for follows in &self.follows_rows {
            if let Some(change) = reader.next_schema_change()?
                && *follows == is_after_rows
            {
                writer.schema_change(&change, includes).await;
            }
        }
        Ok(())
    }
}

/// Returns whether the table with this name is selected.
type Includes<'a> = dyn Fn(&str) -> bool + Sync + 'a;
