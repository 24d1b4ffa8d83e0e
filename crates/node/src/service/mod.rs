//! Implements the traits of `sqlrep_service` and serves other members, by delegating to the
//! features. [`DatabaseService`] owns the features of the database, and [`NodeService`] owns those
//! that a node has regardless of its data.

mod activity;
mod admin;
mod database;
mod dispatch;
mod monitor;
mod problems;
mod rewind;
mod status;

pub(crate) use admin::NodeService;
pub(crate) use database::DatabaseService;
pub(crate) use dispatch::PeerHandler;
pub(crate) use problems::Problems;
pub(crate) use status::{NodeInfo, Replay};
