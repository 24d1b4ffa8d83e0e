//! Turns a batch of the feed into the messages that one stream sends.

use super::message;
use super::request::TableFilter;
use sqlrep_changes::encoded::{EncodedBatch, EventKind, EventReader, Output};
use sqlrep_changes::{ChangesError, Cursor, GapReason, Position};
use std::sync::Arc;

/// The state of a stream that determines its next messages.
pub(super) struct Renderer {
    pub(super) tables: Arc<TableFilter>,
    pub(super) cursor: Cursor,
    pub(super) until: Option<Position>,
    pub(super) is_heartbeat_due: bool,
}

impl Renderer {
    /// Writes the messages of a batch, and marks the stream's position after each of them.
    pub(super) async fn render(
        self,
        batch: EncodedBatch,
        mut out: Output,
    ) -> Result<Output, ChangesError> {
        let at = |position| Cursor {
            position,
            cluster: batch.next.cluster,
        };
        let (mut passed, mut has_messages) = (self.cursor.position, false);
        'batch: for entry in &batch.entries {
            let (mut reader, time) = (EventReader::open(entry)?, entry.timestamp_millis());
            while let Some((position, kind)) = reader.next_event()? {
                if self.is_past_end(position, kind, passed) {
                    break 'batch;
                }
                passed = position;
                let head = message::event_head(kind, at(position), time);
                if message::event(&mut out, head, kind, &mut reader, &self.tables).await? {
                    has_messages = true;
                    out.mark(position);
                    out.yield_if_full().await;
                }
            }
        }
        let reached_end = self.until.filter(|until| *until <= batch.next.position);
        let cursor = reached_end.map_or(batch.next, |until| at(until.max(passed)));
        if reached_end.is_some() {
            message::position(&mut out.text, "end", cursor);
        } else if !has_messages && self.is_heartbeat_due {
            message::position(&mut out.text, "heartbeat", cursor);
        }
        out.mark(cursor.position);
        Ok(out)
    }

    /// Returns whether an event says nothing about the changes up to the end of the stream. A gap
    /// can reach back to `previous`, the position of the event before it.
    fn is_past_end(&self, position: Position, kind: EventKind, previous: Position) -> bool {
        let Some(until) = self.until else {
            return false;
        };
        match kind {
            EventKind::Gap(GapReason::OtherHistory) => false,
            EventKind::Gap(GapReason::TooLarge | GapReason::CaptureFailed)
            | EventKind::Transaction
            | EventKind::Replaced => position > until,
            EventKind::Gap(_) => previous >= until,
        }
    }
}
