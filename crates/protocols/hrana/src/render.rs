//! Renders responses as JSON, directly into the output buffer.

use crate::HranaError;
use crate::result::StepResult;
use crate::stream::StreamResponse;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::Serialize;
use sqlrep_connection::{Column, Description, Output};
use sqlrep_sql::Value;
use std::io::Write;

/// Writes a serializable value as JSON.
fn json(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("strings and numbers are always serializable");
}

fn text(out: &mut Vec<u8>, text: impl std::fmt::Display) {
    write!(out, "{text}").expect("writing to a Vec can't fail");
}

fn list<T>(out: &mut Vec<u8>, items: impl IntoIterator<Item = T>, write: impl Fn(&mut Vec<u8>, T)) {
    out.push(b'[');
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(b']');
}

/// Writes a value. Integers are written as strings, because a JSON parser may have only 53 bits of
/// precision. JSON has no infinity, so it is written as a number that overflows when parsed.
fn value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => out.extend_from_slice(b"{\"type\":\"null\"}"),
        Value::Integer(number) => text(
            out,
            format_args!("{{\"type\":\"integer\",\"value\":\"{number}\"}}"),
        ),
        Value::Real(number) => {
            out.extend_from_slice(b"{\"type\":\"float\",\"value\":");
            match number.is_finite() {
                true => json(out, number),
                false if *number > 0.0 => out.extend_from_slice(b"1e999"),
                false => out.extend_from_slice(b"-1e999"),
            }
            out.push(b'}');
        }
        Value::Text(string) => {
            out.extend_from_slice(b"{\"type\":\"text\",\"value\":");
            json(out, string);
            out.push(b'}');
        }
        Value::Blob(bytes) => {
            let bytes = Base64Display::new(bytes, &STANDARD_NO_PAD);
            text(
                out,
                format_args!("{{\"type\":\"blob\",\"base64\":\"{bytes}\"}}"),
            );
        }
    }
}

fn columns(out: &mut Vec<u8>, columns: &[Column]) {
    list(out, columns, |out, column| {
        out.extend_from_slice(b"{\"name\":");
        json(out, &column.name);
        out.extend_from_slice(b",\"decltype\":");
        json(out, &column.declared);
        out.push(b'}');
    });
}

/// Writes the number of affected rows and the last inserted rowid.
fn counts(out: &mut Vec<u8>, done: &Output) {
    text(
        out,
        format_args!(
            "\"affected_row_count\":{},\"last_insert_rowid\":",
            done.affected
        ),
    );
    json(out, &done.rowid.map(|rowid| rowid.to_string()));
}

fn row(out: &mut Vec<u8>, values: &[Value]) {
    list(out, values, value);
}

fn done(out: &mut Vec<u8>, done: &Output) {
    out.extend_from_slice(b"{\"cols\":");
    columns(out, &done.columns);
    out.extend_from_slice(b",\"rows\":");
    list(out, &done.rows, |out, values| row(out, values));
    out.push(b',');
    counts(out, done);
    out.extend_from_slice(b",\"replication_index\":");
    json(out, &done.at.map(|index| index.to_string()));
    let millis = done.took.as_secs_f64() * 1000.0;
    text(out, format_args!(",\"query_duration_ms\":{millis:.3}}}"));
}

fn fields(out: &mut Vec<u8>, error: &HranaError) {
    let extended = error.extended_code();
    let mut message = error.message();
    if let Some((crate::codes::BUSY_SNAPSHOT, name)) = extended {
        // Some clients show only the primary code, which doesn't identify a conflict.
        message = format!("{message} ({name})");
    }
    out.extend_from_slice(b"\"message\":");
    json(out, &message);
    text(out, format_args!(",\"code\":\"{}\"", error.code()));
    if let Some((number, name)) = extended {
        text(
            out,
            format_args!(",\"extended_code\":\"{name}\",\"sqlite_code\":{number}"),
        );
    }
}

fn error(out: &mut Vec<u8>, error: &HranaError) {
    out.push(b'{');
    fields(out, error);
    out.push(b'}');
}

/// Renders the body of a rejected request. Some clients read `error` and others `message`, so both
/// are included.
pub(crate) fn error_body(rejection: &HranaError) -> Vec<u8> {
    let mut out = b"{".to_vec();
    fields(&mut out, rejection);
    out.extend_from_slice(b",\"error\":");
    json(&mut out, &rejection.message());
    out.push(b'}');
    out
}

fn steps(out: &mut Vec<u8>, steps: &[StepResult]) {
    let null = |out: &mut Vec<u8>| out.extend_from_slice(b"null");
    out.extend_from_slice(b"{\"step_results\":");
    list(out, steps, |out, step| match step {
        StepResult::Done(output) => done(out, output),
        _ => null(out),
    });
    out.extend_from_slice(b",\"step_errors\":");
    list(out, steps, |out, step| match step {
        StepResult::Failed(failed) => error(out, failed),
        _ => null(out),
    });
    out.push(b'}');
}

fn description(out: &mut Vec<u8>, description: &Description) {
    out.extend_from_slice(b"{\"params\":");
    list(out, &description.parameters, |out, name| {
        out.extend_from_slice(b"{\"name\":");
        json(out, name);
        out.push(b'}');
    });
    out.extend_from_slice(b",\"cols\":");
    columns(out, &description.columns);
    let (explains, reads) = (description.explains, description.reads);
    text(
        out,
        format_args!(",\"is_explain\":{explains},\"is_readonly\":{reads}}}"),
    );
}

/// Writes the fields that are specific to the response type, usually `result`.
fn response_fields(out: &mut Vec<u8>, output: &StreamResponse) {
    match output {
        StreamResponse::Execute(output) => {
            out.extend_from_slice(b",\"result\":");
            done(out, output);
        }
        StreamResponse::Batch(output) => {
            out.extend_from_slice(b",\"result\":");
            steps(out, output);
        }
        StreamResponse::Describe(output) => {
            out.extend_from_slice(b",\"result\":");
            description(out, output);
        }
        StreamResponse::Autocommit(is_autocommit) => {
            text(out, format_args!(",\"is_autocommit\":{is_autocommit}"))
        }
        StreamResponse::Entries { entries, done } => {
            out.extend_from_slice(b",\"entries\":");
            list(out, entries, |out, entry| out.extend_from_slice(entry));
            text(out, format_args!(",\"done\":{done}"));
        }
        StreamResponse::Nothing => {}
    }
}

/// Writes a response object of type `kind`, without its envelope.
fn response(out: &mut Vec<u8>, kind: &str, result: &StreamResponse) {
    text(out, format_args!("{{\"type\":\"{kind}\""));
    response_fields(out, result);
    out.push(b'}');
}

/// Renders the response to a WebSocket request.
pub(crate) fn reply(
    request: i32,
    kind: &str,
    result: &Result<StreamResponse, HranaError>,
) -> Vec<u8> {
    let mut out = Vec::new();
    match result {
        Ok(result) => {
            text(
                &mut out,
                format_args!("{{\"type\":\"response_ok\",\"request_id\":{request},\"response\":"),
            );
            response(&mut out, kind, result);
        }
        Err(failed) => {
            text(
                &mut out,
                format_args!("{{\"type\":\"response_error\",\"request_id\":{request},\"error\":"),
            );
            error(&mut out, failed);
        }
    }
    out.push(b'}');
    out
}

/// Renders the `hello_error` message for a client that failed to authenticate.
pub(crate) fn hello_error(rejection: &HranaError) -> Vec<u8> {
    let mut out = b"{\"type\":\"hello_error\",\"error\":".to_vec();
    error(&mut out, rejection);
    out.push(b'}');
    out
}

/// Writes one result of a pipeline.
fn pipeline_result(out: &mut Vec<u8>, kind: &str, result: &Result<StreamResponse, HranaError>) {
    match result {
        Ok(result) => {
            out.extend_from_slice(b"{\"type\":\"ok\",\"response\":");
            response(out, kind, result);
        }
        Err(failed) => {
            out.extend_from_slice(b"{\"type\":\"error\",\"error\":");
            error(out, failed);
        }
    }
    out.push(b'}');
}

/// Opens the response object and writes the baton for the client's next request.
fn baton(out: &mut Vec<u8>, baton: Option<&str>) {
    out.extend_from_slice(b"{\"baton\":");
    json(out, &baton);
    out.extend_from_slice(b",\"base_url\":null");
}

/// Renders a pipeline response. Each result is paired with the type of its request.
pub(crate) fn pipeline(
    results: &[(&str, Result<StreamResponse, HranaError>)],
    next: Option<&str>,
) -> Vec<u8> {
    let mut out = Vec::new();
    baton(&mut out, next);
    out.extend_from_slice(b",\"results\":");
    list(&mut out, results, |out, (kind, result)| {
        pipeline_result(out, kind, result)
    });
    out.push(b'}');
    out
}

/// Renders a cursor response as JSON lines.
pub(crate) fn cursor(steps: &[StepResult], next: Option<&str>) -> Vec<u8> {
    let mut out = Vec::new();
    baton(&mut out, next);
    out.extend_from_slice(b"}\n");
    for entry in entries(steps) {
        out.extend_from_slice(&entry);
        out.push(b'\n');
    }
    out
}

/// Renders the response to a version 1 request.
pub(crate) fn single(result: &StreamResponse) -> Vec<u8> {
    let mut out = Vec::new();
    response_fields(&mut out, result);
    // Replace the comma that precedes the first field.
    out[0] = b'{';
    out.push(b'}');
    out
}

/// Renders the results of a batch as cursor entries.
pub(crate) fn entries(all: &[StepResult]) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    let mut entry = |write: &dyn Fn(&mut Vec<u8>)| {
        let mut out = b"{\"type\":".to_vec();
        write(&mut out);
        out.push(b'}');
        entries.push(out);
    };
    for (at, step) in all.iter().enumerate() {
        match step {
            StepResult::Skipped => {}
            StepResult::Failed(failed) => entry(&|out| {
                text(out, format_args!("\"step_error\",\"step\":{at},\"error\":"));
                error(out, failed);
            }),
            StepResult::Done(output) => {
                entry(&|out| {
                    text(out, format_args!("\"step_begin\",\"step\":{at},\"cols\":"));
                    columns(out, &output.columns);
                });
                for values in &output.rows {
                    entry(&|out| {
                        out.extend_from_slice(b"\"row\",\"row\":");
                        row(out, values);
                    });
                }
                entry(&|out| {
                    out.extend_from_slice(b"\"step_end\",");
                    counts(out, output);
                });
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(one: &Value) -> String {
        let mut out = Vec::new();
        value(&mut out, one);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn values_use_the_hrana_encoding() {
        for (one, expected) in [
            (Value::Null, r#"{"type":"null"}"#),
            (
                Value::Integer(i64::MIN),
                r#"{"type":"integer","value":"-9223372036854775808"}"#,
            ),
            (Value::Real(1.0), r#"{"type":"float","value":1.0}"#),
            (
                Value::Real(f64::NEG_INFINITY),
                r#"{"type":"float","value":-1e999}"#,
            ),
            (
                Value::Text("a\"\0é".into()),
                "{\"type\":\"text\",\"value\":\"a\\\"\\u0000é\"}",
            ),
            (
                Value::Blob(vec![0, 255]),
                r#"{"type":"blob","base64":"AP8"}"#,
            ),
        ] {
            assert_eq!(shown(&one), expected);
        }
    }

    #[test]
    fn conflict_message_includes_the_extended_code() {
        let conflict = error_body(&sqlrep_core::WriteError::Conflict.into());
        let conflict: serde_json::Value = serde_json::from_slice(&conflict).unwrap();
        assert_eq!(conflict["code"], "SQLITE_BUSY");
        assert_eq!(conflict["sqlite_code"], 517);
        let message = "SQLite error: database is locked (SQLITE_BUSY_SNAPSHOT)";
        assert_eq!(conflict["message"], message);
    }
}
