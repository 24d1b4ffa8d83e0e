//! Finds out whether the operator wants the service to run.
//!
//! A standby's service is inactive either way, so a small unit with `PartOf=` follows its starts
//! and stops. That unit's file is cheap to watch, but is also missing during every restart of the
//! service, including an automatic one. Only systemd can tell a restart from a stop.

use super::blocking::blocking;
use crate::services::Runtime;
use crate::systemd::Unit;
use std::cell::{Cell, RefCell};

pub(super) struct Intent {
    runtime: Runtime,
    is_wanted: Cell<bool>,
    /// The contents of the file, which differ for each start.
    start: RefCell<Vec<u8>>,
}

impl Intent {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self {
            runtime,
            is_wanted: Cell::new(false),
            start: RefCell::default(),
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.get()
    }

    /// Looks again, and returns whether the service has been started or restarted meanwhile.
    pub(super) async fn refresh(&self) -> bool {
        // The file is in memory, so this doesn't block.
        if let Ok(start) = std::fs::read(self.runtime.intent()) {
            self.is_wanted.set(true);
            return self.start.replace(start.clone()) != start;
        }
        if self.is_wanted() {
            let name = self.runtime.intent_unit();
            match blocking(move || Unit::show(&name)).await {
                Ok(unit) => self.is_wanted.set(!unit.is_down()),
                Err(error) => tracing::warn!(%error, "failed to ask systemd; retrying"),
            }
        }
        false
    }
}
