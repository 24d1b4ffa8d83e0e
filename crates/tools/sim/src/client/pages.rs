//! A client that works like an application with `libsqlrep`: it runs SQL on its own copy of the
//! database, and commits the changed pages through its node.
//!
//! Its operations go into the same history as those of the other clients. It also checks its copy
//! against the checksum of every state that it reads.

use super::{Client, REGISTERS, RETRIES, session, transactions};
use crate::faults::hangs;
use crate::history::{CallResult, Operation, SessionEnd, TransferMethod};
use crate::world::Stage;
use sqlrep_core::ReadLevel;
use sqlrep_node::PageService;
use sqlrep_page_client::{ClientError, hello};
use sqlrep_pages_wire::chain::is_undecided;
use sqlrep_pages_wire::{FailureKind, Hello, Level, Request};
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::time::{MissedTickBehavior, interval};

pub(super) type Connection = sqlrep_page_client::Client<DuplexStream>;

/// The counter names for the ways in which the commits of pages end.
const PAGE_COMMITS: [&str; 2] = ["page commits", "page commits settled"];

/// The counter names for the ways in which transactions on undecided commits end.
pub(crate) const CHAINS: [&str; 3] = [
    "chained commits",
    "chained reads",
    "chained transactions that failed",
];

/// The interval at which the clients of chains begin, so that they meet in the queue.
const BURST_INTERVAL: Duration = Duration::from_millis(120);

/// The limit for holding the writer, which some transactions exceed.
pub(crate) const WRITER_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) fn unsigned(values: Vec<i64>) -> u64 {
    u64::try_from(values[0]).expect("clients write only non-negative numbers")
}

/// Returns a new connection to `service`.
pub(super) fn stream(service: &PageService) -> DuplexStream {
    let (ours, theirs) = tokio::io::duplex(1 << 16);
    tokio::spawn(service.serve(theirs));
    ours
}

impl Client {
    /// Runs operations through `service` until the simulation reaches its quiet stage.
    pub(crate) async fn run_on_pages(self, service: PageService) {
        let (mut kept, mut bursts) = (None, interval(BURST_INTERVAL));
        bursts.set_missed_tick_behavior(MissedTickBehavior::Skip);
        self.set_up().await;
        while self.world.stage() != Stage::Quiet {
            match self.machine.shape.chains {
                true => drop(bursts.tick().await),
                false => tokio::time::sleep(self.random.millis(0, 80)).await,
            }
            // Some applications connect for each request.
            let connection = match kept.take().filter(|_| !self.random.chance(10)) {
                Some(connection) => Ok(connection),
                None => self.connect(&service).await,
            };
            // The connection fails only if the node is stopping.
            let Ok(mut connection) = connection else {
                return;
            };
            let operation = self.next_on_pages();
            let call = self.record_start(&operation);
            let performed = Box::pin(self.transact(&service, &mut connection, &operation)).await;
            let result = performed.unwrap_or_else(|error| {
                self.check_error(&error);
                CallResult::Rejected(error.to_string())
            });
            if is_undecided(&connection.state) {
                self.world.count(match result {
                    CallResult::Value(_) if matches!(operation, Operation::Read { .. }) => {
                        CHAINS[1]
                    }
                    CallResult::Rejected(_) | CallResult::Unknown(_) => CHAINS[2],
                    _ => CHAINS[0],
                });
            }
            self.record_end(call, &operation, &result);
            let ended = connection.send(&Request::End).await;
            let released = connection.call(&Request::Release).await;
            kept = (ended.is_ok() && released.is_ok()).then_some(connection);
        }
    }

    pub(super) async fn connect(&self, service: &PageService) -> Result<Connection, ClientError> {
        if self.machine.is_hanging() {
            self.world.count(hangs::CONNECTIONS);
        }
        let wait_ms = 3000;
        Connection::connect(
            stream(service),
            Hello {
                wait_ms,
                ..hello(1)
            },
        )
        .await
    }

    /// Reports an error that a correct client should never get.
    pub(super) fn check_error(&self, error: &ClientError) {
        let is_expected = match error {
            ClientError::Closed(_) => true,
            ClientError::Violation(_) => false,
            ClientError::Failed(failure) if failure.message.contains("was removed") => true,
            ClientError::Failed(failure) => !matches!(
                failure.kind,
                FailureKind::Rejected | FailureKind::Incompatible
            ),
        };
        if !is_expected {
            self.world.problem(format_args!("{}: {error}", self.name));
        }
    }

    fn next_on_pages(&self) -> Operation {
        let (register, ending) = (self.random.below(REGISTERS), SessionEnd::Commit);
        match self.random.below(6) {
            0 => Operation::Write {
                register,
                value: self.world.unique(),
            },
            1 => Operation::Insert {
                ids: vec![self.world.unique()],
            },
            2 => self.transfer(TransferMethod::Session(ending)),
            3 => Operation::Count { ending },
            _ => Operation::Read {
                register,
                level: *self
                    .random
                    .pick(&[ReadLevel::Linearizable, ReadLevel::None]),
            },
        }
    }

    /// Performs one operation. An error means that it had no effect.
    async fn transact(
        &self,
        service: &PageService,
        connection: &mut Connection,
        operation: &Operation,
    ) -> Result<CallResult, ClientError> {
        let query = |connection: &Connection, sql: &str| {
            let values = connection.image.integers(sql);
            values.map_err(|error| ClientError::Violation(format!("{sql}: {error}")))
        };
        let chains = self.machine.shape.chains;
        if let Operation::Read { register, level } = operation {
            let is_local = *level == ReadLevel::None;
            let level = [Level::Linearizable, Level::Local][usize::from(is_local)];
            let predecessor = match chains && !is_local {
                true => connection.begin_chained().await?,
                false => connection.begin(level).await.map(|_| None)?,
            };
            let sql = format!("SELECT v FROM registers WHERE id = {register}");
            let value = CallResult::Value(unsigned(query(connection, &sql)?));
            let Some(key) = predecessor.map(|key| u128::from_be_bytes(key.0)) else {
                return Ok(value);
            };
            let lost = CallResult::Rejected("it has read a lost commit".to_owned());
            let is_confirmed = connection.settle(key, connection.state).await?;
            return Ok(if is_confirmed { value } else { lost });
        }
        // Without the writer, only the leader's check of the base prevents a lost update.
        match self.random.chance(75) {
            // The other clients commit separately, as those of FUSE do.
            true if chains && self.random.chance(85) => drop(connection.begin_chained().await?),
            true => connection.begin_writing().await?,
            false => drop(connection.begin(Level::Linearizable).await?),
        }
        let (sql, done) = match operation {
            Operation::Write { register, value } => {
                let sql = format!("UPDATE registers SET v = {value} WHERE id = {register}");
                (vec![sql], CallResult::Done)
            }
            // The defaults of the other columns would depend on the host.
            Operation::Insert { ids } => {
                let insert = |id| format!("INSERT INTO ids VALUES ({id}, '', zeroblob(40))");
                let mut sql: Vec<_> = ids.iter().map(insert).collect();
                if self.machine.shape.feed.is_some() {
                    sql.extend(transactions::generate(&self.random));
                }
                (sql, CallResult::Done)
            }
            _ => {
                let values = query(connection, &session::reads(operation).join(" UNION ALL "))?;
                session::writes(operation, &values)
            }
        };
        let change = match connection.image.execute(&sql.join(";")) {
            Ok(change) => change,
            Err(error) => return Ok(CallResult::Rejected(error.to_string())),
        };
        let pause_max = if self.random.chance(3) { 500 } else { 5 };
        tokio::time::sleep(self.random.millis(0, pause_max)).await;
        let key = self.world.unique().into();
        if self.random.chance(10) {
            // The response is lost, so the settlement races with the commit.
            let commit = connection.write(&change, key).await?;
            connection.send(&Request::Commit(commit)).await?;
            tokio::time::sleep(self.random.millis(0, 10)).await;
        } else {
            match connection.commit(&change, key).await {
                Ok(_) => {
                    self.world.count(PAGE_COMMITS[0]);
                    return Ok(done);
                }
                Err(ClientError::Failed(failure)) if failure.kind != FailureKind::Unknown => {
                    return Err(ClientError::Failed(failure));
                }
                Err(error) => self.check_error(&error),
            }
        }
        Ok(self.settle(service, connection, key, done).await)
    }

    /// Determines the outcome of a commit on a new connection, which replaces `connection`.
    async fn settle(
        &self,
        service: &PageService,
        connection: &mut Connection,
        key: u128,
        done: CallResult,
    ) -> CallResult {
        let (base, mut why) = (connection.state, String::new());
        for _ in 0..=RETRIES {
            let settled = async {
                *connection = self.connect(service).await?;
                connection.settle(key, base).await
            };
            match settled.await {
                Ok(is_done) => {
                    self.world.count(PAGE_COMMITS[1]);
                    let lost = CallResult::Rejected("settled as not committed".to_owned());
                    return if is_done { done } else { lost };
                }
                Err(error) => why = error.to_string(),
            }
        }
        CallResult::Unknown(why)
    }
}
