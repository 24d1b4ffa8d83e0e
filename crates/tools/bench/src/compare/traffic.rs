//! Feeds a workload to the load generator, and counts the SQL errors in its responses.

use super::error::CompareError;
use super::work::Work;
use crate::http::client::Response;
use crate::http::load::Requests;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

/// The meaning of a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Success,
    /// The request is at fault, in the statement with this index.
    Failed {
        statement: usize,
        message: String,
    },
    /// The cluster is at fault, for example during an election.
    Unavailable,
}

impl Reply {
    pub(super) fn of(response: Response<'_>) -> Self {
        if response.is_success() {
            return Self::Success;
        }
        if matches!(response.status, 400 | 413 | 422) {
            let message = String::from_utf8_lossy(response.body).trim().to_owned();
            return Self::Failed {
                statement: 0,
                message,
            };
        }
        // The quick check also fails for a column or a value that is named "error".
        match serde_json::from_slice::<Value>(response.body) {
            Ok(body) if response.status == 200 && body["error"].is_null() => {
                let mut results = body["results"].as_array().into_iter().flatten().enumerate();
                let failed = results.find_map(|(statement, result)| {
                    let message = result["error"].as_str()?.to_owned();
                    Some(Self::Failed { statement, message })
                });
                failed.unwrap_or(Self::Success)
            }
            _ => Self::Unavailable,
        }
    }
}

/// The requests of one script.
#[derive(Debug, Default)]
pub(super) struct ScriptTally {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    /// Number of successful requests whose writes changed no row.
    pub(super) unchanged: u64,
}

/// The requests of one side, and their SQL errors.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) requests: u64,
    pub(super) scripts: BTreeMap<String, ScriptTally>,
    /// The number of errors and the first message for each location. Messages can contain values,
    /// so keeping all of them would be unbounded.
    pub(super) errors: BTreeMap<String, (u64, String)>,
}

impl Tally {
    pub(super) fn failed(&self) -> u64 {
        self.errors.values().map(|(count, _)| count).sum()
    }

    pub(super) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        for (name, counts) in other.scripts {
            let sum = self.scripts.entry(name).or_default();
            sum.succeeded += counts.succeeded;
            sum.failed += counts.failed;
            sum.unchanged += counts.unchanged;
        }
        for (location, (count, message)) in other.errors {
            self.errors.entry(location).or_insert((0, message)).0 += count;
        }
    }
}

/// The requests of one slice.
pub(super) struct Traffic<'a> {
    work: &'a Work,
    jobs: Range<u64>,
    /// The tally, or the error of an expression, which ends the slice.
    state: RefCell<Result<Tally, CompareError>>,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(work: &'a Work, jobs: Range<u64>) -> Self {
        Self {
            work,
            jobs,
            state: RefCell::new(Ok(Tally::default())),
        }
    }

    /// Returns the number of SQL errors so far.
    pub(super) fn failed(&self) -> u64 {
        self.state.borrow().as_ref().map_or(0, Tally::failed)
    }

    pub(super) fn finish(self) -> Result<Tally, CompareError> {
        self.state.into_inner()
    }
}

impl Requests for Traffic<'_> {
    fn build(&self, number: u64, out: &mut Vec<u8>) -> bool {
        let (job, mut state) = (self.jobs.start + number, self.state.borrow_mut());
        if job >= self.jobs.end {
            return false;
        }
        if let Err(error) = self.work.build(job, out) {
            *state = Err(error);
        }
        state.is_ok()
    }

    fn examine(&self, number: u64, response: Response<'_>) -> bool {
        let reply = Reply::of(response);
        let is_success = reply == Reply::Success;
        if let Ok(tally) = &mut *self.state.borrow_mut() {
            tally.requests += 1;
            let (name, script) = self.work.source(self.jobs.start + number);
            let counts = tally.scripts.entry(name.to_owned()).or_default();
            if is_success {
                counts.succeeded += 1;
                let is_unchanged = script.is_some_and(|it| it.is_unchanged(response.body));
                counts.unchanged += u64::from(is_unchanged);
            } else if let Reply::Failed { statement, message } = reply {
                counts.failed += 1;
                let location = self.work.locate(self.jobs.start + number, statement);
                tally.errors.entry(location).or_insert((0, message)).0 += 1;
            }
        }
        is_success
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::script::Script;
    use crate::compare::work::Mix;

    #[test]
    fn only_failed_statements_count_as_sql_errors() {
        let script = Script::parse("f", &b"SELECT 1;\nDELETE FROM t;"[..]).unwrap();
        let work = Work::Scripts(Mix::single(script));
        let traffic = Traffic::new(&work, 5..6);
        assert!(traffic.build(0, &mut Vec::new()) && !traffic.build(1, &mut Vec::new()));
        for (status, body, is_success) in [
            (200, r#"{"results":[{"values":[["error"]]}]}"#, true),
            (200, r#"{"results":[{},{"error":"first"}]}"#, false),
            (200, r#"{"results":[{},{"error":"second"}]}"#, false),
            (200, r#"{"results":[],"error":"leadership lost"}"#, false),
            (503, "no leader", false),
        ] {
            let body = body.as_bytes();
            assert_eq!(traffic.examine(0, Response { status, body }), is_success);
        }
        let mut tally = Tally::default();
        tally.add(traffic.finish().unwrap());
        let counts = &tally.scripts["f"];
        assert_eq!(
            (counts.succeeded, counts.failed, counts.unchanged),
            (1, 2, 1)
        );
        assert_eq!((tally.requests, tally.failed()), (5, 2));
        assert_eq!(tally.errors["f:2"], (2, "first".to_owned()));
    }
}
