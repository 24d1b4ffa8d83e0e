//! Tests of the extension against a stand-in for the node.
#![cfg(target_os = "linux")]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the tests use real threads and time"
)]

mod application;
mod attached;
mod chains;
mod checkpoints;
mod copies;
mod faults;
mod links;
mod loading;
mod migrations;
mod pragmas;
mod semantics;
mod stand_in;
mod transactions;
mod warnings;

use application::Application;
use sqlrep_pages_wire::Level;
use stand_in::Node;

fn check_semantics(application: &Application, level: Level) {
    let node = Node::start();
    let marker = node.marker("app.db", |marker| marker.level = level);
    semantics::check_all(application, &marker, &|path| node.load(path));
}

#[test]
fn bundled_sqlite_keeps_its_semantics() {
    check_semantics(&Application::Bundled, Level::Linearizable);
    check_semantics(&Application::Bundled, Level::Local);
}

#[test]
fn system_sqlite_keeps_its_semantics() {
    check_semantics(&Application::python(), Level::Local);
}
