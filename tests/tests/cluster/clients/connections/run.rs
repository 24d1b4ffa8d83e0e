//! Runs a script on the cluster and on the oracle, step by step, until the first difference.

use super::compare::{failures_match, outcomes_match};
use super::explicit;
use super::generate::SETUP;
use super::hrana::Stream;
use super::oracle::Oracle;
use super::schedule::{self, Phase};
use super::script::{
    Action, Condition, Connection, Failure, Outcome, Protocol, Script, Statement, Step, join,
};
use super::shell::Shell;
use crate::clients::dqlite;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use rusqlite::types::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// What the scripts have covered.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// Number of statements whose outcome was compared.
    statements: BTreeMap<Protocol, usize>,
    /// Number of those statements that failed, and that failed with `SQLITE_BUSY`.
    failed: usize,
    busy: usize,
    /// Number of errors that each rule of [`explicit`] has allowed.
    explicit: BTreeMap<&'static str, usize>,
    /// Number of steps that the schedule didn't admit.
    skipped: usize,
}

impl Totals {
    pub(super) fn assert_coverage(&self) {
        let statements: usize = self.statements.values().sum();
        let explicit: usize = self.explicit.values().sum();
        assert_eq!(self.statements.len(), Protocol::ALL.len(), "{self:?}");
        assert!(self.busy > 0 && self.failed < statements / 2, "{self:?}");
        assert!(
            explicit < statements / 20 && self.skipped < statements / 3,
            "{self:?}"
        );
    }

    fn count(&mut self, protocol: Protocol, outcome: &Outcome) {
        *self.statements.entry(protocol).or_default() += 1;
        self.failed += usize::from(outcome.is_err());
        self.busy += usize::from(outcome.as_ref().is_err_and(Failure::is_busy));
    }
}

/// A difference between the cluster and the oracle.
pub(super) struct Difference {
    protocols: Vec<Protocol>,
    /// The steps that ran, including the one that showed the difference.
    pub(super) steps: Vec<Step>,
    description: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Step { connection, action } in &self.steps {
            writeln!(
                out,
                "  {connection} {:?}: {action}",
                self.protocols[*connection]
            )?;
        }
        writeln!(out, "{}", self.description)
    }
}

fn describe(what: impl fmt::Display, found: impl fmt::Debug, expected: impl fmt::Debug) -> String {
    format!("difference in {what}\n  sqlrep: {found:?}\n  SQLite: {expected:?}")
}

/// The cluster under test.
pub(super) struct Target {
    pub(super) cluster: Cluster,
    dqlite_leader: String,
}

impl Target {
    pub(super) fn start() -> Self {
        // An election would abort transactions, so use long election timeouts.
        let (cluster, addresses) = dqlite::start_cluster_with(&["--profile=wide"]);
        let (_, dqlite_leader) = dqlite::leader(&addresses);
        Self {
            cluster,
            dqlite_leader,
        }
    }

    /// Opens a connection to each side. `at` selects the node, where the protocol allows a choice.
    fn connect(&self, protocol: Protocol, at: usize, file: &Path) -> Pair {
        let mut nodes: Vec<Client> = self
            .cluster
            .nodes
            .iter()
            .map(|node| node.client.clone())
            .collect();
        nodes.rotate_left(at % self.cluster.nodes.len());
        let mut connection: Box<dyn Connection> = match protocol {
            Protocol::Http => Box::new(Stream::http(nodes)),
            Protocol::WebSocket => Box::new(Stream::websocket(&nodes[0])),
            Protocol::Dqlite => Box::new(dqlite::Client::open(&self.dqlite_leader)),
            Protocol::Shell => Box::new(Shell::start(&nodes[0])),
        };

        connection
            .execute(&Statement::new("PRAGMA busy_timeout = 0"))
            .unwrap();
        Pair {
            protocol,
            connection,
            oracle: Oracle::open(file, protocol != Protocol::Shell),
        }
    }

    /// Replaces the content of both databases with [`SETUP`].
    fn reset(&self, file: &Path) {
        let node = &self.cluster.nodes[0];
        let drops = "SELECT 'DROP ' || type || ' ' || name FROM sqlite_schema \
                     WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite%'";
        let drops = node.rows(drops, "linearizable").unwrap();
        let drops = drops
            .as_array()
            .into_iter()
            .flatten()
            .map(|row| row[0].clone());
        let statements: serde_json::Value = drops.chain(SETUP.map(Into::into)).collect();
        let response = node
            .send("/db/execute?transaction", &statements.to_string())
            .unwrap();
        assert!(
            response.status == 200 && !response.text.contains("error"),
            "{response:?}"
        );
        let mut oracle = Oracle::open(file, false);
        for sql in SETUP {
            oracle.execute(&Statement::new(sql)).unwrap();
        }
    }

    pub(super) fn run(&self, script: &Script, totals: &mut Totals) -> Result<(), Difference> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("oracle.db");
        self.reset(&file);
        let protocols = script.protocols.iter().enumerate();
        let mut pairs: Vec<Pair> = protocols
            .map(|(at, protocol)| self.connect(*protocol, at, &file))
            .collect();
        let mut steps = Vec::new();
        let result = script.steps.iter().try_for_each(|step| {
            let at = step.connection;
            let mut phases: Vec<Phase> = pairs.iter().map(|pair| pair.oracle.phase).collect();
            let pair = &mut pairs[at];
            pair.oracle.is_locked_out =
                phases[at] != Phase::Locking && phases.contains(&Phase::Locking);
            let Some(action) = schedule::admit(&phases, at, &step.action) else {
                totals.skipped += 1;
                return Ok(());
            };
            steps.push(Step {
                connection: at,
                action: action.clone(),
            });
            match &action {
                Action::Execute(statement) => pair.execute(statement, totals)?,
                Action::Sequence(statements) => pair.sequence(statements, totals)?,
                Action::Batch(statements) => pair.batch(statements, totals)?,
                Action::Reconnect => {
                    pair.connection.close();
                    *pair = self.connect(pair.protocol, at, &file);
                }
            }
            pair.compare_autocommit()?;
            phases[at] = pair.oracle.phase;
            schedule::update(&mut phases, at, &action);
            for (pair, phase) in pairs.iter_mut().zip(phases) {
                pair.oracle.phase = phase;
            }
            Ok(())
        });
        for mut pair in pairs {
            pair.connection.close();
        }
        let result = result.and_then(|()| self.compare_content(&file));
        result.map_err(|description| Difference {
            protocols: script.protocols.clone(),
            steps,
            description,
        })
    }

    fn compare_content(&self, file: &Path) -> Result<(), String> {
        let mut pair = self.connect(Protocol::Http, 0, file);
        let tables = Statement::new("SELECT name FROM sqlite_schema WHERE type = 'table'");
        let tables = pair.oracle.execute(&tables).unwrap().rows;
        let content = tables.iter().map(|row| match &row[0] {
            Value::Text(name) => format!("SELECT * FROM {name}"),
            other => panic!("invalid table name {other:?}"),
        });
        let schema = [
            "SELECT name, sql FROM sqlite_schema ORDER BY name",
            "PRAGMA user_version",
        ];
        let mut queries = schema.map(str::to_owned).into_iter().chain(content);
        queries.try_for_each(|sql| pair.execute(&Statement::new(sql), &mut Totals::default()))
    }
}

/// A connection to the cluster, and the SQLite connection that it must behave like.
struct Pair {
    protocol: Protocol,
    connection: Box<dyn Connection>,
    oracle: Oracle,
}

impl Pair {
    /// Returns whether `failure` is accepted without running the statement on the oracle.
    fn is_explicit(&self, statement: &Statement, failure: &Failure, totals: &mut Totals) -> bool {
        let rule = explicit::rule(&self.oracle, statement, failure);
        rule.inspect(|rule| *totals.explicit.entry(rule).or_default() += 1)
            .is_some()
    }

    /// Runs a statement on the oracle, and compares the outcome with `found`.
    fn check(
        &mut self,
        statement: &Statement,
        found: &Outcome,
        totals: &mut Totals,
    ) -> Result<(), String> {
        if found
            .as_ref()
            .is_err_and(|failure| self.is_explicit(statement, failure, totals))
        {
            self.oracle.skip();
            return Ok(());
        }
        let rowid = self.oracle.last_insert_rowid();
        let expected = self.oracle.execute(statement);
        totals.count(self.protocol, &expected);
        match outcomes_match(self.protocol, statement, rowid, found, &expected) {
            true => Ok(()),
            false => Err(describe(statement, found, expected)),
        }
    }

    fn execute(&mut self, statement: &Statement, totals: &mut Totals) -> Result<(), String> {
        let found = self.connection.execute(statement);
        self.check(statement, &found, totals)
    }

    fn sequence(&mut self, statements: &[Statement], totals: &mut Totals) -> Result<(), String> {
        let found = self.connection.sequence(&join(statements)).err();
        let mut expected = None;
        for statement in statements {
            if found
                .as_ref()
                .is_some_and(|failure| self.is_explicit(statement, failure, totals))
            {
                self.oracle.skip();
                return Ok(());
            }
            let outcome = self.oracle.execute(statement);
            totals.count(self.protocol, &outcome);
            expected = outcome.err();
            if expected.is_some() {
                break;
            }
        }
        match (&found, &expected) {
            (None, None) => Ok(()),
            (Some(found), Some(expected)) if failures_match(found, expected) => Ok(()),
            _ => Err(describe("the error of the sequence", found, expected)),
        }
    }

    fn batch(
        &mut self,
        statements: &[(Condition, Statement)],
        totals: &mut Totals,
    ) -> Result<(), String> {
        let found = self.connection.batch(statements);
        // Earlier outcomes have already been compared, so they are the oracle's too.
        let succeeded = |at: usize| matches!(found[at], Some(Ok(_)));
        for ((condition, statement), outcome) in statements.iter().zip(&found) {
            let runs = match *condition {
                Condition::Always => true,
                Condition::Succeeded(at) => succeeded(at),
                Condition::NotSucceeded(at) => !succeeded(at),
            };
            match (outcome, runs) {
                (Some(outcome), true) => {
                    match explicit::batch_rule(&self.oracle, statements, *condition, outcome) {
                        Some(rule) => *totals.explicit.entry(rule).or_default() += 1,
                        None => self.check(statement, outcome, totals)?,
                    }
                }
                (None, false) => {}
                _ => return Err(describe(format!("whether {statement} runs"), &found, runs)),
            }
        }
        Ok(())
    }

    fn compare_autocommit(&mut self) -> Result<(), String> {
        let expected = self.oracle.phase == Phase::Autocommit;
        match self.connection.is_autocommit() {
            Some(found) if found != expected => Err(describe("autocommit", found, expected)),
            _ => Ok(()),
        }
    }
}
