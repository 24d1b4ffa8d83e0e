//! Writes the rows of a table, with an update for each row that a rebuild has renumbered.

use super::reader::Row;
use super::{EventReader, EventWriter, RowFormat};
use crate::codec::Decoded;
use crate::order::{RowImage, Step, Survey};
use crate::{ChangesError, SchemaChange, Table};

impl EventWriter<'_> {
    /// Like [`rows`](Self::rows) with values, but joins the delete and the insert of a renumbered
    /// row. `schema` are the transaction's schema changes.
    ///
    /// # Errors
    ///
    /// Fails if the rows can't be read.
    pub async fn joined_rows(
        &mut self,
        reader: &mut EventReader,
        table: &Table,
        schema: &[SchemaChange],
    ) -> Result<(), ChangesError> {
        let format = RowFormat::new(table, true);
        let Some(mut renumbering) = survey(reader.clone())?.finish(table, schema) else {
            return self.rows(reader, &format).await;
        };
        while let Some(row) = reader.next_row()? {
            renumbering.observe(row.offset, &reader.decode(&row)?);
        }
        for step in renumbering.steps() {
            let (old, new) = match step {
                Step::Row(offset) => reader.row_at(offset).map(|row| (row, row))?,
                Step::Move(from, to) => (locate(reader, from)?, locate(reader, to)?),
            };
            self.row(reader, &format, old, new).await?;
        }
        Ok(())
    }
}

fn survey(mut reader: EventReader) -> Decoded<Survey> {
    let mut survey = Survey::default();
    // Deletes come first, and no row is renumbered without one.
    let is_delete = |row: &Row| row.rowid.is_some() && row.images[1].is_none();
    let mut next = reader.next_row()?.filter(is_delete);
    while let Some(Row { rowid, images, .. }) = next {
        survey.observe(rowid, images[0].is_some(), images[1].is_some());
        next = reader.next_row()?;
    }
    Ok(survey)
}

/// Returns a row that has `image` both before and after.
fn locate(reader: &mut EventReader, image: RowImage) -> Decoded<Row> {
    let row = reader.row_at(image.handle)?;
    Ok(Row {
        rowid: Some(image.rowid),
        images: [row.images[0].or(row.images[1]); 2],
        ..row
    })
}
