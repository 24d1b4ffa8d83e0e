//! The data directory of a host.

use crate::HostError;
use crate::duties::{self, DirectoryLock, IdentityFile};
use sqlrep_core::NodeId;
use sqlrep_disk::{Disk, DiskError, RealDisk};
use sqlrep_env::Env;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum time to wait for a locked directory. An application's own state machine keeps the lock
/// until the last thread of its host has dropped it.
const RELEASE_MAX: Duration = Duration::from_secs(2);

/// What a directory and the other nodes must know about a state machine.
pub(crate) struct Kind {
    /// The mode in the identity file and the handshake. It differs from the modes of `sqlrep node`,
    /// whose clusters rely on features that a host lacks.
    pub(crate) mode: &'static str,
    /// The settings of a new cluster, as a JSON object.
    pub(crate) settings: String,
    /// Adds to those settings what a new cluster takes from the machine that forms it.
    pub(crate) complete_settings: fn(bytes::Bytes) -> bytes::Bytes,
    /// The name and the fingerprint of the SQLite build, if there is one.
    pub(crate) engine: (String, u64),
    pub(crate) capabilities: sqlrep_transport_tcp::Capabilities,
    pub(crate) request_bytes_max: usize,
}

impl Kind {
    /// Describes a state machine of the application, which has no settings.
    pub(crate) fn without_sql(mode: &'static str) -> Self {
        Self {
            mode,
            settings: "{}".to_owned(),
            complete_settings: std::convert::identity,
            engine: (String::new(), 0),
            capabilities: sqlrep_transport_tcp::Capabilities::default(),
            // A command is never split, and a larger entry would delay heartbeats.
            request_bytes_max: 16 << 20,
        }
    }
}

/// A locked data directory.
pub(crate) struct Directory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) env: Env,
    pub(crate) lock: Arc<DirectoryLock>,
}

impl Directory {
    pub(crate) async fn lock(path: &Path) -> Result<Self, HostError> {
        let deadline = Instant::now() + RELEASE_MAX;
        let (disk, lock) = loop {
            match DirectoryLock::acquire(Arc::new(RealDisk::open(path)?)) {
                Err(DiskError::Locked { .. }) if Instant::now() < deadline => {
                    sleep(RELEASE_MAX / 100).await;
                }
                // The disk's own message names a flag of `sqlrep node`.
                Err(DiskError::Locked { directory }) => return Err(HostError::Locked(directory)),
                locked => break locked?,
            }
        };
        Ok(Self {
            disk,
            env: Env::real(),
            lock: Arc::new(lock),
        })
    }

    /// Loads and checks the identity, or creates one.
    ///
    /// A new node is named after its `address`, so that it replaces a member that lost its disk.
    pub(crate) fn identify(&self, kind: &Kind, address: &str) -> Result<IdentityFile, HostError> {
        let disk = &*self.disk;
        let identity = match IdentityFile::load(disk)? {
            Some(stored) if stored.mode == kind.mode => stored,
            Some(stored) => {
                return Err(HostError::Invalid(format!(
                    "this data directory uses {} mode, not {}; open it with the state machine that \
                     created it, or use an empty directory",
                    stored.mode, kind.mode
                )));
            }
            None => {
                duties::check_no_data(disk)?;
                // An address that is too long to be displayed as a name still has a hash.
                let name = NodeId::named(address).ok().or(NodeId::from_name(address));
                let new = IdentityFile {
                    mode: kind.mode.to_owned(),
                    settings: kind.settings.clone(),
                    ..IdentityFile::generate(&*self.env.entropy, name, false)
                };
                new.save(disk)?;
                new
            }
        };
        duties::create_subdirectories(disk)?;
        Ok(identity)
    }
}
