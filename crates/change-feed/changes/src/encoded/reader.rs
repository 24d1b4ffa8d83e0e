//! Walks the events of an entry, and decodes only what the caller requests.

use super::EncodedEntry;
use super::extent::Input;
use crate::codec::{BLOB, Decoded, PARTIAL_BLOB, TEXT, malformed};
use crate::{ChangesError, GapReason, Position, RowChange, SchemaChange, Table};

/// An [`Event`](crate::Event) without its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A transaction, whose changes the reader returns next.
    Transaction,
    /// A load replaced the database.
    Replaced,
    /// Changes are missing.
    Gap(GapReason),
}

/// The location of a row change in its entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) offset: usize,
    pub(super) rowid: Option<i64>,
    /// The offsets of the first value before and after the change.
    pub(super) images: [Option<usize>; 2],
}

/// A cursor over the events of an entry, their tables and their rows. Moving to the next event or
/// table skips the rest of the current one.
///
/// Every method fails if the entry is malformed, or if its file can no longer be read.
#[derive(Clone)]
pub struct EventReader {
    pub(super) input: Input,
    next: Position,
    after: Option<Position>,
    events_left: usize,
    event_end: usize,
    /// The offset of the next schema change, table or row.
    resume_at: usize,
    schema_left: usize,
    /// `None` until the schema changes have been passed.
    tables_left: Option<usize>,
    rows_left: usize,
    columns: usize,
}

impl EventReader {
    /// Creates a reader that is before the first event of `entry`.
    pub fn open(entry: &EncodedEntry) -> Result<Self, ChangesError> {
        let mut input = Input::new(entry.items.clone());
        input.parse(|input| input.format())?;
        Ok(Self {
            events_left: input.length()?,
            event_end: input.at,
            input,
            next: entry.first,
            after: entry.after,
            resume_at: 0,
            schema_left: 0,
            tables_left: Some(0),
            rows_left: 0,
            columns: 0,
        })
    }

    /// Moves to the next event.
    pub fn next_event(&mut self) -> Result<Option<(Position, EventKind)>, ChangesError> {
        (self.schema_left, self.tables_left, self.rows_left) = (0, Some(0), 0);
        let input = &mut self.input;
        while self.events_left > 0 {
            self.events_left -= 1;
            let position = self.next;
            self.next.sequence = position.sequence.saturating_add(1);
            input.at = self.event_end;
            let kind = input.parse(|input| input.event_kind())?;
            self.event_end = match kind {
                EventKind::Transaction => input.string_end()?,
                EventKind::Replaced | EventKind::Gap(_) => input.at,
            };
            if Some(position) <= self.after {
                continue;
            }
            if kind == EventKind::Transaction {
                input.parse(|input| input.format())?;
                (self.schema_left, self.tables_left) = (input.length()?, None);
                self.resume_at = input.at;
            }
            return Ok(Some((position, kind)));
        }
        Ok(None)
    }

    /// Returns the next schema change of the current transaction.
    pub fn next_schema_change(&mut self) -> Result<Option<SchemaChange>, ChangesError> {
        if self.schema_left == 0 {
            return Ok(None);
        }
        self.input.at = self.resume_at;
        let change = self.input.parse(|input| input.schema_change())?;
        (self.schema_left, self.resume_at) = (self.schema_left - 1, self.input.at);
        Ok(Some(change))
    }

    /// Moves to the next table of the current transaction.
    pub fn next_table(&mut self) -> Result<Option<Table>, ChangesError> {
        // Rows have no length, so they are scanned, but only if another table follows them.
        if self.tables_left == Some(0) {
            return Ok(None);
        }
        while self.next_schema_change()?.is_some() {}
        while self.next_row()?.is_some() {}
        self.input.at = self.resume_at;
        let left = self.tables_left.map_or_else(|| self.input.length(), Ok)?;
        self.tables_left = Some(left.saturating_sub(1));
        if left == 0 {
            return Ok(None);
        }
        let table = self.input.parse(|input| input.table())?;
        (self.columns, self.rows_left) = (table.columns.len(), self.input.length()?);
        self.resume_at = self.input.at;
        Ok(Some(table))
    }

    /// Returns the next row of the current table.
    pub(super) fn next_row(&mut self) -> Result<Option<Row>, ChangesError> {
        if self.rows_left == 0 {
            return Ok(None);
        }
        let row = self.row_at(self.resume_at)?;
        (self.rows_left, self.resume_at) = (self.rows_left - 1, self.input.at);
        Ok(Some(row))
    }

    /// Returns an earlier row of the current table again.
    pub(super) fn row_at(&mut self, offset: usize) -> Result<Row, ChangesError> {
        let input = &mut self.input;
        input.at = offset.min(self.event_end);
        let rowid = input.parse(|input| input.option(|input| input.signed()))?;
        let mut images = [None; 2];
        for image in &mut images {
            match input.parse(|input| input.option(|input| input.unsigned()))? {
                None => continue,
                Some(count) if count == self.columns as u64 => *image = Some(input.at),
                Some(_) => return Err(malformed("a row doesn't have its table's columns")),
            }
            for _ in 0..self.columns {
                skip_value(input)?;
            }
        }
        if images == [None; 2] || input.at > self.event_end {
            return Err(malformed("a row change is incomplete"));
        }
        Ok(Row {
            offset,
            rowid,
            images,
        })
    }

    /// Decodes a row of the current table.
    pub(super) fn decode(&mut self, row: &Row) -> Result<RowChange, ChangesError> {
        self.input.at = row.offset;
        self.input.parse(|input| input.row(self.columns))
    }
}

pub(super) fn skip_value(input: &mut Input) -> Decoded<()> {
    if input.parse(|input| input.scalar())?.is_some() {
        return Ok(());
    }
    match input.byte()? {
        TEXT | BLOB => input.at = input.string_end()?,
        PARTIAL_BLOB => {
            input.unsigned()?;
            for _ in 0..input.length()? {
                input.unsigned()?;
                input.at = input.string_end()?;
            }
        }
        other => return Err(malformed(format!("unknown storage class {other}"))),
    }
    Ok(())
}
