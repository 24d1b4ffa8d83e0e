//! The supervisor of a singleton on one machine, and its program. The program goes on committing
//! after its lease, as that of a frozen machine does.
//!
//! No two supervisors may count on the lease at once, and every commit of an instance must be in
//! the state that each later instance starts with. That includes commits with unknown outcomes.

use super::Client;
use super::pages::{Connection, stream};
use crate::history::{CallResult, Operation};
use crate::world::Stage;
use sqlrep_node::PageService;
use sqlrep_page_client::{ClientError, hello, supervise};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::singleton::{Action, Reply, Request, Watch, deadlines};
use sqlrep_pages_wire::{FailureKind, Hello, Level};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(crate) const COUNTERS: [&str; 4] = [
    "starts of singletons",
    "lapsed leases of singletons",
    "commits of singletons",
    "fenced commits",
];

/// Short enough for a run to have several failovers.
pub(super) const LEASE_MS: u32 = 800;

/// One start of a program.
pub(crate) struct Instance {
    /// The time until which its supervisor lets it run.
    until: Duration,
    /// The log index of the first state that it read.
    began: Option<u64>,
    /// The log index of its last commit.
    committed: u64,
    /// The row of its last attempt to commit, which is the only one whose outcome can be unknown.
    attempted: Option<i64>,
}

fn rows(connection: &Connection) -> Result<Vec<i64>, ClientError> {
    let ids = connection.image.integers("SELECT id FROM ids");
    ids.map_err(|error| ClientError::Violation(error.to_string()))
}

impl Client {
    pub(crate) async fn supervise(self, service: PageService) {
        self.set_up().await;
        let mut seen = None;
        while self.world.stage() == Stage::Faults {
            sleep(self.random.millis(20, 400)).await;
            let holder = self.world.unique();
            let call = |action| {
                let name = self.world.name().to_owned();
                supervise(
                    stream(&service),
                    Request {
                        name,
                        holder,
                        action,
                    },
                )
            };
            // The turn is only advice, so an attempt follows whatever the response is.
            if self.random.chance(50) {
                let watch = Watch {
                    age_ms: Some(self.random.below(600)),
                    waits: true,
                    seen,
                    ..Watch::default()
                };
                if let Ok(Reply::Standing { other, .. }) = call(Action::Watch(watch)).await {
                    seen = other.map(|it| it.generation);
                }
            }
            let sent = self.world.now();
            let generation = match call(Action::Acquire(LEASE_MS)).await {
                Ok(Reply::Granted(it)) if self.world.now() < self.end_of_lease(sent) => it,
                Err(ClientError::Closed(_)) => return,
                _ => continue,
            };
            let own = self.record_instance(self.end_of_lease(sent));
            let until = || self.world.with_instances(|all| all[own].until);
            let set_until = |time| self.world.with_instances(|all| all[own].until = time);
            let keep = async {
                for _ in 0..self.random.below(20) {
                    sleep(Duration::from_millis(100)).await;
                    let sent = self.world.now();
                    let renewed = timeout(
                        until().saturating_sub(sent),
                        call(Action::Renew(generation)),
                    )
                    .await;
                    if matches!(renewed, Ok(Ok(Reply::Granted(_)))) && self.world.now() < until() {
                        set_until(self.end_of_lease(sent));
                    }
                }
                if self.random.chance(50) {
                    return self.world.count(COUNTERS[1]);
                }
                set_until(Duration::ZERO);
                // The lease ends by itself if this fails.
                drop(call(Action::Release).await);
            };
            let ((), ran) =
                tokio::join!(keep, Box::pin(self.run_instance(&service, generation, own)));
            match ran {
                Err(ClientError::Failed(it)) if it.message.contains("active instance") => {
                    self.world.count(COUNTERS[3])
                }
                Err(error) => self.check_error(&error),
                Ok(()) => {}
            }
        }
    }

    fn end_of_lease(&self, sent: Duration) -> Duration {
        let (_, kill) = deadlines(Duration::from_millis(LEASE_MS.into()));
        sent + kill * 100 / self.machine.clock_rate()
    }

    fn record_instance(&self, until: Duration) -> usize {
        let now = self.world.now();
        let (overlaps, own) = self.world.with_instances(|all| {
            let overlaps = all.iter().any(|other| other.until > now);
            all.push(Instance {
                until,
                began: None,
                committed: 0,
                attempted: None,
            });
            (overlaps, all.len() - 1)
        });
        if overlaps {
            self.world.problem(format_args!(
                "{} started a singleton during another's lease",
                self.name
            ));
        }
        self.world.count(COUNTERS[0]);
        own
    }

    fn update_instance(&self, own: usize, update: impl FnOnce(&mut Instance)) {
        let is_ordered = self.world.with_instances(|all| {
            update(&mut all[own]);
            let mut committed = 0;
            all.iter().all(|instance| {
                let earlier = committed;
                committed = earlier.max(instance.committed);
                instance.began.is_none_or(|began| earlier <= began)
            })
        });
        if !is_ordered {
            self.world.problem(format_args!(
                "{}: a singleton started without a commit of an earlier instance",
                self.name
            ));
        }
    }

    /// Checks that no earlier instance has added a row since this one started with `first`.
    fn check_late_rows(&self, own: usize, first: &[i64], now: &[i64]) {
        let late = self.world.with_instances(|all| {
            let mut attempts = all[..own].iter().filter_map(|it| it.attempted);
            attempts.find(|id| now.contains(id) && !first.contains(id))
        });
        if let Some(id) = late {
            self.world.problem(format_args!(
                "{}: row {id} of a singleton appeared after its successor's start",
                self.name
            ));
        }
    }

    /// Inserts rows until a commit is rejected.
    async fn run_instance(
        &self,
        service: &PageService,
        generation: u64,
        own: usize,
    ) -> Result<(), ClientError> {
        let greeting = Opening::Hello(
            Hello {
                wait_ms: 3000,
                ..hello(2)
            },
            Some(generation),
        );
        let mut connection = Connection::open(stream(service), &greeting).await?;
        let began = connection.begin(Level::Local).await?.state.index;
        self.update_instance(own, |it| it.began = Some(began));
        let first = rows(&connection)?;
        while self.world.stage() == Stage::Faults {
            sleep(self.random.millis(0, 60)).await;
            connection.begin_writing().await?;
            self.check_late_rows(own, &first, &rows(&connection)?);
            if self.random.chance(3) {
                // The program freezes while it has the writer.
                sleep(self.random.millis(0, LEASE_MS.into())).await;
            }
            let id = self.world.unique();
            self.update_instance(own, |it| it.attempted = id.try_into().ok());
            let index = self.commit_row(&mut connection, id).await?;
            self.update_instance(own, |it| it.committed = index);
            self.world.count(COUNTERS[2]);
        }
        Ok(())
    }

    /// Ends a transaction by inserting a row. Returns the least log index that the commit can have.
    pub(super) async fn commit_row(
        &self,
        connection: &mut Connection,
        id: u64,
    ) -> Result<u64, ClientError> {
        let sql = format!("INSERT INTO ids VALUES ({id}, '', zeroblob(40))");
        let change = connection.image.execute(&sql);
        let change = change.map_err(|error| ClientError::Violation(error.to_string()))?;
        let operation = Operation::Insert { ids: vec![id] };
        let call = self.record_start(&operation);
        let committed = connection.commit(&change, id.into()).await;
        let result = match &committed {
            Ok(_) => CallResult::Done,
            Err(ClientError::Failed(it)) if it.kind != FailureKind::Unknown => {
                CallResult::Rejected(it.message.clone())
            }
            Err(error) => CallResult::Unknown(error.to_string()),
        };
        self.record_end(call, &operation, &result);
        Ok(committed?.map_or(connection.state.index + 1, |state| state.index))
    }
}
