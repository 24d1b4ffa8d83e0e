//! Reports that the node is ready: in the log, and with its addresses on `--ready-fd`.

use sqlrep_node::{Node, NodeOptions};
use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

/// Delay between two health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// That delay if no process is waiting for the result.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout of one health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the node can serve requests, then logs that and writes JSON to `descriptor`.
pub(super) async fn report(
    node: &Node,
    options: &NodeOptions,
    descriptor: Option<u32>,
) -> io::Result<()> {
    let admin = node.admin();
    loop {
        let health = admin.health(false, HEALTH_TIMEOUT).await;
        if health.leader && health.store && health.database.is_ok() {
            break;
        }
        tokio::time::sleep(descriptor.map_or(LOG_POLL_INTERVAL, |_| POLL_INTERVAL)).await;
    }
    tracing::info!("ready");
    let line = serde_json::json!({
        "node": node.id().to_string(),
        "http": options.http_advertised,
        "raft": options.raft_advertised,
    });
    let Some(descriptor) = descriptor else {
        return Ok(());
    };
    // The write can block, and this thread also has to react to signals and failures.
    let written = tokio::task::spawn_blocking(move || write(descriptor, &format!("{line}\n")));
    written.await?
}

fn write(descriptor: u32, line: &str) -> io::Result<()> {
    match descriptor {
        1 => {
            let mut out = io::stdout().lock();
            out.write_all(line.as_bytes())?;
            out.flush()
        }
        2 => io::stderr().lock().write_all(line.as_bytes()),
        // Reopening the descriptor by path avoids taking ownership of the inherited one.
        other => {
            let mut file = File::options()
                .write(true)
                .open(format!("/dev/fd/{other}"))?;
            file.write_all(line.as_bytes())
        }
    }
}
