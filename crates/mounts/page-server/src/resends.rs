//! Lets the clients of an interrupted chain send their commits again, in their order.
//!
//! After a crash of the node, each client settles its own commit, and sends it again if it had no
//! effect. The clients don't know of each other, so a commit may arrive before its base exists. It
//! then waits for that base. New transactions wait too, because their commits would outdate the
//! whole chain. Nothing tells the node that the last client has returned, so both waits end once no
//! such request has been made for a while. Safety depends on neither.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A client pauses for at most 50 ms between two requests, or between two attempts to connect.
const QUIET_TIME: Duration = Duration::from_millis(200);

/// Maximum time of a wait. A settlement can itself wait for a writer on another node.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The resent commits of one database.
#[derive(Default)]
pub(super) struct Resends(watch::Sender<Activity>);

#[derive(Clone, Copy, Default)]
struct Activity {
    /// The number of requests in progress.
    requests: usize,
    /// When the last one ended.
    last: Option<Instant>,
}

/// A settlement, or a commit that is sent again.
pub(super) struct Resend<'a>(&'a Resends);

impl Resends {
    /// Records that the clients of an earlier process have been able to connect `since` then.
    pub(super) fn expect(&self, since: Option<Instant>) {
        self.0.send_modify(|it| it.last = it.last.max(since));
    }

    pub(super) fn begin(&self) -> Resend<'_> {
        self.0.send_modify(|it| it.requests += 1);
        Resend(self)
    }

    /// Waits until no further commit is expected, or until one of them has made `is_ready` true.
    pub(super) async fn wait(&self, is_ready: impl Fn() -> bool) {
        let limit = Instant::now() + WAIT_MAX;
        let mut changes = self.0.subscribe();
        loop {
            let due = match *changes.borrow_and_update() {
                Activity { requests: 1.., .. } => limit,
                Activity { last: None, .. } => return,
                Activity { last: Some(at), .. } => limit.min(at + QUIET_TIME),
            };
            if due <= Instant::now() || is_ready() {
                return;
            }
            // The next iteration tells the two results apart.
            timeout_at(due, changes.changed()).await.ok();
        }
    }
}

impl Drop for Resend<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|it| {
            it.requests -= 1;
            it.last = Some(Instant::now());
        });
    }
}
