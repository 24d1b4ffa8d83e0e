//! The socket at which a supervisor reports its state to `sqlrep health`.

use super::lease::View;
use crate::output::health_report::Report;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause after a listener's error, which can last, as when descriptors have run out.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum Phase {
    Idle,
    /// The time of the program's start, and its address on this machine.
    Running(Instant, Option<SocketAddr>),
    Stopping,
}

/// Creates the socket, in place of one that an earlier supervisor has left.
pub(super) fn bind(path: &Path) -> io::Result<UnixListener> {
    if (path.symlink_metadata()).is_ok_and(|it| it.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // The check may run as another user, and can change nothing.
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

pub(super) async fn serve(
    listener: UnixListener,
    phase: watch::Receiver<Phase>,
    view: watch::Receiver<View>,
) {
    let report = || match *phase.borrow() {
        Phase::Idle if view.borrow().is_ready => Report::Standby,
        Phase::Idle => Report::Waiting,
        Phase::Running(since, address) => Report::Running {
            seconds: since.elapsed().as_secs(),
            address,
        },
        Phase::Stopping => Report::Stopping,
    };
    loop {
        let respond = async {
            let (mut stream, _) = listener.accept().await?;
            let line = serde_json::to_string(&report())? + "\n";
            // The line fits into the socket's buffer, so no client can make others wait.
            stream.write_all(line.as_bytes()).await
        };
        if let Err(error) = respond.await {
            tracing::debug!(%error, "failed to respond to a health check");
            sleep(ACCEPT_PAUSE).await;
        }
    }
}
