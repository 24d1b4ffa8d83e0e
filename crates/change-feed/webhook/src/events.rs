//! Writes the events of a log entry that the configuration selects.

use crate::Webhook;
use regex::Regex;
use sqlrep_changes::encoded::{
    EncodedEntry, EventKind, EventReader, EventWriter, Placement, RowFormat, SchemaEvents,
};
use sqlrep_changes::{ChangesError, json};

/// The part of the configuration that determines the events.
pub(crate) struct Selection {
    table_filter: Option<Regex>,
    schema: bool,
    values: bool,
}

impl Selection {
    pub(crate) fn new(webhook: &Webhook) -> Self {
        Self {
            table_filter: webhook.table_filter.clone(),
            schema: webhook.schema_events,
            values: !webhook.row_ids_only,
        }
    }

    fn includes(&self, table: &str) -> bool {
        let filter = self.table_filter.as_ref();
        filter.is_none_or(|filter| filter.is_match(table))
    }

    /// Writes the selected events. The same entry always yields the same bytes.
    pub(crate) async fn write(
        &self,
        entry: &EncodedEntry,
        writer: &mut EventWriter<'_>,
    ) -> Result<(), ChangesError> {
        let mut reader = EventReader::open(entry)?;
        while let Some((_, kind)) = reader.next_event()? {
            match kind {
                EventKind::Transaction => self.write_transaction(&mut reader, writer).await?,
                EventKind::Replaced => json::replaced_event(writer.begin_event().await),
                EventKind::Gap(reason) => json::gap_event(writer.begin_event().await, reason),
            }
        }
        Ok(())
    }

    async fn write_transaction(
        &self,
        reader: &mut EventReader,
        writer: &mut EventWriter<'_>,
    ) -> Result<(), ChangesError> {
        let schema = SchemaEvents::new(reader)?;
        let includes = |table: &str| self.schema && self.includes(table);
        schema
            .write(Placement::BeforeRows, writer, &includes)
            .await?;
        let changes = schema.decode()?;
        while let Some(table) = reader.next_table()? {
            match (self.includes(&table.name), self.values) {
                (false, _) => {}
                (true, false) => writer.rows(reader, &RowFormat::new(&table, false)).await?,
                (true, true) => writer.joined_rows(reader, &table, &changes).await?,
            }
        }
        schema.write(Placement::AfterRows, writer, &includes).await
    }
}
