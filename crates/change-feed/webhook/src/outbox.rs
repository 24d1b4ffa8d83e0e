//! Groups the elements of `payload` into bodies.

use crate::Webhook;
use crate::body::Body;
use crate::element::{Element, Text};
use bytes::Bytes;
use sqlrep_changes::{Cursor, GapReason, json};
use sqlrep_env::UnixMillis;
use std::collections::VecDeque;

/// Size limit for the elements of a body. A larger element is sent alone, because a receiver that
/// drops duplicates by index would drop the second part of a split element.
pub(crate) const BODY_BYTES_MAX: usize = 1_000_000;

/// The events that have been read from the feed but not delivered. The caller reads only while the
/// next body isn't full, which bounds the size.
pub(crate) struct Outbox<'a> {
    webhook: &'a Webhook,
    /// The start of every body, up to the first element.
    head: Bytes,
    /// The cursor for the next read.
    next: Cursor,
    elements: VecDeque<Element>,
    /// Number of elements at the front that report dropped bodies. These elements don't
    /// count toward the limits of a body.
    carried: usize,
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
            head: head.into(),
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

    /// Adds the elements of a read that ended at `next`.
    pub(crate) fn push(&mut self, elements: Vec<Element>, next: Cursor) {
        self.elements.extend(elements);
        self.next = next;
    }

    /// Removes the first element whose text isn't kept and all later ones, so that the next read
    /// returns their events again, or a gap.
    pub(crate) fn rewind(&mut self) {
        let mut elements = self.elements.iter().enumerate();
        let first = elements.find_map(|(at, element)| Some((at, element.text.deferred()?.from)));
        if let Some((at, from)) = first {
            self.elements.truncate(at);
            self.next = from;
        }
    }

    /// Returns the number of elements in the next body.
    fn body_elements(&self) -> usize {
        let fresh = self.elements.iter().skip(self.carried);
        let mut bytes = 0;
        let fitting = fresh
            .take(self.webhook.batch_elements_max)
            .take_while(|element| {
                let is_first = bytes == 0;
                bytes += element.text.size() + 1;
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
        let mut parts = vec![Text::Kept(self.head.clone())];
        for element in self.elements.iter().take(elements) {
            parts.extend([element.text.clone(), Text::Kept(",".into())]);
        }
        parts.pop();
        parts.push(Text::Kept("]}".into()));
        Body::new(parts, elements)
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
