//! A Hrana stream over HTTP or over a WebSocket.

use super::json;
use super::script::{Condition, Connection, Failure, Outcome, Output, Statement};
use crate::clients::disconnects::{frame, open_stream, read_text};
use crate::harness::client::Client;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rusqlite::types::Value as Sql;
use serde_json::{Value, json};
use std::io::{BufReader, Write};
use std::net::TcpStream;

pub(super) enum Stream {
    /// Each request goes to the next node.
    Http {
        nodes: Vec<Client>,
        baton: Value,
    },
    WebSocket(BufReader<TcpStream>),
}

impl Stream {
    pub(super) fn http(nodes: Vec<Client>) -> Self {
        let baton = Value::Null;
        Self::Http { nodes, baton }
    }

    pub(super) fn websocket(node: &Client) -> Self {
        Self::WebSocket(open_stream(&node.http))
    }

    fn request(&mut self, mut request: Value) -> Result<Value, Failure> {
        let mut result = match self {
            Self::Http { nodes, baton } => {
                nodes.rotate_left(1);
                let body = json!({"baton": baton, "requests": [request]}).to_string();
                let response = nodes[0].send("/v3/pipeline", &body).unwrap();
                assert_eq!(response.status, 200, "{body}: {}", response.text);
                let mut response = json::parse(&response.text);
                *baton = response["baton"].take();
                response["results"][0].take()
            }
            Self::WebSocket(socket) => {
                request["stream_id"] = 0.into();
                let message = json!({"type": "request", "request_id": 1, "request": request});
                socket.get_mut().write_all(&frame(&message)).unwrap();
                json::parse(&read_text(socket))
            }
        };
        match &result["error"] {
            Value::Null => Ok(result["response"].take()),
            error => Err(failure(error)),
        }
    }
}

impl Connection for Stream {
    fn execute(&mut self, statement: &Statement) -> Outcome {
        let response = self.request(json!({"type": "execute", "stmt": encode(statement)}))?;
        Ok(output(&response["result"]))
    }

    fn sequence(&mut self, sql: &str) -> Result<(), Failure> {
        self.request(json!({"type": "sequence", "sql": sql}))
            .map(drop)
    }

    fn batch(&mut self, statements: &[(Condition, Statement)]) -> Vec<Option<Outcome>> {
        let step = |(condition, statement): &(Condition, Statement)| {
            let condition = match condition {
                Condition::Always => Value::Null,
                Condition::Succeeded(step) => json!({"type": "ok", "step": step}),
                Condition::NotSucceeded(step) => {
                    json!({"type": "not", "cond": {"type": "ok", "step": step}})
                }
            };
            json!({"condition": condition, "stmt": encode(statement)})
        };
        let steps: Vec<Value> = statements.iter().map(step).collect();
        let response = self.request(json!({"type": "batch", "batch": {"steps": steps}}));
        let result = &response.unwrap()["result"];
        let outcome = |at| match (&result["step_results"][at], &result["step_errors"][at]) {
            (Value::Null, Value::Null) => None,
            (done, Value::Null) => Some(Ok(output(done))),
            (_, error) => Some(Err(failure(error))),
        };
        (0..statements.len()).map(outcome).collect()
    }

    fn is_autocommit(&mut self) -> Option<bool> {
        let response = self.request(json!({"type": "get_autocommit"})).unwrap();
        Some(response["is_autocommit"].as_bool().unwrap())
    }

    fn close(&mut self) {
        let kind = match self {
            Self::Http { .. } => "close",
            Self::WebSocket(_) => "close_stream",
        };
        self.request(json!({"type": kind})).unwrap();
    }
}

fn encode(statement: &Statement) -> Value {
    let argument = |value: &Sql| match value {
        Sql::Null => json!({"type": "null"}),
        Sql::Integer(number) => json!({"type": "integer", "value": number.to_string()}),
        Sql::Real(number) => json!({"type": "float", "value": number}),
        Sql::Text(text) => json!({"type": "text", "value": text}),
        Sql::Blob(bytes) => json!({"type": "blob", "base64": STANDARD_NO_PAD.encode(bytes)}),
    };
    let arguments: Vec<Value> = statement.arguments.iter().map(argument).collect();
    json!({"sql": statement.sql, "args": arguments})
}

fn decode(value: &Value) -> Sql {
    let text = |field: &str| value[field].as_str().unwrap();
    match text("type") {
        "null" => Sql::Null,
        "integer" => Sql::Integer(text("value").parse().unwrap()),
        "float" => Sql::Real(json::real(&value["value"])),
        "text" => Sql::Text(text("value").to_owned()),
        _ => Sql::Blob(STANDARD_NO_PAD.decode(text("base64")).unwrap()),
    }
}

fn each<T>(array: &Value, convert: impl Fn(&Value) -> T) -> Vec<T> {
    array.as_array().unwrap().iter().map(convert).collect()
}

fn output(result: &Value) -> Output {
    let name = |column: &Value| column["name"].as_str().unwrap().to_owned();
    Output {
        columns: Some(each(&result["cols"], name)),
        rows: each(&result["rows"], |row| each(row, decode)),
        changes: Some(result["affected_row_count"].as_u64().unwrap()),
        rowid: result["last_insert_rowid"]
            .as_str()
            .map(|rowid| rowid.parse().unwrap()),
    }
}

fn failure(error: &Value) -> Failure {
    let message = error["message"].as_str().unwrap();
    Failure {
        // An error without a code of SQLite's matches no error of the oracle.
        code: Some(
            error["sqlite_code"]
                .as_i64()
                .unwrap_or(if error["code"] == "SQLITE_BUSY" {
                    5
                } else {
                    -1
                }),
        ),
        message: message.trim_start_matches("SQLite error: ").to_owned(),
    }
}
