//! Checks at compile time that handles and futures can move between threads. A private field or a
//! local variable can take that away without changing a signature.
#![expect(dead_code, reason = "these functions only need to compile")]

use sqlrep_node::Node;

fn shared<T: Send + Sync>() {}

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
