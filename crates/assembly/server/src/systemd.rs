//! Tells systemd when the node has started, as described in `sd_notify(3)`.
//!
//! A node counts as started once it is ready, so that a rolling restart waits for it. It also does
//! if it finds no leader, because whoever waits for it may be about to start its peers.

use sqlrep_service::Admin;
use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time without a leader after which the node is taken to wait for its peers.
const ALONE_AFTER: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const HEALTH_MAX: Duration = Duration::from_secs(1);

/// Reports the progress of the start to `socket`, if there is one.
pub(crate) async fn report(admin: Arc<dyn Admin>, socket: Option<OsString>) -> Infallible {
    if let Some(socket) = socket
        && let Err(error) = report_start(&*admin, &socket).await
    {
        tracing::warn!(%error, "failed to notify systemd");
    }
    std::future::pending().await
}

async fn report_start(admin: &dyn Admin, socket: &OsStr) -> io::Result<()> {
    let (mut had_leader, mut sent) = (Instant::now(), "");
    loop {
        let health = admin.health(false, HEALTH_MAX).await;
        let message = if health.leader_contact.is_ok() {
            if health.store && health.database.is_ok() {
                return notify_systemd(socket, "READY=1\nSTATUS=");
            }
            had_leader = Instant::now();
            "STATUS=catching up, or loading the initial data"
        } else if had_leader.elapsed() < ALONE_AFTER {
            "STATUS=looking for a leader"
        } else {
            "READY=1\nSTATUS=waiting for other nodes"
        };
        if std::mem::replace(&mut sent, message) != message {
            notify_systemd(socket, message)?;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Sends one message to the socket in `NOTIFY_SOCKET`.
///
/// # Errors
///
/// Fails if the socket doesn't accept it.
pub fn notify_systemd(socket: &OsStr, message: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return sender.send_to_addr(message.as_bytes(), &address).map(drop);
    }
    sender.send_to(message.as_bytes(), socket).map(drop)
}
