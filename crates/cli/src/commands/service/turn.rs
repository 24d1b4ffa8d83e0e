//! Asks a service's companion for this machine's turn.

use crate::services::Runtime;
use crate::supervisor::companion::ADMITTED;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// Time for which a task waits for a companion, which listens once the cluster has a leader.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// Time for which a start of the service waits. It delays the boot of a machine without a quorum.
const START_MAX: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(20);

/// Returns the connection that keeps the turn, and that the companion closes if the turn is lost.
pub(super) async fn wait(names: &Runtime) -> Result<BufReader<UnixStream>, String> {
    let log = format!("see journalctl -u {}", names.companion_unit());
    let began = Instant::now();
    let mut stream = loop {
        match UnixStream::connect(names.socket()).await {
            Ok(stream) => break BufReader::new(stream),
            Err(_) if began.elapsed() < CONNECT_MAX => sleep(PAUSE).await,
            Err(_) => {
                return Err(format!(
                    "the service's databases aren't available; check sqlrep status, and {log}"
                ));
            }
        }
    };
    let mut line = String::new();
    let read = stream.read_line(&mut line).await;
    read.map_err(|error| format!("failed to reach the companion: {error}; {log}"))?;
    match line.trim_end() {
        ADMITTED => Ok(stream),
        "" => Err(format!("the companion has stopped; {log}")),
        why => Err(why.to_owned()),
    }
}

/// Waits briefly until the service may start, so that `systemctl start` reports the real start.
/// Otherwise returns why it is skipped. The companion then starts it when its turn comes.
pub(super) async fn wait_for_condition(names: &Runtime) -> Result<(), String> {
    // A service that overtook the companion's job for its socket would start without that socket.
    let is_met = || names.condition().metadata().is_ok_and(|it| it.len() > 0);
    if is_met() {
        return Ok(());
    }
    let met = async {
        let _turn = wait(names).await?;
        while !is_met() {
            sleep(PAUSE).await;
        }
        Ok(())
    };
    let late = |_| Err("the service waits for its databases".to_owned());
    timeout(START_MAX, met).await.unwrap_or_else(late)
}
