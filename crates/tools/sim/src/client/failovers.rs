//! A client that acts at each change of the leader, when the other clients are usually waiting for
//! a response. It writes on a new leader, and keeps reading on a leader that doesn't know of its
//! successor.

use super::Client;
use crate::history::Operation;
use crate::world::Stage;
use sqlrep_core::ReadLevel;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(crate) const DEPOSED_READS: &str = "reads on a deposed leader";

/// Time after which a call is abandoned. Only a read that begins after the write can be stale.
const PATIENCE: Duration = Duration::from_millis(40);

impl Client {
    pub(crate) async fn probe_failovers(mut self) {
        self.set_up().await;
        let (register, mut written_in) = (0, None);
        while self.world.stage() == Stage::Faults {
            sleep(self.random.millis(1, 10)).await;
            let Some(term) = self.machine.led_term() else {
                continue;
            };
            if self.world.has_leader_after(term) {
                self.world.count(DEPOSED_READS);
                let level = *self
                    .random
                    .pick(&[ReadLevel::Weak, ReadLevel::Linearizable]);
                // The history has the result, or shows that there was none.
                drop(timeout(PATIENCE, self.call(Operation::Read { register, level })).await);
            } else if written_in.replace(term) != Some(term) {
                let value = self.world.unique();
                self.call(Operation::Write { register, value }).await;
            }
        }
    }
}
