//! Fault injection: calls that fail, and process crashes during a call.
//!
//! A fault counts as injected only once it has affected a call, so a test can verify that its fault
//! was reached.

use crate::{DiskError, Operation};
use sqlrep_env::{Entropy, SimulatedEntropy};
use std::io;

/// A rule that makes calls fail. Calls are counted from the moment the fault is passed to
/// [`SimulatedDisk::inject`](crate::SimulatedDisk::inject); 1 is the next call.
///
/// As on a real system, the effect of a failed call is unspecified. A write may be partly applied,
/// a rename may or may not have happened, and a failed sync loses data (fsync rule 5).
#[derive(Clone, Debug)]
pub struct Fault {
    /// Number of matching calls until the fault triggers.
    nth: u64,
    operation: Option<Operation>,
    prefix: String,
    kind: io::ErrorKind,
    forever: bool,
}

impl Fault {
    /// Creates a fault that fails the `nth` call once with an I/O error.
    ///
    /// # Panics
    ///
    /// Panics if `nth` is 0.
    #[must_use]
    pub fn io(nth: u64) -> Self {
        Self::new(nth, io::ErrorKind::Other)
    }

    /// Creates a fault that fails the `nth` call once with a disk-full error.
    ///
    /// # Panics
    ///
    /// Panics if `nth` is 0.
    #[must_use]
    pub fn full(nth: u64) -> Self {
        Self::new(nth, io::ErrorKind::StorageFull)
    }

    fn new(nth: u64, kind: io::ErrorKind) -> Self {
        assert!(nth > 0, "calls are counted from 1");
        Self {
            nth,
            operation: None,
            prefix: String::new(),
            kind,
            forever: false,
        }
    }

    /// Restricts the fault to calls of `operation`. Other calls are not counted.
    #[must_use]
    pub fn only(self, operation: Operation) -> Self {
        let operation = Some(operation);
        Self { operation, ..self }
    }

    /// Restricts the fault to paths that start with `prefix`. File operations use the path by which
    /// the file was opened, and a rename uses its source path.
    #[must_use]
    pub fn under(self, prefix: &str) -> Self {
        let prefix = prefix.to_owned();
        Self { prefix, ..self }
    }

    /// Makes all later matching calls fail too.
    #[must_use]
    pub fn forever(self) -> Self {
        let forever = true;
        Self { forever, ..self }
    }

    fn matches(&self, operation: Operation, path: &str) -> bool {
        self.operation.is_none_or(|only| only == operation) && path.starts_with(&self.prefix)
    }
}

/// The outcome of a call under fault injection.
pub(super) enum Outcome {
    Runs,
    /// The call fails. The random number determines how much of it takes effect anyway.
    Fails {
        error: DiskError,
        random: u64,
    },
    Dies {
        error: DiskError,
        random: u64,
    },
}

impl Outcome {
    /// Returns how many of `count` bytes or directory entries the call processes.
    pub(super) fn part(&self, count: u64) -> u64 {
        match self {
            Self::Runs => count,
            Self::Fails { random, .. } | Self::Dies { random, .. } => random % (count + 1),
        }
    }

    /// Returns whether an atomic call takes effect.
    pub(super) fn happens(&self) -> bool {
        self.part(1) == 1
    }

    pub(super) fn into_result(self) -> Result<(), DiskError> {
        match self {
            Self::Runs => Ok(()),
            Self::Fails { error, .. } | Self::Dies { error, .. } => Err(error),
        }
    }
}

/// The pending faults and the call counters of one disk.
pub(super) struct Faults {
    random: SimulatedEntropy,
    armed: Vec<Fault>,
    /// Number of calls until the process crashes.
    crash_in: Option<u64>,
    dead: bool,
    pub(super) calls: u64,
    pub(super) injected: u64,
}

impl Faults {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SimulatedEntropy::new(seed),
            armed: Vec::new(),
            crash_in: None,
            dead: false,
            calls: 0,
            injected: 0,
        }
    }

    pub(super) fn arm(&mut self, fault: Fault) {
        self.armed.push(fault);
    }

    pub(super) fn disarm(&mut self) {
        self.armed.clear();
        self.crash_in = None;
    }

    pub(super) fn crash_in(&mut self, calls: u64) {
        assert!(calls > 0, "calls are counted from 1");
        self.crash_in = Some(calls);
    }

    pub(super) fn kill(&mut self) {
        self.dead = true;
    }

    pub(super) fn is_dead(&self) -> bool {
        self.dead
    }

    /// Counts a call and determines its outcome.
    pub(super) fn next_outcome(
        &mut self,
        operation: Operation,
        path: &str,
    ) -> Result<Outcome, DiskError> {
        if self.dead {
            return Err(crash_error(operation, path));
        }
        self.calls += 1;
        if self.crashes_now() {
            let (error, random) = (crash_error(operation, path), self.random.next());
            return Ok(Outcome::Dies { error, random });
        }
        let Some(kind) = self.triggered_fault(operation, path) else {
            return Ok(Outcome::Runs);
        };
        self.injected += 1;
        let source = io::Error::new(kind, "injected fault");
        let error = DiskError::from_io(operation, path, source);
        // A full disk can interrupt a write partway. Any other call fails without an effect.
        let whole = matches!(error, DiskError::Full { .. }) && operation != Operation::Write;
        let random = if whole { 0 } else { self.random.next() };
        Ok(Outcome::Fails { error, random })
    }

    fn crashes_now(&mut self) -> bool {
        let Some(left) = &mut self.crash_in else {
            return false;
        };
        *left -= 1;
        if *left > 0 {
            return false;
        }
        self.crash_in = None;
        self.dead = true;
        self.injected += 1;
        true
    }

    /// Returns the error for this call, if any. Every matching fault counts the call, even if an
    /// earlier fault triggers.
    fn triggered_fault(&mut self, operation: Operation, path: &str) -> Option<io::ErrorKind> {
        let mut triggered = None;
        for fault in &mut self.armed {
            if fault.matches(operation, path) {
                fault.nth = fault.nth.saturating_sub(1);
                if fault.nth == 0 && triggered.is_none() {
                    triggered = Some(fault.kind);
                }
            }
        }
        self.armed.retain(|fault| fault.nth > 0 || fault.forever);
        triggered
    }
}

fn crash_error(operation: Operation, path: &str) -> DiskError {
    let source = io::Error::other("the simulated process has crashed");
    DiskError::from_io(operation, path, source)
}
