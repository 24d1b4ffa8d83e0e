//! Receives a signal.

use futures_util::future::select_all;
use rustix::process::Signal;
use std::io;
use tokio::signal::unix::{self, SignalKind};

pub(super) fn listen(signal: Signal) -> io::Result<unix::Signal> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
}

/// Listens for the usual requests to stop. The future completes at the first of them.
pub(crate) fn stop_requested() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = listen(Signal::TERM)?;
    let mut others = Vec::new();
    for signal in [Signal::INT, Signal::HUP] {
        others.extend(listen_unless_ignored(signal)?);
    }
    Ok(async move {
        let streams = others.iter_mut().chain([&mut terminate]);
        select_all(streams.map(|it| Box::pin(it.recv()))).await;
    })
}

/// Listens unless the signal is ignored, as SIGHUP is under `nohup`. The program inherits an
/// ignored signal, but a handler would give it the default action.
pub(super) fn listen_unless_ignored(signal: Signal) -> io::Result<Option<unix::Signal>> {
    (!is_ignored(signal)).then(|| listen(signal)).transpose()
}

/// Without `/proc`, no signal counts as ignored.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|it| u128::from_str_radix(it.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
