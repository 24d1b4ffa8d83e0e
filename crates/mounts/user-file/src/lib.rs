//! The ordinary SQLite files of applications, which a move, an import or a load takes over.
//!
//!
//! A file alone may lack committed transactions, or contain part of an unfinished one. A move
//! [`lock`]s the file and completes it in place. An import or a load must leave it unchanged, and
//! gets a [completed copy](UserFile::committed).
//!
//! Closing any descriptor of a file drops the process's SQLite locks on it. Don't pass a path
//! that this process has locked.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::must_use_candidate,
    reason = "the crate is internal to sqlrep, and its errors are those of the file system"
)]

mod database;
mod new_file;
pub mod origin;
pub mod original;
pub mod paths;
pub mod unreplicated;
mod writers;

pub use database::{UserFile, Version, has_hot_journal, has_log, is_database, version};
pub use new_file::NewFile;
pub use writers::{Unknown, check_replaceable, check_writers, lock, may_have_writer};
