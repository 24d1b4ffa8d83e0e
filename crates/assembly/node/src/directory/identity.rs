//! A node's view of the `identity` file, whose format belongs to [`IdentityFile`].

use crate::{Mode, NodeError};
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use sqlrep_disk::Disk;
use sqlrep_engine::settings::{ClusterSettings, Values};
use sqlrep_host::duties::{self, IdentityFile};

/// The file's version while the setting `databases` is on. Earlier releases reject it, before they
/// could touch a data directory whose named databases they don't know.
const VERSION_WITH_DATABASES: u8 = 2;

/// The same once the cluster has had replicated users.
const VERSION_WITH_USERS: u8 = 3;

pub(crate) type IdentityWriter = duties::IdentityWriter<Identity>;

/// The contents of the identity file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) directory: DirectoryId,
    pub(crate) mode: Mode,
    pub(crate) cluster: ClusterId,
    pub(crate) proposed: ClusterId,
    pub(crate) settings: ClusterSettings,
    pub(crate) switches: Values,
}

impl Identity {
    /// Reads the identity file. Returns `None` for a new data directory.
    pub(crate) fn load(disk: &dyn Disk) -> Result<Option<Self>, NodeError> {
        IdentityFile::load(disk)?.map(Self::from_file).transpose()
    }

    /// Replaces the identity file atomically and durably.
    pub(crate) fn save(&self, disk: &dyn Disk) -> Result<(), NodeError> {
        Ok(self.to_file().save(disk)?)
    }

    pub(crate) fn to_file(&self) -> IdentityFile {
        let switches = || serde_json::to_string(&self.switches).expect("strings serialize");
        IdentityFile {
            version: match self.settings.databases {
                _ if self.settings.has_users => VERSION_WITH_USERS,
                true => VERSION_WITH_DATABASES,
                false => 1,
            },
            node: self.node,
            directory: self.directory,
            mode: self.mode.to_string(),
            cluster: self.cluster,
            proposed: self.proposed,
            settings: String::from_utf8(self.settings.encode()).expect("JSON is UTF-8"),
            switches: (!self.switches.is_empty()).then(switches),
        }
    }

    fn from_file(file: IdentityFile) -> Result<Self, NodeError> {
        if file.is_hosted() {
            return Err(NodeError::rejected(
                "this data directory belongs to a program that uses the crate sqlrep-host; open it \
                 with that program, or choose another --data-dir",
            ));
        }
        let switches = serde_json::from_str(file.switches.as_deref().unwrap_or("{}"));
        Ok(Self {
            switches: switches.map_err(|_| NodeError::Identity {
                what: "the switches are not a JSON object".to_owned(),
            })?,
            node: file.node,
            directory: file.directory,
            mode: file.mode.parse()?,
            cluster: file.cluster,
            proposed: file.proposed,
            settings: ClusterSettings::decode(file.settings.as_bytes())?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::{Fault, Loss, SimulatedDisk};

    impl Identity {
        fn encode(&self) -> String {
            self.to_file().encode()
        }

        fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
            Self::from_file(IdentityFile::decode(bytes)?)
        }
    }

    #[test]
    fn the_directory_of_a_host_is_rejected() {
        let mut file = identity().to_file();
        file.mode = "hosted-page".to_owned();
        let error = Identity::from_file(file).unwrap_err().to_string();
        assert!(error.contains("sqlrep-host"), "{error}");
    }

    fn identity() -> Identity {
        Identity {
            node: NodeId::new(7).unwrap(),
            directory: DirectoryId(0x0123_4567_89ab_cdef),
            mode: Mode::Statement,
            cluster: ClusterId(0),
            proposed: ClusterId(9),
            settings: ClusterSettings::default(),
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
            settings: ClusterSettings::for_new_cluster(sqlrep_sql::Rules::default()),
            switches: [("foreign_keys".to_owned(), "false".to_owned())].into(),
            ..identity()
        };
        let text = identity.encode();
        let end = concat!(
            r#","writers_wait":true,"driver_foreign_keys":true,"driver_drop_keeps_rows":true,"#,
            r#""key_expiry_by_age":true}"#,
            "\nswitches {\"foreign_keys\":\"false\"}\nchecksum "
        );
        assert!(text.contains(end), "{text}");
        assert_eq!(Identity::decode(text.as_bytes()).unwrap(), identity);
    }

    /// Checks that the identity file format is stable.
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
        let settings = ClusterSettings::default().with(&limits.into()).unwrap();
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
