//! The size that `stat` reports for the link, before any view is open.
//!
//! An archiver reads the size, opens the file and copies that many bytes. The database may grow in
//! between, so the view must know what its process was told.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use sqlrep_extension::direct::Connection;
use sqlrep_pages_wire::{Level, Marker, State};

use crate::open_views::lock;
use crate::view::bytes;

/// The time limit for a size. SQLite calls `stat` while it holds a mutex of its whole process, but
/// a node that has just started needs a round trip to the leader.
const WAIT: Duration = Duration::from_secs(1);

/// The longest time for which the last known size is used after the node has failed to respond.
const PAUSE: Duration = Duration::from_secs(15);

/// How long a program is expected to rely on a size.
const RELIANCE: Duration = Duration::from_secs(60);

const REPORTS_MAX: usize = 256;

struct Report {
    view: u64,
    thread: u32,
    bytes: u64,
    time: Instant,
}

pub(crate) struct Sizes {
    /// The connection, and the time before which it isn't used.
    node: Mutex<(Connection, Instant)>,
    known: Mutex<State>,
    reports: Mutex<VecDeque<Report>>,
}

impl Sizes {
    pub(crate) fn new(mut marker: Marker, page_size: u32) -> Self {
        marker.wait = WAIT;
        Self {
            node: Mutex::new((Connection::new(marker), Instant::now())),
            known: Mutex::new(State {
                page_size,
                ..State::default()
            }),
            reports: Mutex::default(),
        }
    }

    /// Returns the state at the last successful [`report`](Self::report).
    pub(crate) fn known(&self) -> State {
        *lock(&self.known)
    }

    /// Returns the size of the local node's database, for a `stat` of `view` by `thread`.
    pub(crate) fn report(&self, view: u64, thread: u32) -> u64 {
        self.refresh();
        let (bytes, time) = (bytes(&self.known()), Instant::now());
        let mut reports = lock(&self.reports);
        if reports.len() == REPORTS_MAX {
            reports.pop_front();
        }
        reports.push_back(Report {
            view,
            thread,
            bytes,
            time,
        });
        bytes
    }

    fn refresh(&self) {
        let (node, paused_until) = &mut *lock(&self.node);
        let started = Instant::now();
        if started < *paused_until {
            return;
        }
        match node.begin(Some(Level::Local)) {
            Ok(state) => *lock(&self.known) = state,
            // Otherwise an outage would delay every call.
            Err(_) => *paused_until = Instant::now() + (3 * started.elapsed()).min(PAUSE),
        }
        node.end();
    }

    /// Returns the size that the process of `thread` has learned before it opens `view`. The
    /// reports for `view` itself don't count, because every open causes them.
    pub(crate) fn take_told(&self, view: u64, thread: u32) -> Option<u64> {
        let is_own = |other| Path::new(&format!("/proc/{thread}/task/{other}")).exists();
        let mut reports = lock(&self.reports);
        reports.retain(|report| report.view != view && report.time.elapsed() < RELIANCE);
        let mut earlier = reports.iter().rev().filter(|report| report.view < view);
        let told = earlier.find(|report| report.thread == thread || is_own(report.thread));
        told.map(|report| report.bytes)
    }
}
