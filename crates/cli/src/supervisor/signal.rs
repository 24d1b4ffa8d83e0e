//! Receives a signal.

use rustix::process::Signal;
use std::io;
use tokio::signal::unix::{self, SignalKind};

pub(super) fn listen(signal: Signal) -> io::Result<unix::Signal> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
}
