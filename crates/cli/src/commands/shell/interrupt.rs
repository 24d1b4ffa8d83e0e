//! Ctrl-C, which cancels the statement that the shell is waiting for.
//!
//! The shell keeps waiting for the statement's own response, because only that response shows
//! whether the statement took effect.

use crate::client::Client;
use crate::commands::activity::call;
use crate::exit::INTERRUPTED;
use crate::output::json::text_at;
use crate::output::terminal;
use sqlrep_env::Lock;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The interval between attempts, and the number of attempts after which the user is informed. The
/// statement may not have reached the node yet.
const RETRY: (Duration, u32) = (Duration::from_millis(100), 10);

/// The state that the shell shares with the thread that receives the signal.
#[derive(Default)]
pub(super) struct Interrupts {
    /// Number of statements and commands in progress, which `.read` nests. It is locked during a
    /// cancellation, which therefore can't reach the next statement.
    running: Lock<usize>,
    is_requested: AtomicBool,
}

/// Marks a statement or command as running.
pub(super) struct Running(Arc<Interrupts>);

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.running() -= 1;
    }
}

impl Interrupts {
    fn running(&self) -> MutexGuard<'_, usize> {
        self.running.lock()
    }

    /// Returns `None` if the user has pressed Ctrl-C, after which nothing more may start.
    pub(super) fn begin(self: &Arc<Self>) -> Option<Running> {
        *self.running() += 1;
        let running = Running(self.clone());
        (!self.is_requested.load(Ordering::Acquire)).then_some(running)
    }

    /// Forgets Ctrl-C when the shell is back at its prompt.
    pub(super) fn reset(&self) {
        self.is_requested.store(false, Ordering::Release);
    }

    /// Handles the signal from now on. `client` must have the shell's cancel key.
    #[allow(
        clippy::disallowed_methods,
        reason = "the shell never runs in a simulation"
    )]
    pub(super) fn listen(self: &Arc<Self>, client: Client) -> io::Result<()> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let mut signals = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
        let this = self.clone();
        let listen = async move {
            while signals.recv().await.is_some() {
                if this.is_requested.swap(true, Ordering::AcqRel) {
                    terminal::note("warning: the statement may still take effect\n");
                    std::process::exit(INTERRUPTED);
                }
                // The shell is waiting for its script.
                if *this.running() == 0 && !io::IsTerminal::is_terminal(&io::stdin()) {
                    std::process::exit(INTERRUPTED);
                }
                tokio::spawn(this.clone().cancel(client.clone()));
            }
        };
        let thread = std::thread::Builder::new().name("interrupt".to_owned());
        thread.spawn(move || runtime.block_on(listen)).map(drop)
    }

    async fn cancel(self: Arc<Self>, client: Client) {
        let (interval, patience) = RETRY;
        let mut has_warned = false;
        for attempt in 1.. {
            let (this, client) = (self.clone(), client.clone());
            let Ok(Some((why, is_final))) =
                tokio::task::spawn_blocking(move || this.try_cancel(&client)).await
            else {
                return;
            };
            if (is_final || attempt >= patience) && !std::mem::replace(&mut has_warned, true) {
                terminal::note(&format!("warning: {why}; press Ctrl-C again to exit\n"));
            }
            if is_final {
                return;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Returns why the statement is still running, and whether further attempts are useless.
    fn try_cancel(&self, client: &Client) -> Option<(String, bool)> {
        let running = self.running();
        if *running == 0 || !self.is_requested.load(Ordering::Acquire) {
            return None;
        }
        let body = match call(client, "POST", "/v1/cancel") {
            Ok(body) => body,
            Err(error) => return Some((format!("failed to cancel the statement: {error}"), true)),
        };
        match body["outcome"].as_str() {
            Some("canceled") => None,
            Some("too_late") => Some((text_at(&body, "/message"), true)),
            // A command such as .import sends one statement after another.
            _ => Some(("found nothing to cancel yet".to_owned(), false)),
        }
    }
}
