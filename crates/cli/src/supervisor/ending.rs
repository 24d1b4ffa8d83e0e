//! How a supervised program has ended, which is how its supervisor ends too.
//!
//! systemd and other service managers distinguish a signal from an exit code. `Restart=on-abort`,
//! for example, ignores every code.

use crate::output::logging::flush_before_exit;
use rustix::process::WaitStatus;
use sqlrep_extension::direct::end_by_signal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Code(i32),
    Signal(i32),
}

impl Ending {
    pub(crate) const SUCCESS: Self = Self::Code(0);
    pub(crate) const FAILURE: Self = Self::Code(1);

    /// Converts the status of a process that has ended.
    pub(super) fn of(status: WaitStatus) -> Self {
        match status.terminating_signal() {
            Some(signal) => Self::Signal(signal),
            None => status.exit_status().map_or(Self::FAILURE, Self::Code),
        }
    }

    /// Returns the code that a shell would report.
    pub(super) const fn shell_code(self) -> i32 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => 128 + signal,
        }
    }

    /// Ends this process in the same way.
    pub(crate) fn exit(self) -> ! {
        flush_before_exit();
        if let Self::Signal(signal) = self
            && let Err(error) = end_by_signal(signal)
        {
            tracing::warn!(%error, signal, "failed to end by the program's signal");
            flush_before_exit();
        }
        // A container's first process survives its own signals.
        std::process::exit(self.shell_code())
    }
}
