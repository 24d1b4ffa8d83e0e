//! Times that also pass while the machine is suspended, as a lease does on the other machines.

use sqlrep_env::{Clock, Moment};
use std::sync::Arc;
use std::time::Duration;

/// Tokio's timers stop during a suspend, so a wait reads the clock at this interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(super) struct Deadline {
    clock: Arc<dyn Clock>,
    at: Moment,
}

fn read(clock: &dyn Clock) -> Moment {
    clock.continuous().unwrap_or_else(|| clock.now())
}

impl Deadline {
    pub(super) fn now(clock: Arc<dyn Clock>) -> Self {
        let at = read(&*clock);
        Self { clock, at }
    }

    pub(super) fn after(&self, time: Duration) -> Self {
        let (clock, at) = (self.clock.clone(), self.at.after(time));
        Self { clock, at }
    }

    fn remaining(&self) -> Duration {
        self.at.since(read(&*self.clock))
    }

    pub(super) fn has_passed(&self) -> bool {
        self.remaining().is_zero()
    }

    pub(super) async fn wait(&self) {
        while !self.has_passed() {
            tokio::time::sleep(self.remaining().min(CHECK_INTERVAL)).await;
        }
    }
}
