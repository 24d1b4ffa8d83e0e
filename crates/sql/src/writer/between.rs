//! Between two requests on one connection: the first is counted against its entry, and the second sees nothing of it but its rows.

use super::{Run, Scene};
use crate::SqlFailure;
use crate::step::Room;
use crate::verdict::{Halt, refuse};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

impl Run {
    /// Counts what a request took against its entry.
    pub(super) fn charge_entry(&mut self) {
        // A session's replay that ended early had more than it was given.
        self.entry_room -= self.room_given.saturating_sub(self.room.bytes);
        let steps = self.budget.used(self.spent);
        self.entry_steps = self.entry_steps.saturating_sub(steps);
    }

    /// Whether a transaction may begin in this entry.
    pub(super) fn check_entry(&mut self, connection: &Connection) -> Result<(), Halt> {
        let pages = connection.take_pages_committed();
        self.entry_pages = self.entry_pages.saturating_sub(pages);
        if self.entry_pages > 0 && self.entry_steps > 0 {
            return Ok(());
        }
        self.spent = true;
        Err(refuse(
            ffi::SQLITE_INTERRUPT,
            "what stands before it in the same log entry used up what one entry may do (steps_max, \
             transaction_pages_max); it wasn't begun, send it again",
        ))
    }

    pub(super) fn begin(
        &mut self,
        connection: &Connection,
        transaction: bool,
        scene: Scene,
    ) -> Result<(), SqlFailure> {
        self.clean(connection)?;
        self.set_scene(connection, transaction, scene)
    }

    /// Takes away what the request or session before this one left on the connection.
    pub(super) fn clean(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        self.guard.own();
        self.budget.refill();
        self.roll_back(connection)
            .map_err(|error| self.local(connection, error))?;
        self.restore(connection)?;
        self.savepoints.clear();
        self.drop_temporary(connection)
    }

    /// Gives a request its time and its seed, its bounds, and counters at zero.
    pub(super) fn set_scene(
        &mut self,
        connection: &Connection,
        transaction: bool,
        scene: Scene,
    ) -> Result<(), SqlFailure> {
        self.began = self.clock.now();
        self.guard.own();
        self.guard.begin(transaction);
        connection.set_time(Some(scene.now));
        connection.set_random(Some(scene.seed));
        self.budget.refill();
        self.spent = false;
        self.set = (false, false);
        self.room_given = self.settings.reply_bytes_max.min(self.entry_room);
        self.room = Room {
            rows: u64::MAX,
            bytes: self.room_given,
            shared: None,
        };
        let reset = connection.reset_counters();
        reset.map_err(|source| SqlFailure::Connection {
            operation: "begin a request",
            source,
        })
    }
}
