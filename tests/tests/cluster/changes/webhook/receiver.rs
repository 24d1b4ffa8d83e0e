//! A webhook receiver that keeps a copy of the table `t`, and that can fail, stall and restart.

use crate::harness::load::writers;
use crate::harness::process::free_addresses;
use crate::harness::waiting::{LIMIT, pause, until};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Behavior {
    #[default]
    Accept,
    /// Responds with an error, and ignores the events.
    Fail,
    /// Applies the events, but never responds.
    Stall,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) behavior: Behavior,
    pub(super) requests: usize,
    /// Number of elements that were dropped because of their index.
    pub(super) duplicates: usize,
    /// The reason of each event that isn't a row event.
    pub(super) gaps: Vec<String>,
    /// The row events whose `before` differed from the copy.
    pub(super) conflicts: Vec<Value>,
    pub(super) last_index: u64,
    rows: BTreeMap<i64, Value>,
    stalled: Vec<TcpStream>,
}

impl State {
    /// Returns the copy in the form of the result of `SELECT id, n FROM t ORDER BY id`.
    pub(super) fn rows(&self) -> Value {
        let rows = self.rows.values();
        rows.map(|row| json!([row["id"], row["n"]])).collect()
    }

    pub(super) fn is_stalling(&self) -> bool {
        !self.stalled.is_empty()
    }

    fn apply(&mut self, body: &Value) {
        for element in body["payload"].as_array().unwrap() {
            let index = element["index"].as_u64().unwrap();
            if index <= self.last_index {
                self.duplicates += 1;
                continue;
            }
            self.last_index = index;
            for event in element["events"].as_array().unwrap() {
                self.gaps
                    .extend(event["reason"].as_str().map(str::to_owned));
                let old = event["old_row_id"].as_i64();
                let before = old.and_then(|rowid| self.rows.remove(&rowid));
                let new = event["new_row_id"].as_i64();
                let replaced = new.and_then(|id| self.rows.insert(id, event["after"].clone()));
                if before.unwrap_or_default() != event["before"] || replaced.is_some() {
                    self.conflicts.push(event.clone());
                }
            }
        }
    }
}

pub(super) struct Receiver {
    address: String,
    state: Arc<Mutex<State>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Receiver {
    /// Reserves an address without listening on it.
    pub(super) fn new() -> Self {
        Self {
            address: free_addresses(1).remove(0),
            state: Arc::default(),
            stop: Arc::default(),
            threads: Vec::new(),
        }
    }

    pub(super) fn url(&self) -> String {
        format!("http://ann:hush@{}/hook", self.address)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn start(&mut self) {
        // A child process of another test holds inherited sockets until its `exec`.
        let listener = until("the port is free", || TcpListener::bind(&self.address).ok());
        let listener = Arc::new(listener);
        listener.set_nonblocking(true).unwrap();
        let state = self.state.clone();
        self.stop.store(false, Ordering::Release);
        self.threads = writers(1, &self.stop, move |_, _| {
            // A request is cut short if its node is killed.
            let accepted = listener.accept();
            let served = accepted.and_then(|(stream, _)| serve(stream, &state));
            if served.is_err() {
                pause();
            }
        });
    }

    /// Closes the port and all connections. The copy is kept, as if it were on disk.
    pub(super) fn stop(&mut self) {
        self.stop.store(true, Ordering::Release);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        self.state().stalled.clear();
    }

    /// Changes the behavior, and waits until it has affected `count` requests.
    pub(super) fn behave(&self, behavior: Behavior, count: usize) {
        self.state().behavior = behavior;
        let from = self.state().requests;
        until("the receiver gets more requests", || {
            (self.state().requests >= from + count).then_some(())
        });
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(LIMIT))?;
    let mut reader = BufReader::new(&stream);
    let mut length = 0;
    for line in reader.by_ref().lines() {
        let line = line?;
        match line.strip_prefix("Content-Length: ") {
            Some(number) => length = number.parse().map_err(io::Error::other)?,
            None if line.is_empty() => break,
            None => {}
        }
    }
    let body: Value = serde_json::from_reader(reader.take(length))?;
    let mut state = state.lock().unwrap();
    state.requests += 1;
    if state.behavior != Behavior::Fail {
        state.apply(&body);
    }
    let status = match state.behavior {
        Behavior::Accept => "204 No Content",
        Behavior::Fail => "503 Service Unavailable",
        Behavior::Stall => {
            state.stalled.push(stream);
            return Ok(());
        }
    };
    let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n");
    stream.write_all(response.as_bytes())
}
