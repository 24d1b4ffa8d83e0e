//! The limits on what the named databases of a node use at the same time.
//!
//! Only hundreds of databases reach these limits. Code therefore gets them from its
//! [`Executor`](crate::Executor), so that a simulation can reach them with a few.

/// A limit at which a node evicts something or lets work wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capacity {
    /// Recently used databases that keep their reader connections.
    OpenDatabases,
    /// Unsettled databases at which a cut is urgent. Each of them may have a connection.
    UnsettledDatabases,
    /// Writers above which an idle one is removed almost at once. An epoch may have a connection
    /// with its own cache.
    IdleWriters,
    /// Databases whose writes can execute at the same time.
    WriterThreads,
    /// Concurrent uploads of the backup.
    Uploads,
    /// Concurrent jobs that maintain the backup.
    MaintenanceJobs,
}

impl Capacity {
    /// Returns the limit outside a simulation.
    #[must_use]
    pub const fn standard(self) -> usize {
        match self {
            Self::OpenDatabases | Self::UnsettledDatabases | Self::IdleWriters => 128,
            Self::WriterThreads | Self::Uploads | Self::MaintenanceJobs => 16,
        }
    }
}
