//! Turns the feed's entries into the elements of `payload`.
//!
//! The text of a large element isn't kept. It is rendered once to find its length, because many
//! receivers need `Content-Length`, and again whenever it is sent.

use crate::events::Selection;
use bytes::Bytes;
use sqlrep_changes::encoded::{
    Chunks, EncodedBatch, EncodedEntry, EventKind, EventReader, EventWriter,
};
use sqlrep_changes::{ChangesError, Cursor, GapReason, Position, json};
use sqlrep_env::UnixMillis;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum size of the text that is kept for the elements of one batch.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The JSON of an element.
#[derive(Clone)]
pub(crate) enum Text {
    Kept(Bytes),
    Deferred(Deferred),
}

/// An element that is rendered on demand.
#[derive(Clone)]
pub(crate) struct Deferred {
    /// The cursor from which the feed returns the element's events again.
    pub(crate) from: Cursor,
    pub(crate) render_time: Duration,
    size: usize,
    entries: Arc<[EncodedEntry]>,
    selection: Arc<Selection>,
}

impl Deferred {
    /// Renders the element. The text is empty if no event is selected.
    pub(crate) fn chunks(&self) -> Chunks {
        let (entries, selection) = (self.entries.clone(), self.selection.clone());
        Chunks::new(|mut out| async move {
            let head = head(entries[0].index(), entries[0].timestamp_millis());
            let mut writer = EventWriter::new(&mut out, head, false);
            for entry in &*entries {
                selection.write(entry, &mut writer).await?;
            }
            if writer.has_events() {
                out.text.extend_from_slice(b"]}");
            }
            Ok(out)
        })
    }

    /// Finds the element's size. Keeps its text if that fits in `room`, which is then reduced.
    fn measure(mut self, room: &mut usize) -> Result<Text, ChangesError> {
        let (began, mut kept) = (Instant::now(), Vec::new());
        for chunk in self.chunks() {
            let text = chunk?.text;
            self.size += text.len();
            if self.size <= *room {
                kept.push(text);
            }
        }
        if self.size > *room {
            self.render_time = began.elapsed();
            return Ok(Text::Deferred(self));
        }
        *room -= self.size;
        Ok(Text::Kept(kept.concat().into()))
    }
}

impl Text {
    pub(crate) const fn size(&self) -> usize {
        match self {
            Self::Kept(bytes) => bytes.len(),
            Self::Deferred(deferred) => deferred.size,
        }
    }

    pub(crate) const fn deferred(&self) -> Option<&Deferred> {
        match self {
            Self::Kept(_) => None,
            Self::Deferred(deferred) => Some(deferred),
        }
    }
}

fn head(index: u64, millis: u64) -> Vec<u8> {
    format!(r#"{{"index":{index},"commit_timestamp":{millis},"events":["#).into_bytes()
}

/// One element of `payload`, normally with the events of one log entry.
pub(crate) struct Element {
    /// The cursor after the element's events.
    pub(crate) cursor: Cursor,
    pub(crate) time: UnixMillis,
    pub(crate) text: Text,
    /// Whether the element announces that the log indexes belong to a new history.
    pub(crate) restarts_indexes: bool,
}

impl Element {
    pub(crate) fn gap(index: u64, cursor: Cursor, time: UnixMillis, reason: GapReason) -> Self {
        let mut text = head(index, time.0);
        json::gap_event(&mut text, reason);
        text.extend_from_slice(b"]}");
        Self {
            cursor,
            time,
            text: Text::Kept(text.into()),
            restarts_indexes: reason == GapReason::OtherHistory,
        }
    }

    /// Returns the elements of the batch that follows `from`. `newest_index` is the log index of
    /// the feed's newest event. The call may read from the disk.
    pub(crate) fn of_batch(
        batch: &EncodedBatch,
        mut from: Cursor,
        selection: &Arc<Selection>,
        newest_index: u64,
    ) -> Result<Vec<Self>, ChangesError> {
        let cursor = |position| Cursor {
            position,
            ..batch.next
        };
        // The gap's own position may precede what the receiver has seen. A much higher index would
        // make a receiver that doesn't know gaps drop everything from now on.
        let restart_index = from.position.index.saturating_add(1).max(newest_index);
        let (mut elements, mut room) = (Vec::new(), KEPT_BYTES_MAX);
        for same_index in batch.entries.chunk_by(|a, b| a.index() == b.index()) {
            let (mut entries, time) = (Vec::new(), UnixMillis(same_index[0].timestamp_millis()));
            for entry in same_index {
                if let Some(position) = report_gaps(entry)? {
                    from = cursor(position);
                    let reason = GapReason::OtherHistory;
                    elements.push(Self::gap(restart_index, from, time, reason));
                } else {
                    entries.push(entry.clone());
                }
            }
            let Some(index) = entries.first().map(EncodedEntry::index) else {
                continue;
            };
            let deferred = Deferred {
                from,
                render_time: Duration::ZERO,
                size: 0,
                entries: entries.into(),
                selection: selection.clone(),
            };
            from = cursor(Position::end_of(index));
            let text = deferred.measure(&mut room)?;
            elements.extend((text.size() > 0).then_some(Self {
                cursor: from,
                time,
                text,
                restarts_indexes: false,
            }));
        }
        Ok(elements)
    }
}

/// Logs the gaps of an entry. Returns the position of a gap that begins a new history, which is
/// always an entry of its own.
fn report_gaps(entry: &EncodedEntry) -> Result<Option<Position>, ChangesError> {
    let mut reader = EventReader::open(entry)?;
    while let Some((position, kind)) = reader.next_event()? {
        if let EventKind::Gap(reason) = kind {
            tracing::warn!(
                index = position.index,
                reason = reason.message(),
                "the webhook has missed changes; sending a gap"
            );
            if reason == GapReason::OtherHistory {
                return Ok(Some(position));
            }
        }
    }
    Ok(None)
}
