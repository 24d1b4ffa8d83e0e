//! The `identity` file, which records the node and cluster that a data directory belongs to.
//!
//! ```text
//!   sqlrep identity 1
//!   node 7702816680000000001
//!   name db-0
//!   directory 0123456789abcdef
//!   mode statement
//!   cluster 0000000000000000
//!   proposed fedcba9876543210
//!   settings {"page_bytes":4096,…}
//!   switches {"foreign_keys":"true"}
//!   checksum 0011223344556677
//! ```
//!
//! - `name` is present if the node was given a name. Earlier releases ignore it.
//! - `directory` is generated randomly when the directory is created, so that the cluster can
//!   distinguish a wiped disk from the original. A copied directory has the same ID. The copy is
//!   rejected while the original is running, but is indistinguishable if it replaces the original.
//! - `cluster` is zero until the node belongs to a cluster.
//! - `proposed` is the ID that this node gives to a cluster that it forms.
//! - `switches` is present if the node's options name switches among the cluster settings. It lists
//!   those that need no further action (see `settings_change`). Earlier releases ignore it.
//! - `checksum` is the xxh3 hash of all preceding lines.
//!
//! # Invariants
//!
//! 1. The file is replaced atomically: a temporary file is written, synced and renamed, and then
//!    the directory is synced.
//! 2. The node, directory and mode never change once the file exists. Nor do the immutable
//!    settings.

use super::replace::replace;
use crate::settings::{StoredSettings, Values};
use crate::{Mode, NodeError};
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use sqlrep_env::{Actor, Executor};
use std::fmt::Write;
use std::sync::Arc;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

const FILE: &str = "identity";
const FORMAT: &str = "sqlrep identity 1";

/// The first line while the setting `databases` is on. Earlier releases reject it, before they
/// could touch a data directory whose further databases they don't know.
const FORMAT_WITH_DATABASES: &str = "sqlrep identity 2";

/// The same once the cluster has had replicated users.
const FORMAT_WITH_USERS: &str = "sqlrep identity 3";

/// Maximum size of a valid identity file.
const BYTES_MAX: u64 = 64 << 10;

/// The contents of the identity file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) directory: DirectoryId,
    pub(crate) mode: Mode,
    pub(crate) cluster: ClusterId,
    pub(crate) proposed: ClusterId,
    pub(crate) settings: StoredSettings,
    pub(crate) switches: Values,
}

impl Identity {
    /// Reads the identity file. Returns `None` for a new data directory.
    pub(crate) fn load(disk: &dyn Disk) -> Result<Option<Self>, NodeError> {
        let file = match disk.open(FILE, OpenMode::Existing) {
            Ok(file) => file,
            Err(DiskError::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let size = file.size()?;
        if size > BYTES_MAX {
            return Err(damaged(format!("the file is too large ({size} bytes)")));
        }
        let mut bytes = vec![0; usize::try_from(size).expect("the size was checked above")];
        file.read_exact_at(0, &mut bytes)?;
        Self::decode(&bytes).map(Some)
    }

    /// Writes the identity file durably (invariant 1).
    pub(crate) fn save(&self, disk: &dyn Disk) -> Result<(), NodeError> {
        replace(disk, FILE, self.encode().as_bytes())
    }

    fn encode(&self) -> String {
        let settings = self.settings.encode();
        let settings = String::from_utf8(settings).expect("JSON is UTF-8");
        let name = self.node.text();
        let name = name.map_or_else(String::new, |name| format!("name {name}\n"));
        let format = match self.settings.databases {
            _ if self.settings.has_users => FORMAT_WITH_USERS,
            true => FORMAT_WITH_DATABASES,
            false => FORMAT,
        };
        let mut text = format!(
            "{format}\nnode {}\n{name}directory {}\nmode {}\ncluster {}\nproposed {}\nsettings {settings}\n",
            self.node.get(),
            self.directory,
            self.mode,
            self.cluster,
            self.proposed
        );
        if !self.switches.is_empty() {
            let switches = serde_json::to_string(&self.switches).expect("strings serialize");
            writeln!(text, "switches {switches}").expect("writing to a String cannot fail");
        }
        let checksum = xxh3_64(text.as_bytes());
        writeln!(text, "checksum {checksum:016x}").expect("writing to a String cannot fail");
        text
    }

    fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| damaged("the file is not valid UTF-8"))?;
        match text.lines().next() {
            Some(FORMAT | FORMAT_WITH_DATABASES | FORMAT_WITH_USERS) => {}
            first => {
                let first = first.unwrap_or_default();
                return Err(damaged(format!(
                    "the file begins with {first:?}, but this release reads {FORMAT:?} to \
                     {FORMAT_WITH_USERS:?}"
                )));
            }
        }
        check_sum(text)?;
        let number = |name| hex(field(text, name)?, name);
        let node = field(text, "node")?;
        let node = node.parse().ok().and_then(NodeId::new);
        if let Ok(name) = field(text, "name") {
            // Register the name for display. If it is invalid, the node is shown by its number.
            NodeId::named(name).ok();
        }
        let switches = serde_json::from_str(field(text, "switches").unwrap_or("{}"));
        Ok(Self {
            switches: switches.map_err(|_| damaged("the switches are not a JSON object"))?,
            node: node.ok_or_else(|| damaged("the node ID is not a number below 2^63"))?,
            directory: DirectoryId(number("directory")?),
            mode: field(text, "mode")?.parse()?,
            cluster: ClusterId(number("cluster")?),
            proposed: ClusterId(number("proposed")?),
            settings: StoredSettings::decode(field(text, "settings")?.as_bytes())?,
        })
    }
}

/// Updates the identity file of a running node on a dedicated worker.
pub(crate) struct IdentityWriter(Actor<(Arc<dyn Disk>, Identity)>);

/// Capacity of the worker's queue. Updates are rare: the cluster ID is set once, and settings
/// change occasionally.
const UPDATES_MAX: usize = 4;

impl IdentityWriter {
    pub(crate) fn start(executor: &dyn Executor, disk: Arc<dyn Disk>, identity: Identity) -> Self {
        Self(Actor::start(
            executor,
            "identity",
            UPDATES_MAX,
            (disk, identity),
        ))
    }

    /// Applies `change` to the file. Returns `false` on failure, leaving the file unchanged.
    pub(crate) async fn update(&self, change: impl FnOnce(&mut Identity) + Send + 'static) -> bool {
        let (sender, receiver) = oneshot::channel();
        let queued = self.0.send(move |(disk, identity)| {
            let mut changed = identity.clone();
            change(&mut changed);
            let saved = changed.save(&**disk);
            match &saved {
                Ok(()) => *identity = changed,
                Err(error) => {
                    tracing::error!(
                        %error,
                        "failed to write the cluster ID and settings to the data directory; \
                         retrying"
                    );
                }
            }
            // The send fails only if the caller has stopped waiting.
            sender.send(saved.is_ok()).ok();
        });
        queued.is_ok() && receiver.await.unwrap_or(false)
    }
}

fn damaged(what: impl Into<String>) -> NodeError {
    NodeError::Identity { what: what.into() }
}

fn field<'a>(text: &'a str, name: &str) -> Result<&'a str, NodeError> {
    let value = |line: &'a str| line.strip_prefix(name)?.strip_prefix(' ');
    let found = text.lines().find_map(value);
    found.ok_or_else(|| damaged(format!("the {name} line is missing")))
}

fn hex(digits: &str, name: &str) -> Result<u64, NodeError> {
    u64::from_str_radix(digits, 16)
        .map_err(|_| damaged(format!("the {name} value is not a hexadecimal number")))
}

fn check_sum(text: &str) -> Result<(), NodeError> {
    let end = text.rfind("checksum ");
    let end = end.ok_or_else(|| damaged("the checksum line is missing"))?;
    let written = hex(field(&text[end..], "checksum")?, "checksum")?;
    if written == xxh3_64(&text.as_bytes()[..end]) {
        Ok(())
    } else {
        Err(damaged(
            "checksum mismatch; restore the file from a backup, or empty the directory and \
             restart the node so that it rejoins its cluster",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::{Fault, Loss, SimulatedDisk};

    fn identity() -> Identity {
        Identity {
            node: NodeId::new(7).unwrap(),
            directory: DirectoryId(0x0123_4567_89ab_cdef),
            mode: Mode::Statement,
            cluster: ClusterId(0),
            proposed: ClusterId(9),
            settings: StoredSettings::default(),
            switches: Values::new(),
        }
    }

    #[test]
    fn identity_round_trips_and_an_unknown_format_is_reported() {
        let disk = SimulatedDisk::new(1);
        assert_eq!(Identity::load(&disk).unwrap(), None);
        identity().save(&disk).unwrap();
        assert_eq!(Identity::load(&disk).unwrap(), Some(identity()));
        let newer = identity()
            .encode()
            .replace("sqlrep identity 1", "sqlrep identity 4");
        let error = Identity::decode(newer.as_bytes()).unwrap_err().to_string();
        assert!(error.contains("sqlrep identity 4"), "{error}");
    }

    const LOSSES: [Loss; 4] = [
        Loss::Nothing,
        Loss::Everything,
        Loss::Random { seed: 1 },
        Loss::Random { seed: 2 },
    ];

    /// Overwrites the identity while `inject` causes a fault at each disk call in turn. Asserts
    /// that any power loss then leaves the complete old or new file, which can still be replaced.
    fn assert_old_or_new_file(inject: impl Fn(&SimulatedDisk, u64)) {
        let old = identity();
        let new = Identity {
            cluster: ClusterId(5),
            ..identity()
        };
        for call in 1.. {
            let disk = SimulatedDisk::new(call);
            old.save(&disk).unwrap();
            let before = disk.calls();
            inject(&disk, call);
            let saved = new.save(&disk).is_ok();
            assert_eq!(
                saved,
                disk.injected() == 0,
                "every injected error must be reported"
            );
            if saved {
                assert!(call > 6 && disk.calls() - before < call);
                break;
            }
            for loss in LOSSES {
                let after = disk.crash(loss);
                let found = Identity::load(&after).unwrap().unwrap();
                assert!(found == old || found == new, "call {call}, {loss:?}");
                new.save(&after).unwrap();
                assert_eq!(Identity::load(&after).unwrap().as_ref(), Some(&new));
            }
        }
    }

    #[test]
    fn crash_leaves_the_old_or_new_file() {
        assert_old_or_new_file(|disk, call| disk.crash_at(call));
    }

    #[test]
    fn io_error_leaves_the_old_or_new_file() {
        assert_old_or_new_file(|disk, call| disk.inject(Fault::io(call)));
        assert_old_or_new_file(|disk, call| disk.inject(Fault::io(call).forever()));
        assert_old_or_new_file(|disk, call| disk.inject(Fault::full(call)));
    }

    /// An unreadable file must not be treated as missing, or the node would start with a new
    /// identity.
    #[test]
    fn io_error_during_load_is_reported() {
        for call in 1.. {
            let disk = SimulatedDisk::new(call);
            identity().save(&disk).unwrap();
            disk.inject(Fault::io(call));
            let loaded = Identity::load(&disk);
            if disk.injected() == 0 {
                assert!(call > 3);
                assert_eq!(loaded.unwrap(), Some(identity()));
                break;
            }
            loaded.unwrap_err();
            assert_eq!(Identity::load(&disk).unwrap(), Some(identity()));
        }
    }

    #[test]
    fn node_name_is_stored_on_its_own_line() {
        let node = NodeId::named("db 0, left").unwrap();
        let named = Identity { node, ..identity() };
        let text = named.encode();
        let line = format!("\nnode {}\nname db 0, left\ndirectory ", node.get());
        assert!(text.contains(&line), "{text}");
        assert_eq!(Identity::decode(text.as_bytes()).unwrap(), named);
    }

    #[test]
    fn switches_are_stored_on_their_own_line() {
        let identity = Identity {
            settings: StoredSettings::for_new_cluster(sqlrep_sql::Rules::default()),
            switches: [("foreign_keys".to_owned(), "false".to_owned())].into(),
            ..identity()
        };
        let text = identity.encode();
        let end = concat!(
            r#","writers_wait":true,"driver_foreign_keys":true}"#,
            "\nswitches {\"foreign_keys\":\"false\"}\nchecksum "
        );
        assert!(text.contains(end), "{text}");
        assert_eq!(Identity::decode(text.as_bytes()).unwrap(), identity);
    }

    /// Checks the identity file format specified in `docs/internals/formats.md`.
    #[test]
    fn encoding_is_stable() {
        let limits = [
            ("request_bytes_max", 8 << 20),
            ("value_bytes_max", 16 << 20),
            ("sql_bytes_max", 1 << 20),
            ("vdbe_operations_max", 1_000_000),
            ("statements_max", 1024),
        ];
        let limits = limits.map(|(name, value)| (name.to_owned(), value.to_string()));
        let settings = StoredSettings::default().with(&limits.into()).unwrap();
        let identity = Identity {
            settings,
            ..identity()
        };
        let expected = concat!(
            "sqlrep identity 1\n",
            "node 7\n",
            "directory 0123456789abcdef\n",
            "mode statement\n",
            "cluster 0000000000000000\n",
            "proposed 0000000000000009\n",
            r#"settings {"page_bytes":4096,"request_bytes_max":8388608,"key_retention_entries":1000000,"#,
            r#""key_table_bytes":67108864,"foreign_keys":false,"recursive_triggers":false,"#,
            r#""value_bytes_max":16777216,"sql_bytes_max":1048576,"columns_max":2000,"expression_depth_max":1000,"#,
            r#""compound_select_max":500,"vdbe_operations_max":1000000,"function_arguments_max":127,"#,
            r#""like_pattern_bytes_max":50000,"variables_max":32766,"trigger_depth_max":1000,"statements_max":1024,"#,
            r#""steps_max":500000000,"reply_bytes_max":67108864,"transaction_pages_max":65536}"#,
            "\n",
            "checksum 1e03d29f7808dc81\n",
        );
        assert_eq!(identity.encode(), expected);
    }

    proptest! {
        #[test]
        fn flipped_byte_is_detected(at in 0usize..2000, bits in 1u8..) {
            let mut bytes = identity().encode().into_bytes();
            let at = at % (bytes.len() - 1);
            bytes[at] ^= bits;
            prop_assert!(Identity::decode(&bytes).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            prop_assert!(Identity::decode(&bytes).is_err());
        }
    }
}
