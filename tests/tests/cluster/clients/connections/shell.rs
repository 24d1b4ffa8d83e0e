//! `sqlrep shell` as a connection. It runs on a pseudoterminal, because it would otherwise exit at
//! the first error.

use super::json;
use super::script::{Connection, Failure, Outcome, Output, Statement};
use crate::harness::client::Client;
use crate::harness::command::program;
use crate::harness::waiting::LIMIT;
use rexpect::process::{PtyProcess, WaitStatus};
use rusqlite::types::Value as Sql;
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::mpsc::{Receiver, sync_channel};

const PROMPT: &str = "sqlrep> ";
const TRANSACTION_PROMPT: &str = "sqlrep*> ";

pub(super) struct Shell {
    process: PtyProcess,
    input: File,
    output: Receiver<Vec<u8>>,
    is_autocommit: bool,
}

impl Shell {
    pub(super) fn start(node: &Client) -> Self {
        let mut command = program();
        command
            .args(["shell", "--format=json"])
            .arg(format!("--addr=http://{}", node.http))
            // These turn off the history file and line editing.
            .env_remove("HOME")
            .env("TERM", "dumb");
        let process = PtyProcess::new(command).unwrap();
        let mut shell = Self {
            input: process.get_file_handle().unwrap(),
            output: read_in_background(process.get_file_handle().unwrap()),
            process,
            is_autocommit: true,
        };
        shell.read_until_prompt();
        shell
    }

    fn read_until_prompt(&mut self) -> String {
        let mut bytes = Vec::new();
        loop {
            let chunk = self.output.recv_timeout(LIMIT);
            bytes.extend(chunk.unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii())));
            for prompt in [PROMPT, TRANSACTION_PROMPT] {
                if let Some(printed) = bytes.strip_suffix(prompt.as_bytes()) {
                    self.is_autocommit = prompt == PROMPT;
                    return String::from_utf8(printed.to_vec()).unwrap();
                }
            }
        }
    }

    /// Enters a line of SQL, and returns what the shell prints.
    fn enter(&mut self, sql: &str) -> Result<String, Failure> {
        self.input
            .write_all(format!("{sql};\n").as_bytes())
            .unwrap();
        let printed = self.read_until_prompt();
        match printed.split_once("error: ") {
            Some((_, message)) => Err(Failure {
                code: None,
                message: message.trim_end().to_owned(),
            }),
            None => Ok(printed),
        }
    }
}

/// Forwards the terminal's output until the shell exits. `rexpect`'s own reader polls, which would
/// add 100 ms to each statement.
#[expect(clippy::disallowed_methods, reason = "a file has no read timeout")]
fn read_in_background(mut terminal: File) -> Receiver<Vec<u8>> {
    let (sender, receiver) = sync_channel(16);
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = terminal.read(&mut buffer)
            && sender.send(buffer[..count].to_vec()).is_ok()
        {}
    });
    receiver
}

impl Connection for Shell {
    fn execute(&mut self, statement: &Statement) -> Outcome {
        let printed = self.enter(&statement.sql)?;
        let mut output = Output::default();
        if !printed.is_empty() {
            for row in json::parse(&printed).as_array().unwrap() {
                let row = row.as_object().unwrap();
                output.columns = Some(row.keys().cloned().collect());
                output.rows.push(row.values().map(decode).collect());
            }
        }
        Ok(output)
    }

    fn sequence(&mut self, sql: &str) -> Result<(), Failure> {
        self.enter(sql).map(drop)
    }

    fn is_autocommit(&mut self) -> Option<bool> {
        Some(self.is_autocommit)
    }

    fn close(&mut self) {
        self.input.write_all(b".quit\n").unwrap();
        let status = self.process.wait().unwrap();
        assert!(matches!(status, WaitStatus::Exited(_, 0)), "{status:?}");
    }
}

fn decode(value: &Value) -> Sql {
    match value {
        Value::Null => Sql::Null,
        Value::Number(number) => Sql::Integer(number.as_i64().unwrap()),
        Value::String(text) => Sql::Text(text.clone()),
        real => Sql::Real(json::real(real)),
    }
}
