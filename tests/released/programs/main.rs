//! The examples of earlier releases, in one binary because linking each of them is slow.
//!
//! They are as published, except that `main` is public. Don't edit them. The variable `EXAMPLE`
//! selects one, which leaves the arguments to the example.

mod auto_traits;

#[path = "../cc58f3e/examples/sqlrep-bank.rs"]
mod bank_cc58f3e;
#[path = "../4d6e96b/examples/core-counter.rs"]
mod counter;
#[path = "../cc58f3e/examples/sqlrep-replicated_counter.rs"]
mod counter_cc58f3e;
#[path = "../4d6e96b/examples/transport-tcp-echo.rs"]
mod echo;
#[path = "../4d6e96b/examples/vfs-large_transactions.rs"]
mod large_transactions;
#[path = "../4d6e96b/examples/raft-log-alone.rs"]
mod log_alone;
#[path = "../4d6e96b/examples/wal-sm-page_set_bytes.rs"]
mod page_set_bytes;
#[path = "../4d6e96b/examples/disk-power_loss.rs"]
mod power_loss;
#[path = "../a612d3f/examples/server-embedded_server.rs"]
mod server_a612d3f;
#[path = "../cc58f3e/examples/sqlrep-embedded_server.rs"]
mod server_cc58f3e;
#[path = "../4d6e96b/examples/node-three.rs"]
mod three;
#[path = "../a612d3f/examples/node-three.rs"]
mod three_a612d3f;
#[path = "../4d6e96b/examples/node-transaction.rs"]
mod transaction;
#[path = "../a612d3f/examples/node-transaction.rs"]
mod transaction_a612d3f;
#[path = "../4d6e96b/examples/vfs-alone.rs"]
mod vfs_alone;

use std::process::{ExitCode, Termination};

fn main() -> ExitCode {
    match std::env::var("EXAMPLE").unwrap_or_default().as_str() {
        "counter" => counter::main().report(),
        "power-loss" => power_loss::main().report(),
        "three" => three::main().report(),
        "transaction" => transaction::main().report(),
        "log-alone" => log_alone::main().report(),
        "echo" => echo::main().report(),
        "vfs-alone" => vfs_alone::main().report(),
        "large-transactions" => large_transactions::main().report(),
        "page-set-bytes" => page_set_bytes::main().report(),
        "three-a612d3f" => three_a612d3f::main().report(),
        "transaction-a612d3f" => transaction_a612d3f::main().report(),
        "server-a612d3f" => server_a612d3f::main().report(),
        "bank-cc58f3e" => bank_cc58f3e::main().report(),
        "counter-cc58f3e" => counter_cc58f3e::main().report(),
        "server-cc58f3e" => server_cc58f3e::main().report(),
        other => panic!("unknown EXAMPLE {other:?}"),
    }
}
