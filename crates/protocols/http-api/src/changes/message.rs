//! The messages of a stream. `docs/applications/change-feed.md` describes their fields.
//!
//! The data of a message is one line of JSON that repeats the message's type and ID, so it is
//! complete without them. JSON strings escape line breaks, so no value can end a message early.

use super::request::TableFilter;
use crate::response::ApiError;
use crate::response::render::list;
use bytes::Bytes;
use sqlrep_changes::encoded::{
    EventKind, EventReader, EventWriter, Output, Placement, RowFormat, SchemaEvents,
};
use sqlrep_changes::{ChangesError, Cursor, json};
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

/// Returns the start of the message for an event, up to the changes of a transaction.
pub(super) fn event_head(kind: EventKind, cursor: Cursor, timestamp_millis: u64) -> Vec<u8> {
    let name = match kind {
        EventKind::Transaction => "transaction",
        EventKind::Replaced => "replaced",
        EventKind::Gap(_) => "gap",
    };
    let mut out = Vec::with_capacity(256);
    begin(&mut out, name, Some(cursor));
    key(&mut out, "index");
    json::integer(&mut out, cursor.position.index);
    if let EventKind::Gap(reason) = kind {
        text_field(&mut out, "reason", reason.name());
        text_field(&mut out, "message", reason.message());
    } else {
        key(&mut out, "commit_timestamp");
        json::integer(&mut out, timestamp_millis);
    }
    out
}

/// Writes the message for the reader's current event. Returns false, and writes nothing, for a
/// transaction that changed none of `tables`.
pub(super) async fn event(
    out: &mut Output,
    mut head: Vec<u8>,
    kind: EventKind,
    reader: &mut EventReader,
    tables: &TableFilter,
) -> Result<bool, ChangesError> {
    if kind != EventKind::Transaction {
        finish(&mut head);
        out.text.extend(head);
        return Ok(true);
    }
    head.extend_from_slice(br#","events":["#);
    let mut writer = EventWriter::new(out, head, true);
    let schema = SchemaEvents::new(reader)?;
    let includes = |name: &str| tables.includes(name);
    schema
        .write(Placement::BeforeRows, &mut writer, &includes)
        .await?;
    let mut tail = br#"],"primary_keys":{"#.to_vec();
    while let Some(table) = reader.next_table()? {
        if tables.includes(&table.name) {
            writer.rows(reader, &RowFormat::new(&table, true)).await?;
            key(&mut tail, &table.name);
            let names = table.primary_key.iter().map(|at| &table.columns[*at]);
            strings(&mut tail, names);
        }
    }
    schema
        .write(Placement::AfterRows, &mut writer, &includes)
        .await?;
    if !writer.has_events() {
        return Ok(false);
    }
    tail.push(b'}');
    finish(&mut tail);
    out.text.extend(tail);
    Ok(true)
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
