//! Turns a batch of the feed into the messages that one stream sends.

use super::message;
use super::request::TableFilter;
use sqlrep_changes::{Cursor, Event, GapReason, Position, Record, Value};
use sqlrep_service::ChangeBatch;
use std::sync::Arc;

/// Size of the decoded values above which a batch counts as large.
const LARGE_BYTES: usize = 512 << 10;

/// The messages of one batch.
pub(super) struct Chunk {
    pub(super) text: Vec<u8>,
    /// The stream's cursor after these messages.
    pub(super) cursor: Cursor,
    pub(super) is_last: bool,
}

/// The state of a stream that determines its next messages.
pub(super) struct Renderer {
    pub(super) tables: Arc<TableFilter>,
    pub(super) cursor: Cursor,
    pub(super) until: Option<Position>,
    pub(super) is_heartbeat_due: bool,
}

/// Returns whether a batch is large enough that rendering or freeing it would delay other clients.
pub(super) fn is_large(batch: &ChangeBatch) -> bool {
    let tables = batch.records.iter().flat_map(|record| match &record.event {
        Event::Transaction(transaction) => &transaction.tables[..],
        _ => &[],
    });
    let rows = tables.flat_map(|table| &table.rows);
    let mut values = rows.flat_map(|row| row.before.iter().chain(&row.after).flatten());
    let mut bytes = 0;
    values.any(|value| {
        bytes += size_of::<Value>();
        if let Value::Text(content) | Value::Blob(content) = value {
            bytes += content.len();
        } else if let Value::PartialBlob { ranges, .. } = value {
            bytes += ranges.iter().map(|(_, part)| part.len()).sum::<usize>();
        }
        bytes > LARGE_BYTES
    })
}

impl Renderer {
    pub(super) fn render(&self, batch: ChangeBatch) -> Chunk {
        let at = |position| Cursor {
            position,
            cluster: batch.next.cluster,
        };
        let (mut text, mut passed) = (Vec::new(), self.cursor.position);
        for record in batch.records {
            if self.is_past_end(&record, passed) {
                break;
            }
            passed = record.position;
            message::record(&mut text, &record, at(passed), &self.tables);
        }
        let reached_end = self.until.filter(|until| *until <= batch.next.position);
        let cursor = reached_end.map_or(batch.next, |until| at(until.max(passed)));
        if reached_end.is_some() {
            message::position(&mut text, "end", cursor);
        } else if text.is_empty() && self.is_heartbeat_due {
            message::position(&mut text, "heartbeat", cursor);
        }
        Chunk {
            text,
            cursor,
            is_last: reached_end.is_some(),
        }
    }

    /// Returns whether a record says nothing about the changes up to the end of the stream. A gap
    /// can reach back to `previous`, the position of the event before it.
    fn is_past_end(&self, record: &Record, previous: Position) -> bool {
        let Some(until) = self.until else {
            return false;
        };
        match record.event {
            Event::Gap(GapReason::OtherHistory) => false,
            Event::Gap(GapReason::TooLarge | GapReason::CaptureFailed)
            | Event::Transaction(_)
            | Event::Replaced => record.position > until,
            Event::Gap(_) => previous >= until,
        }
    }
}
