//! Turns the feed's records into the elements of `payload`, and groups the elements into bodies.

use crate::Webhook;
use bytes::Bytes;
use sqlrep_changes::json::{self, Selection};
use sqlrep_changes::{Cursor, Event, GapReason, Position, Record};
use sqlrep_env::UnixMillis;
use sqlrep_service::ChangeBatch;
use std::collections::VecDeque;

/// Size limit for the elements of a body. A larger element is sent alone, because a receiver that
/// drops duplicates by index would drop the second part of a split element.
pub(crate) const BODY_BYTES_MAX: usize = 1_000_000;

/// One element of `payload`, normally with the events of one log entry.
struct Element {
    /// The cursor after the element's events.
    cursor: Cursor,
    time: UnixMillis,
    json: Vec<u8>,
    /// Whether the element announces that the log indexes belong to a new history.
    restarts_indexes: bool,
}

impl Element {
    /// Renders an element, or returns `None` if `write_events` writes nothing.
    fn new(
        index: u64,
        cursor: Cursor,
        time: UnixMillis,
        write_events: impl FnOnce(&mut Vec<u8>),
    ) -> Option<Self> {
        let millis = time.0;
        let head = format!(r#"{{"index":{index},"commit_timestamp":{millis},"events":["#);
        let (empty, mut json) = (head.len(), head.into_bytes());
        write_events(&mut json);
        (json.len() > empty).then(|| {
            json.extend_from_slice(b"]}");
            Self {
                cursor,
                time,
                json,
                restarts_indexes: false,
            }
        })
    }

    fn gap(index: u64, cursor: Cursor, time: UnixMillis, reason: GapReason) -> Self {
        let element = Self::new(index, cursor, time, |out| json::gap_event(out, reason));
        Self {
            restarts_indexes: reason == GapReason::OtherHistory,
            ..element.expect("a gap is an event")
        }
    }
}

/// The events that have been read from the feed but not delivered. The caller reads only while the
/// next body isn't full, which bounds the size.
pub(crate) struct Outbox<'a> {
    webhook: &'a Webhook,
    /// The start of every body, up to the first element.
    head: Vec<u8>,
    /// The cursor for the next read.
    next: Cursor,
    elements: VecDeque<Element>,
    /// Number of elements at the front that report dropped bodies. These elements don't
    /// count toward the limits of a body.
    carried: usize,
}

/// The body of a request, which contains the oldest elements of the outbox.
pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    elements: usize,
}

impl<'a> Outbox<'a> {
    pub(crate) fn new(webhook: &'a Webhook, node_id: &str, next: Cursor) -> Self {
        let mut head = vec![b'{'];
        if let Some(service_id) = &webhook.service_id {
            head.extend_from_slice(b"\"service_id\":");
            json::string(&mut head, service_id);
            head.push(b',');
        }
        head.extend_from_slice(b"\"node_id\":");
        json::string(&mut head, node_id);
        head.extend_from_slice(b",\"payload\":[");
        Self {
            webhook,
            head,
            next,
            elements: VecDeque::new(),
            carried: 0,
        }
    }

    /// Returns the cursor for the next read.
    pub(crate) fn next(&self) -> Cursor {
        self.next
    }

    /// Returns the time of the oldest element, or `None` if the outbox is empty.
    pub(crate) fn oldest(&self) -> Option<UnixMillis> {
        self.elements.front().map(|element| element.time)
    }

    /// Returns whether a body has been given up since the last delivery.
    pub(crate) fn owes_gap(&self) -> bool {
        self.carried > 0
    }

    /// Adds the events that the configuration selects. `newest_index` returns the log index of the
    /// feed's newest event.
    pub(crate) fn push(&mut self, batch: &ChangeBatch, newest_index: impl Fn() -> u64) {
        let restarts = |record: &Record| record.event == Event::Gap(GapReason::OtherHistory);
        let is_same_element =
            |a: &Record, b: &Record| a.position.index == b.position.index && !restarts(a);
        let cursor = |position| Cursor {
            position,
            ..batch.next
        };
        for records in batch.records.chunk_by(is_same_element) {
            let first = &records[0];
            let time = UnixMillis(first.timestamp_millis);
            let element = if restarts(first) {
                // The gap's own position may precede what the receiver has seen. A much higher
                // index would make a receiver that doesn't know gaps drop everything from now on.
                let index = self
                    .next
                    .position
                    .index
                    .saturating_add(1)
                    .max(newest_index());
                let reason = GapReason::OtherHistory;
                Some(Element::gap(index, cursor(first.position), time, reason))
            } else {
                let index = first.position.index;
                Element::new(index, cursor(Position::end_of(index)), time, |out| {
                    write_events(out, records, self.webhook);
                })
            };
            self.elements.extend(element);
        }
        self.next = batch.next;
    }

    /// Returns the number of elements in the next body.
    fn body_elements(&self) -> usize {
        let fresh = self.elements.iter().skip(self.carried);
        let mut bytes = 0;
        let fitting = fresh
            .take(self.webhook.batch_elements_max)
            .take_while(|element| {
                let is_first = bytes == 0;
                bytes += element.json.len() + 1;
                is_first || bytes <= BODY_BYTES_MAX
            });
        self.carried + fitting.count()
    }

    /// Returns whether the next body has no room for another element.
    pub(crate) fn is_full(&self) -> bool {
        let count = self.body_elements();
        count < self.elements.len() || count - self.carried == self.webhook.batch_elements_max
    }

    /// Returns the next body. The outbox must not be empty.
    pub(crate) fn body(&self) -> Body {
        let elements = self.body_elements();
        let mut bytes = self.head.clone();
        for element in self.elements.iter().take(elements) {
            bytes.extend_from_slice(&element.json);
            bytes.push(b',');
        }
        bytes.pop();
        bytes.extend_from_slice(b"]}");
        Body {
            bytes: bytes.into(),
            elements,
        }
    }

    /// Removes the elements of an accepted body, and returns the cursor up to which everything has
    /// been delivered.
    pub(crate) fn delivered(&mut self, body: &Body) -> Cursor {
        self.carried = 0;
        let last = self.elements.drain(..body.elements).next_back();
        match last {
            Some(last) if !self.elements.is_empty() => last.cursor,
            _ => self.next,
        }
    }

    /// Replaces the elements of a body with a gap. Returns whether that drops any new element.
    ///
    /// The gap has the index of the last dropped element. A receiver that has seen this index has
    /// received the whole body after all, and is right to drop the gap as a duplicate.
    pub(crate) fn give_up(&mut self, body: &Body) -> bool {
        let drops_elements = body.elements > self.carried;
        let mut dropped: Vec<Element> = self.elements.drain(..body.elements).collect();
        // Without the announcement of a new history, the receiver might drop the gap too.
        let restart = dropped.iter().rposition(|element| element.restarts_indexes);
        let after_restart = dropped.split_off(restart.map_or(0, |at| at + 1));
        let remaining = self.elements.len();
        if let (Some(first), Some(last)) = (after_restart.first(), after_restart.last()) {
            let (index, reason) = (last.cursor.position.index, GapReason::Undelivered);
            let gap = Element::gap(index, last.cursor, first.time, reason);
            self.elements.push_front(gap);
        }
        if let Some(restart) = dropped.pop() {
            self.elements.push_front(restart);
        }
        self.carried = self.elements.len() - remaining;
        drops_elements
    }
}

/// Writes the selected events of `records`, separated by commas.
fn write_events(out: &mut Vec<u8>, records: &[Record], webhook: &Webhook) {
    let filter = webhook.table_filter.as_ref();
    let selection = Selection {
        includes_table: &|table| filter.is_none_or(|filter| filter.is_match(table)),
        schema: webhook.schema_events,
        values: !webhook.row_ids_only,
        exact: false,
    };
    let start = out.len();
    for record in records {
        let end = out.len();
        if end > start {
            out.push(b',');
        }
        match &record.event {
            Event::Transaction(transaction) => {
                if json::events(out, transaction, selection) == 0 {
                    out.truncate(end);
                }
            }
            Event::Replaced => json::replaced_event(out),
            Event::Gap(reason) => json::gap_event(out, *reason),
        }
    }
}
