//! Keeps the writer for a connection in exclusive locking mode, and checks that nobody else has
//! written.
//!
//! The writer can be lost at any time, so only the comparison of states shows that the connection
//! is current. A node of an earlier release also frees the writer at each commit, and another
//! writer can get it before this connection asks again.

use std::time::Duration;

use sqlrep_file_format::header::{CHANGE_COUNTER, HEADER_BYTES};
use sqlrep_pages_wire::Level;

use super::{Connection, not_pinned, waiting_for};
use crate::error::{Error, Result};
use crate::snapshot::Snapshot;

/// The kind of claim that a connection in exclusive locking mode has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exclusion {
    /// The node keeps the writer across commits.
    Lasting,
    /// The node runs an earlier release, so the claim is that of an ordinary transaction.
    UntilCommit,
}

impl Connection {
    /// Returns whether [`exclude`](Self::exclude) has succeeded since the last end of that mode.
    pub fn is_exclusive(&self) -> bool {
        self.exclusion.is_some()
    }

    /// Returns whether the last commit may have freed the writer, or left the base unknown.
    pub fn needs_exclusion(&self) -> bool {
        self.exclusion == Some(Exclusion::UntilCommit) || self.base().is_none()
    }

    /// Returns the time after which the caller should check the base and exclude others again.
    pub fn exclusion_interval(&self) -> Duration {
        match self.exclusion {
            // Each request restarts the 750 ms after which such a node renews its hold.
            Some(Exclusion::UntilCommit) => Duration::from_secs(1),
            _ => Duration::from_millis(250),
        }
    }

    /// Obtains or confirms the writer, if the base is the newest state, and keeps it across
    /// commits. Waits for other transactions for up to `patience`.
    pub fn exclude(&mut self, patience: Duration) -> Result<()> {
        let base = self.base().ok_or(Error::Outdated)?;
        let is_lasting = self.client.exclude(base, &waiting_for(patience))?;
        self.holds_writer = false;
        self.exclusion = Some(match is_lasting {
            true => Exclusion::Lasting,
            false => Exclusion::UntilCommit,
        });
        Ok(())
    }

    /// Releases the writer that [`exclude`](Self::exclude) has obtained, and keeps the pin.
    pub fn end_exclusion(&mut self) {
        if self.exclusion.take().is_some() {
            self.client.release();
        }
    }

    /// Pins the cluster's newest state in place of the base, which also frees the images of this
    /// connection's commits. Fails with [`Error::Outdated`] if that state has other pages. After
    /// any failure, the connection must not read.
    pub fn refresh_base(&mut self) -> Result<()> {
        let old = self.snapshot.as_mut().ok_or_else(not_pinned)?;
        let begun = self.client.begin(Some(Level::Linearizable))?;
        let state = begun.state;
        let mut new = Snapshot::new(begun);
        let is_same = match old.base() {
            Some(base) => base.has_same_pages(&state),
            // The node couldn't report the state after this connection's last commit. Every later
            // commit would have incremented the change counter.
            None if old.bytes() == new.bytes() => {
                let ours = old.read_base_header(&mut self.client)?;
                let theirs = new.read_base_header(&mut self.client)?;
                ours[CHANGE_COUNTER..HEADER_BYTES] == theirs[CHANGE_COUNTER..HEADER_BYTES]
            }
            None => false,
        };
        if !is_same {
            return Err(Error::Outdated);
        }
        self.validity.commit(Some(state));
        *old = new;
        Ok(())
    }
}
