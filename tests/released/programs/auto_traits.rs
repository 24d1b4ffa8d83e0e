//! Checks at compile time that handles and futures can still move between threads. A private field
//! or a local variable can take that away, so the listing of the API doesn't show it.
#![expect(dead_code, reason = "these functions only need to compile")]

use sqlrep_node::{Node, NodeOptions};
use sqlrep_service::{Admin, Database, Session};

fn shared<T: Send + Sync + ?Sized>() {}

fn movable<T: Send + ?Sized>() {}

fn spawnable(_: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!("the callers never run")
}

fn handles() {
    shared::<sqlrep::Node>();
    shared::<sqlrep::Database>();
    shared::<sqlrep::Error>();
    shared::<sqlrep::Row>();
    shared::<Node>();
    shared::<NodeOptions>();
    shared::<sqlrep_node::NodeBuilder>();
    shared::<sqlrep_node::NodeError>();
    shared::<sqlrep_node::PageService>();
    shared::<sqlrep_server::Server>();
    shared::<sqlrep_server::ServerError>();
    shared::<dyn Admin>();
    shared::<dyn Database>();
    shared::<sqlrep_core::WriteError>();
    shared::<sqlrep_env::Env>();
    shared::<sqlrep_service::Response>();
    shared::<sqlrep_service::SessionError>();
    shared::<sqlrep_sql::Reply>();
    shared::<sqlrep_sql::Request>();
    shared::<sqlrep_store::Store>();
    movable::<sqlrep_server::ServerOptions>();
    movable::<dyn Session>();
}

fn futures(node: Node) {
    spawnable(Node::start(any()));
    spawnable(node.entered());
    spawnable(node.ready(any()));
    spawnable(node.execute(any()));
    spawnable(node.execute_once(any(), any()));
    spawnable(node.begin(any()));
    spawnable(node.query(any(), any()));
    spawnable(node.retire());
    spawnable(node.leave(any()));
    spawnable(node.stop());
}
