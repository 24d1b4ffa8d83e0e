//! The commands, each of which defines its own arguments. A module has the name of its command,
//! except for these:
//!
//! | Module | Commands |
//! | --- | --- |
//! | `activity` | `activity`, `cancel`, `statistics` |
//! | `backups` | `replicate`, `restore`, `rewind`, `backups`, `databases` |
//! | `files` | `backup`, `load` |
//! | `library` | `run`, `library` |
//! | `migration` | `db migrate` |
//! | `package_files` | `completions`, `package-files` |

pub(crate) mod activity;
pub(crate) mod backups;
pub(crate) mod bench;
pub(crate) mod changes;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod copy_binary;
pub(crate) mod db;
pub(crate) mod files;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod library;
pub(crate) mod migration;
pub(crate) mod mount;
pub(crate) mod node;
pub(crate) mod nodes;
pub(crate) mod package_files;
pub(crate) mod password;
pub(crate) mod recover;
pub(crate) mod rqlited;
pub(crate) mod service;
pub(crate) mod settings;
pub(crate) mod shell;
pub(crate) mod status;
pub(crate) mod users;
