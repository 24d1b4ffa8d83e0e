//! Clients that write continuously and fail over. The clients are spread over the nodes, and a
//! client whose request fails moves to the next node. At the end, every acknowledged row must
//! exist.

use super::client::{Connection, post, send_once};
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
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after a repeated failure, and the interval at which progress is polled.
const PAUSE: Duration = Duration::from_millis(2);

/// Timeout for writes to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);

/// The progress of the clients so far.
#[derive(Default)]
pub(super) struct WriteProgress {
    pub(super) acknowledged: Cell<u64>,
    last: Cell<Moment>,
    /// The longest period in which no client received an acknowledgement.
    pub(super) longest: Cell<Duration>,
    /// Number of writes that failed immediately after the client had failed over to the next node.
    pub(super) errors: Cell<u64>,
    next: Cell<u64>,
    stop: Cell<bool>,
}

impl WriteProgress {
    fn acknowledge(&self, now: Moment) {
        let gap = now.since(self.last.replace(now));
        self.longest.set(self.longest.get().max(gap));
        self.acknowledged.set(self.acknowledged.get() + 1);
    }
}

/// Runs `work` while `count` clients write to the nodes at `addresses`.
pub(super) async fn with_concurrent_writes<T>(
    clock: &dyn Clock,
    addresses: &[String],
    count: usize,
    progress: &WriteProgress,
    work: impl Future<Output = T>,
) -> T {
    let clients = (0..count).map(|client| write(clock, addresses, client, progress));
    let work = async {
        let done = work.await;
        progress.stop.set(true);
        done
    };
    tokio::join!(join_all(clients), work).1
}

/// Runs one client until it is stopped.
async fn write(clock: &dyn Clock, addresses: &[String], client: usize, progress: &WriteProgress) {
    let (mut at, mut connection, mut request) = (client, None, Vec::new());
    let mut failed_over = false;
    while !progress.stop.get() {
        request.clear();
        writes::insert(progress.next.replace(progress.next.get() + 1), &mut request);
        let address = &addresses[at % addresses.len()];
        let attempt = tokio::time::timeout(
            CLIENT_TIMEOUT,
            send_write(address, &mut connection, &request),
        );
        if matches!(attempt.await, Ok(Ok(true))) {
            progress.acknowledge(clock.now());
            failed_over = false;
            continue;
        }
        // Timeouts and error responses are treated alike: only acknowledgements count.
        (at, connection) = (at + 1, None);
        if failed_over {
            progress.errors.set(progress.errors.get() + 1);
            tokio::time::sleep(PAUSE).await;
        }
        failed_over = true;
    }
}

/// Sends a write, connecting first if necessary. Returns whether the write was acknowledged.
async fn send_write(
    address: &str,
    connection: &mut Option<Connection>,
    request: &[u8],
) -> std::io::Result<bool> {
    let open = match connection.take() {
        Some(open) => open,
        None => Connection::open(address).await?,
    };
    let open = connection.insert(open);
    Ok(open.call(request).await?.is_success())
}

/// Waits until another [`WRITES_BETWEEN`] writes are acknowledged.
pub(super) async fn wait_for_writes(progress: &WriteProgress) -> Result<(), BenchError> {
    let enough = progress.acknowledged.get() + WRITES_BETWEEN;
    let wait = async {
        while progress.acknowledged.get() < enough {
            tokio::time::sleep(PAUSE).await;
        }
    };
    let waited = tokio::time::timeout(RESUME_TIMEOUT, wait).await;
    waited.map_err(|_| BenchError::Late {
        what: "writes to resume",
        waited: RESUME_TIMEOUT,
    })
}

pub(super) async fn verify_no_lost_writes(
    nodes: &Nodes,
    acknowledged: u64,
) -> Result<(), BenchError> {
    let mut request = Vec::new();
    let body = "[\"SELECT count(*) FROM t\"]";
    post(&mut request, "/db/query?level=linearizable", body);
    let address = nodes.http(nodes.leader().await?);
    let (_, body) = send_once(address, &request).await?;
    let text = || BenchError::Response(String::from_utf8_lossy(&body).into_owned());
    let response: Value = serde_json::from_slice(&body).map_err(|_| text())?;
    let found = response["results"][0]["values"][0][0]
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
        let progress = WriteProgress::default();
        for ms in [10, 30, 35] {
            progress.acknowledge(Moment(Duration::from_millis(ms)));
        }
        assert_eq!(progress.longest.get(), Duration::from_millis(20));
        assert_eq!(progress.acknowledged.get(), 3);
    }
}
