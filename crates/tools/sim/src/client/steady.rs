//! A singleton that is the only writer, once the other clients have finished. Its node must become
//! the leader, and none of its transactions may fail.

use super::Client;
use super::pages::{Connection, stream};
use super::singleton::LEASE_MS;
use sqlrep_node::PageService;
use sqlrep_page_client::{ClientError, hello, supervise};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::singleton::{Action, Reply, Request};
use std::time::Duration;
use tokio::time::sleep;

pub(crate) const FOLLOWED: &str = "leaders that followed a singleton";

/// Time after which the program starts again, because a late effect of a fault has interfered.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);

impl Client {
    pub(crate) async fn attract_leadership(mut self, service: PageService) {
        loop {
            sleep(Duration::from_millis(200)).await;
            if self.world.steady_writer() != Some(self.machine.number) {
                continue;
            }
            let Some(mut connection) = Box::pin(self.start_alone(&service)).await else {
                continue;
            };
            match Box::pin(self.write_until_leading(&mut connection)).await {
                Ok(true) => break,
                Ok(false) => self.world.note("the leadership hasn't followed yet"),
                Err(_) if self.world.has_quarantined() => {}
                Err(error) => self.world.problem(format_args!("{}: {error}", self.name)),
            }
        }
        self.read_all().await;
        self.world.count(FOLLOWED);
        self.world.set_steady_writer(None);
    }

    /// Fails while the node still has a connection that a partition has broken, for example.
    async fn start_alone(&self, service: &PageService) -> Option<Connection> {
        let acquire = || {
            let request = Request {
                name: "steady".to_owned(),
                holder: 0,
                action: Action::Acquire(u32::MAX),
            };
            supervise(stream(service), request)
        };
        // The second start removes the other singletons, whose leases have ended by then.
        acquire().await.ok()?;
        sleep(2 * Duration::from_millis(LEASE_MS.into())).await;
        let Reply::Granted(generation) = acquire().await.ok()? else {
            return None;
        };
        let greeting = Opening::Hello(hello(3), Some(generation));
        Connection::open(stream(service), &greeting).await.ok()
    }

    /// Returns whether a transaction has run on the leader.
    async fn write_until_leading(&self, connection: &mut Connection) -> Result<bool, ClientError> {
        let (end, mut leads) = (self.world.now() + ATTEMPT_MAX, false);
        while !leads && self.world.now() < end {
            leads = self.machine.led_term().is_some();
            connection.begin_writing().await?;
            sleep(self.random.millis(0, 150)).await;
            self.commit_row(connection, self.world.unique()).await?;
            sleep(self.random.millis(0, 300)).await;
        }
        Ok(leads)
    }
}
