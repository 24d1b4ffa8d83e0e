//! Backups, restores, and whole databases as files.

pub(crate) mod continuous;
mod dump_warnings;
mod empty_cluster;
mod encrypted_backups;
mod files;
mod litestream;
mod replacing;
mod replicate_exec;
pub(crate) mod retention;
mod rewind;
mod store_certificate;
mod succession;
