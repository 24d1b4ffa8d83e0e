//! A counter on each kind of state machine, and the directories and addresses of its nodes.

use sqlrep_core::{Settings, StateMachine};
use sqlrep_host::{Builder, Host, HostError, Replicated, SimpleMachine, Sql, SqlMode};
use sqlrep_sql::{Outcome, Request, Value};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

pub(crate) const WAIT: Duration = Duration::from_secs(120);

pub(crate) type Page = Sql<sqlrep_wal_sm::PageMachine>;
pub(crate) type Statement = Sql<sqlrep_statement_sm::StatementMachine>;
pub(crate) type Simple = Replicated<Number>;

pub(crate) trait Counter: StateMachine + Sized {
    async fn start(builder: Builder) -> Result<Host<Self>, HostError>;
    /// Adds one, and returns the new count.
    async fn add(host: &Host<Self>, key: &str) -> Result<i64, HostError>;
    async fn count(host: &Host<Self>) -> Result<i64, HostError>;
}

pub(crate) struct Number(i64);

impl SimpleMachine for Number {
    fn apply(&mut self, _: &[u8]) -> Vec<u8> {
        self.0 += 1;
        self.0.to_le_bytes().into()
    }

    fn snapshot(&self) -> io::Result<Vec<u8>> {
        Ok(self.0.to_le_bytes().into())
    }

    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.0 = i64::from_le_bytes(snapshot.try_into().map_err(io::Error::other)?);
        Ok(())
    }
}

impl Counter for Simple {
    async fn start(builder: Builder) -> Result<Host<Self>, HostError> {
        builder.start(Number(0)).await
    }

    async fn add(host: &Host<Self>, key: &str) -> Result<i64, HostError> {
        let reply = host.write_once(key, "").await?;
        Ok(i64::from_le_bytes(reply.try_into().unwrap()))
    }

    async fn count(host: &Host<Self>) -> Result<i64, HostError> {
        host.read(|number| number.0).await
    }
}

impl<M: SqlMode> Counter for Sql<M> {
    async fn start(builder: Builder) -> Result<Host<Self>, HostError> {
        builder.start_sql().await
    }

    async fn add(host: &Host<Self>, key: &str) -> Result<i64, HostError> {
        let sql = "CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (random())";
        match &host
            .execute_once(key, Request::execute(sql))
            .await?
            .outcomes[..]
        {
            [Outcome::Written(written)] => Ok(written.last_insert_id),
            other => panic!("{other:?}"),
        }
    }

    async fn count(host: &Host<Self>) -> Result<i64, HostError> {
        match &host
            .query(Request::query("SELECT count(*) FROM t"))
            .await?
            .values[0][0]
        {
            Value::Integer(count) => Ok(*count),
            other => panic!("{other:?}"),
        }
    }
}

/// Returns a node that tolerates a busy machine, and purges its log after each checkpoint.
pub(crate) fn builder(directory: &Path, address: &str) -> Builder {
    let mut tuning = Settings::wide();
    tuning.log_retention_entries = 1;
    Builder::new(directory, address).tuning(tuning)
}

pub(crate) struct Site {
    data: TempDir,
    pub(crate) addresses: Vec<String>,
}

impl Site {
    pub(crate) fn new(nodes: usize) -> Self {
        sqlrep_core::memory::exit_at_task_panics();
        Self {
            data: tempfile::tempdir().unwrap(),
            addresses: sqlrep_launcher::free_addresses(nodes).unwrap(),
        }
    }

    pub(crate) fn directory(&self, node: usize) -> PathBuf {
        self.data.path().join(node.to_string())
    }

    pub(crate) fn node(&self, node: usize) -> Builder {
        builder(&self.directory(node), &self.addresses[node]).cluster(&self.addresses)
    }

    pub(crate) async fn start<C: Counter>(&self, node: usize) -> Host<C> {
        C::start(self.node(node)).await.unwrap()
    }

    pub(crate) async fn start_three<C: Counter>(&self) -> [Host<C>; 3] {
        [
            self.start(0).await,
            self.start(1).await,
            self.start(2).await,
        ]
    }
}

pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT, poll).await.expect(what);
}

pub(crate) async fn lead<M: StateMachine>(host: &Host<M>) {
    let (member, node) = (host.member(), Some(host.member().status().node));
    until("the node leads", async || {
        member.transfer(node, WAIT).await.is_ok()
    })
    .await;
}

#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T, HostError>, text: &str) {
    let error = result.err().expect(text).to_string();
    assert!(error.contains(text), "{error}");
}

/// Runs generic tests with the listed types, in a module for each type.
macro_rules! test_with {
    ($($module:ident: $type:ty),+ => $tests:tt) => {
        $(mod $module { crate::fixture::test_with!(@each $type, $tests); })+
    };
    (@each $type:ty, [$($test:ident),+]) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $test() {
            Box::pin(super::$test::<$type>()).await;
        })+
    };
}
pub(crate) use test_with;
