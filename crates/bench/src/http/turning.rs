//! Clients that write continuously and fail over. The clients are spread over the nodes, and a
//! client whose request fails moves to the next node. At the end, every acknowledged row must
//! exist.

use super::client::{Connection, once, post};
use super::nodes::Nodes;
use super::writes;
use crate::BenchError;
use futures_util::future::join_all;
use serde_json::Value;
use sqlrep_env::{Clock, Moment};
use std::cell::Cell;
use std::time::Duration;

/// Number of acknowledged writes after which the cluster counts as recovered.
const WRITES_BETWEEN: u64 = 200;

/// Timeout for a response, after which a client moves to the next node.
const PATIENCE: Duration = Duration::from_secs(5);

/// Delay after a repeated failure, and the interval at which progress is polled.
const PAUSE: Duration = Duration::from_millis(2);

/// Timeout for writes to resume.
const RESUME_MAX: Duration = Duration::from_secs(60);

/// The progress of the clients so far.
#[derive(Default)]
pub(super) struct Told {
    pub(super) acknowledged: Cell<u64>,
    last: Cell<Moment>,
    /// The longest period in which no client received an acknowledgement.
    pub(super) longest: Cell<Duration>,
    /// Number of writes that failed directly after their client had moved to the next node.
    pub(super) errors: Cell<u64>,
    next: Cell<u64>,
    stop: Cell<bool>,
}

impl Told {
    fn acknowledge(&self, now: Moment) {
        let gap = now.since(self.last.replace(now));
        self.longest.set(self.longest.get().max(gap));
        self.acknowledged.set(self.acknowledged.get() + 1);
    }
}

/// Runs `work` while `count` clients write to the nodes at `addresses`.
pub(super) async fn written_beside<T>(
    clock: &dyn Clock,
    addresses: &[String],
    count: usize,
    told: &Told,
    work: impl Future<Output = T>,
) -> T {
    let clients = (0..count).map(|client| write(clock, addresses, client, told));
    let work = async {
        let done = work.await;
        told.stop.set(true);
        done
    };
    tokio::join!(join_all(clients), work).1
}

/// Runs one client until it is stopped.
async fn write(clock: &dyn Clock, addresses: &[String], client: usize, told: &Told) {
    let (mut at, mut connection, mut request) = (client, None, Vec::new());
    let mut turned = false;
    while !told.stop.get() {
        request.clear();
        writes::insert(told.next.replace(told.next.get() + 1), &mut request);
        let address = &addresses[at % addresses.len()];
        let asked = tokio::time::timeout(PATIENCE, ask(address, &mut connection, &request));
        if matches!(asked.await, Ok(Ok(true))) {
            told.acknowledge(clock.now());
            turned = false;
            continue;
        }
        // Timeouts and error responses are treated alike: only acknowledgements count.
        (at, connection) = (at + 1, None);
        if turned {
            told.errors.set(told.errors.get() + 1);
            tokio::time::sleep(PAUSE).await;
        }
        turned = true;
    }
}

/// Sends a write, connecting first if necessary. Returns whether the write was acknowledged.
async fn ask(
    address: &str,
    connection: &mut Option<Connection>,
    request: &[u8],
) -> std::io::Result<bool> {
    let open = match connection.take() {
        Some(open) => open,
        None => Connection::open(address).await?,
    };
    let open = connection.insert(open);
    Ok(open.call(request).await?.is_done())
}

/// Waits until another [`WRITES_BETWEEN`] writes are acknowledged.
pub(super) async fn resumed(told: &Told) -> Result<(), BenchError> {
    let enough = told.acknowledged.get() + WRITES_BETWEEN;
    let wait = async {
        while told.acknowledged.get() < enough {
            tokio::time::sleep(PAUSE).await;
        }
    };
    let waited = tokio::time::timeout(RESUME_MAX, wait).await;
    waited.map_err(|_| BenchError::Late {
        what: "writes to resume",
        waited: RESUME_MAX,
    })
}

pub(super) async fn nothing_lost(nodes: &Nodes, acknowledged: u64) -> Result<(), BenchError> {
    let mut request = Vec::new();
    let body = "[\"SELECT count(*) FROM t\"]";
    post(&mut request, "/db/query?level=linearizable", body);
    let address = nodes.http(nodes.leader().await?);
    let (_, body) = once(address, &request).await?;
    let text = || BenchError::Answer(String::from_utf8_lossy(&body).into_owned());
    let answer: Value = serde_json::from_slice(&body).map_err(|_| text())?;
    let found = answer["results"][0]["values"][0][0]
        .as_u64()
        .ok_or_else(text)?;
    if found < acknowledged {
        return Err(BenchError::Lost {
            acknowledged,
            found,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_the_time_between_consecutive_acknowledgements() {
        let told = Told::default();
        for ms in [10, 30, 35] {
            told.acknowledge(Moment(Duration::from_millis(ms)));
        }
        assert_eq!(told.longest.get(), Duration::from_millis(20));
        assert_eq!(told.acknowledged.get(), 3);
    }
}
