//! Keeps the links of closed connections, because many applications open one for each request.
//!
//! An idle link has neither a transaction nor a claim, and keeps its lease. It serves only the
//! same marker, which every open reads again.

use sqlrep_pages_wire::{Marker, Welcome};

use super::Client;
use crate::link::ParkedLink;

/// Maximum number of idle links of one database in a process.
const IDLE_MAX: usize = 8;

pub(crate) struct Idle {
    marker: Marker,
    welcome: Welcome,
    link: ParkedLink,
}

impl Client {
    /// Leaves the link to a later client. No request may be pending.
    pub(crate) fn park(&mut self) {
        // A process may open any number of a directory's databases, and may delete them.
        if self.link().is_none() || crate::directory::is_file(&self.marker) {
            return;
        }
        let Some((link, welcome)) = self.link.take().zip(self.welcome.take()) else {
            return;
        };
        let marker = self.marker.clone();
        let mut idle = link.park().map(|link| Idle {
            marker,
            welcome,
            link,
        });
        self.database.with(|database| {
            if database.idle.len() < IDLE_MAX {
                database.idle.extend(idle.take());
            }
        });
        // A link must be closed outside the process's lock.
        drop(idle.and_then(|it| it.link.resume()));
    }

    /// Takes an idle link, if one is still usable.
    pub(crate) fn unpark(&mut self) {
        while let Some(idle) = self.database.with(|database| database.idle.pop()) {
            // A node sends nothing by itself, so a readable link has been closed.
            let link = idle.link.resume().filter(|link| !link.is_readable());
            if link.is_some() && idle.marker == self.marker {
                (self.link, self.welcome) = (link, Some(idle.welcome));
                self.follows_marker = false;
                return;
            }
        }
    }
}
