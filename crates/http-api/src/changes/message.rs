//! The messages of a stream. `docs/change-feed.md` describes their fields.
//!
//! The data of a message is one line of JSON that repeats the message's type and ID, so it is
//! complete without them. JSON strings escape line breaks, so no value can end a message early.

use super::request::TableFilter;
use crate::response::ApiError;
use crate::response::render::list;
use bytes::Bytes;
use sqlrep_changes::json::{self, Selection};
use sqlrep_changes::{Cursor, Event, Record, Transaction};
use sqlrep_core::Retry;
use std::io::Write;

/// Sets the delay, in milliseconds, after which an `EventSource` reconnects.
const RETRY: &[u8] = b"retry: 1000\n";

/// Returns the first message of a stream.
pub(super) fn start(after: Cursor, until: Option<Cursor>, warnings: &[String]) -> Bytes {
    let mut out = RETRY.to_vec();
    begin(&mut out, "start", Some(after));
    if let Some(until) = until {
        text_field(&mut out, "until", &until.to_string());
    }
    if !warnings.is_empty() {
        key(&mut out, "warnings");
        strings(&mut out, warnings);
    }
    finish(&mut out);
    out.into()
}

/// Returns the last message of a stream that fails.
pub(super) fn error(cursor: Option<Cursor>, error: &ApiError) -> Bytes {
    let mut out = RETRY.to_vec();
    begin(&mut out, "error", cursor);
    let message = match error {
        ApiError::Unauthorized => "the credentials no longer grant access".to_owned(),
        error => error.to_string(),
    };
    text_field(&mut out, "message", &message);
    key(&mut out, "retryable");
    json::integer(&mut out, error.retry() == Retry::Safe);
    finish(&mut out);
    out.into()
}

/// Writes a message that has only a position: `heartbeat` or `end`.
pub(super) fn position(out: &mut Vec<u8>, kind: &str, cursor: Cursor) {
    begin(out, kind, Some(cursor));
    finish(out);
}

/// Writes the message for an event, unless it is a transaction that changed none of `tables`.
pub(super) fn record(out: &mut Vec<u8>, record: &Record, cursor: Cursor, tables: &TableFilter) {
    let length = out.len();
    let kind = match record.event {
        Event::Transaction(_) => "transaction",
        Event::Replaced => "replaced",
        Event::Gap(_) => "gap",
    };
    begin(out, kind, Some(cursor));
    key(out, "index");
    json::integer(out, record.position.index);
    if let Event::Gap(reason) = record.event {
        text_field(out, "reason", reason.name());
        text_field(out, "message", reason.message());
    } else {
        key(out, "commit_timestamp");
        json::integer(out, record.timestamp_millis);
    }
    if let Event::Transaction(transaction) = &record.event {
        if events(out, transaction, tables) == 0 {
            return out.truncate(length);
        }
        primary_keys(out, transaction, tables);
    }
    finish(out);
}

/// Writes the field `events`, and returns the number of its elements.
fn events(out: &mut Vec<u8>, transaction: &Transaction, tables: &TableFilter) -> usize {
    let selection = Selection {
        includes_table: &|name| tables.includes(name),
        schema: true,
        values: true,
        exact: true,
    };
    key(out, "events");
    out.push(b'[');
    let count = json::events(out, transaction, selection);
    out.push(b']');
    count
}

fn primary_keys(out: &mut Vec<u8>, transaction: &Transaction, tables: &TableFilter) {
    key(out, "primary_keys");
    out.push(b'{');
    let changed = transaction.tables.iter().map(|changes| &changes.table);
    for table in changed.filter(|table| tables.includes(&table.name)) {
        key(out, &table.name);
        strings(out, table.primary_key.iter().map(|at| &table.columns[*at]));
    }
    out.push(b'}');
}

fn begin(out: &mut Vec<u8>, kind: &str, cursor: Option<Cursor>) {
    let written = match cursor {
        Some(cursor) => write!(
            out,
            "id: {cursor}\nevent: {kind}\ndata: {{\"type\":\"{kind}\",\"position\":\"{cursor}\""
        ),
        None => write!(out, "event: {kind}\ndata: {{\"type\":\"{kind}\""),
    };
    written.expect("writing to a Vec can't fail");
}

fn finish(out: &mut Vec<u8>) {
    out.extend_from_slice(b"}\n\n");
}

fn key(out: &mut Vec<u8>, name: &str) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    json::string(out, name);
    out.push(b':');
}

fn text_field(out: &mut Vec<u8>, name: &str, text: &str) {
    key(out, name);
    json::string(out, text);
}

fn strings<'a>(out: &mut Vec<u8>, texts: impl IntoIterator<Item = &'a String>) {
    list(out, texts, |out, text| json::string(out, text));
}
