//! Implements the traits of `sqlrep_service` and serves other members, by delegating to the
//! features. [`DatabaseService`] owns the features of one database, and [`NodeService`] owns those
//! that a node has once. Of those, [`Extras`] has the mounts, backups, change feed and mirrors.

mod activity;
mod admin;
mod catalog;
mod creation;
mod database;
mod dispatch;
mod extras;
mod factory;
mod key_table;
mod lookup;
mod monitor;
mod named;
mod named_services;
mod problems;
mod restore;
mod rewind;
mod status;

pub(crate) use admin::NodeService;
pub(crate) use dispatch::PeerHandler;
pub(crate) use extras::Extras;
pub(crate) use factory::DatabaseFactory;
pub(crate) use named_services::NamedServices;
pub(crate) use problems::Problems;
pub(crate) use status::{NodeInfo, Replay};
