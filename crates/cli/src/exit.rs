//! The exit codes. They are a stable interface, because process supervisors act on them.
//!
//! `docs/operating/membership.md` has the same table, and a test compares the two.

use std::process::ExitCode;

/// The exit code that shells report for a process that Ctrl-C has ended.
pub(crate) const INTERRUPTED: i32 = 130;

/// The reason why the process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded, or the node shut down on request.
    Ok,
    /// The command failed at runtime, for example with a SQL error in `shell -c` or an unreachable
    /// node.
    Failed,
    /// A flag, an environment variable or the configuration file is invalid.
    Usage,
    /// The data directory is in use, or belongs to another cluster, mode, node or format.
    DirectoryRejected,
    /// An address to listen on is in use or doesn't belong to this host.
    AddressInUse,
    /// A write or fsync failed.
    Disk,
    /// Data that was stored durably is corrupt.
    Corrupt,
    /// Raft stopped because of an internal error.
    Raft,
}

impl Exit {
    /// All variants, in the order of their codes.
    pub const ALL: [Self; 8] = [
        Self::Ok,
        Self::Failed,
        Self::Usage,
        Self::DirectoryRejected,
        Self::AddressInUse,
        Self::Disk,
        Self::Corrupt,
        Self::Raft,
    ];

    /// Returns the numeric exit code.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::DirectoryRejected => 3,
            Self::AddressInUse => 4,
            Self::Disk => 5,
            Self::Corrupt => 6,
            Self::Raft => 7,
        }
    }

    /// Returns a short description.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Ok => "success, or shut down on request",
            Self::Failed => "runtime error",
            Self::Usage => "invalid flag, environment variable or configuration file",
            Self::DirectoryRejected => "data directory rejected",
            Self::AddressInUse => "failed to listen on an address",
            Self::Disk => "write or fsync failed",
            Self::Corrupt => "corruption found",
            Self::Raft => "Raft stopped",
        }
    }

    /// Returns the variant for an exit code, or `None` if sqlrep doesn't use that code.
    #[must_use]
    pub fn of_code(code: i32) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|exit| i32::from(exit.code()) == code)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documentation_lists_every_exit_code() {
        let page = include_str!("../../../docs/operating/membership.md");
        for exit in Exit::ALL {
            let row = format!("| {} | {} |", exit.code(), exit.meaning());
            assert!(
                page.contains(&row),
                "docs/operating/membership.md lacks {row}"
            );
        }
    }

    #[test]
    fn systemd_restarts_a_node_only_if_that_can_help() {
        let lasting = [
            Exit::Usage,
            Exit::DirectoryRejected,
            Exit::Disk,
            Exit::Corrupt,
        ];
        let codes = lasting.map(|exit| exit.code().to_string()).join(" ");
        let unit = include_str!("../../../deploy/sqlrep.service");
        assert!(unit.contains(&format!("\nRestartPreventExitStatus={codes}\n")));
    }

    #[test]
    fn codes_are_distinct() {
        for exit in Exit::ALL {
            assert_eq!(Exit::of_code(i32::from(exit.code())), Some(exit));
        }
        assert_eq!(Exit::of_code(137), None);
    }
}
