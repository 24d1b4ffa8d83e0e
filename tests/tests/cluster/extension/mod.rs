//! `--mount` and libsqlrep: applications that use their own SQLite on a cluster's database. These
//! tests need `python3`.

#[path = "../../../../crates/mounts/extension/tests/extension/application.rs"]
mod application;
mod chains;
mod change_counter;
mod compatibility;
mod copies;
mod direct_reads;
mod directory;
mod failures;
mod fuse;
mod held;
mod history;
mod hung_disk;
mod imports;
mod leases;
mod limits;
mod markers;
mod mounted;
mod named;
mod originals;
mod replacement;
#[path = "../../../../crates/mounts/extension/tests/extension/semantics.rs"]
mod semantics;
mod singletons;
mod stepped;
mod supervisors;
mod takeovers;
mod unreplicated;
mod upgrade;
