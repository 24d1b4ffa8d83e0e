//! Deterministic simulation testing: three or five complete nodes, including SQLite, run on
//! simulated disks, clocks and a simulated network.
//!
//! A seed determines everything that happens: the client operations, the faults and their timing,
//! and the latency of each message. A failure can therefore be replayed as often as necessary.
//!
//! # Replaying a seed
//!
//! ```text
//! cargo xtask sim --minutes 10           run new seeds for ten minutes
//! cargo xtask sim --seeds 100            run seeds 1 to 100
//! cargo xtask sim --seed 17              run one seed, and print its trace on failure
//! cargo xtask sim --seed 17 --trace      run one seed, and always print its trace
//! cargo xtask sim --seed 17 --twice      run one seed twice and compare the traces
//! RUST_LOG=sqlrep=debug,sim=debug cargo xtask sim --seed 17
//! ```
//!
//! # Real and simulated parts
//!
//! The following parts are the production code:
//!
//! - the node: the service below the HTTP layer, Raft, the log, the page store and SQLite;
//! - the handshake and framing of the connections between nodes;
//! - the continuous backup and restores;
//! - the HTTP API without its sockets, including the write queue and loads.
//!
//! The following parts are simulated:
//!
//! - sockets and the network (turmoil), and processes that can be frozen;
//! - disks, with sync latency, hangs, power loss, torn writes, I/O errors and running out of space;
//! - the object store and its faults;
//! - clocks, randomness and threads: each step of a worker is an event in simulated time.
//!
//! Each seed selects its own subset of fault kinds and its own limits. These are often very small,
//! such as tiny log segments, small pages and a checkpoint every few entries. Some seeds also
//! demote, promote and remove a member, or give each node another profile and priority. Others
//! have three databases, each with its own clients and checks, and fork and delete further ones.
//! Most of those lower the limits on open databases, descriptors, writers and uploads to 1 or 2.
//!
//! # Checks
//!
//! - Registers are linearizable, also for reads under leases while clocks drift by 10%.
//! - The leases of a singleton never overlap, and each instance starts with all earlier commits.
//! - After the faults, the leadership follows a singleton that writes alone, and no commit fails.
//! - Acknowledged writes are never lost, rejected writes are never visible, and writes with an
//!   unknown outcome take effect at most once.
//! - Every read of the bank shows balances that match exactly the transfers it lists, including
//!   transfers made in sessions.
//! - A counter that sessions read and increment takes each value once.
//! - Initial data that races with writes is loaded, or its node fails at every start.
//! - No term has two leaders.
//! - All nodes have the same checksum at the same index, and identical files at the same position.
//! - After all faults end, every node serves writes and linearizable reads within a time limit.
//! - A pause of the leader's disk causes no election. While one disk hangs, its node reports that,
//!   its unsynced entries stay bounded, and writes resume within 10 s.
//! - Every call returns within its timeout.
//! - A node exits unexpectedly only if its disk failed.
//! - The files that a node leaves pass the integrity checks of the store and of plain SQLite.
//! - Queued writes and loads take effect at most once, in order and as reported.
//! - Every restore of the backup is a state that the cluster committed, and contains every write
//!   that was acknowledged with `durable=backup`.
//! - Applying the change feed to a copy of the database reproduces the cluster's tables. All nodes
//!   serve the same events, and announce whatever is missing.
//!
//! The simulation does not cover thread interleavings. The multi-process tests in `tests/` run real
//! threads.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod applied;
mod bucket;
mod check;
mod client;
mod config;
mod differential;
mod faults;
mod hanging;
mod history;
mod hosts;
mod initial_data;
mod kernel;
mod limits;
mod machine;
mod random;
mod scratch;
mod simulation;
mod sockets;
mod succession;
mod time;
mod valves;
mod workload;
mod world;

pub use differential::{DifferentialReport, Exchange, differential};
pub use simulation::{Report, run};

/// The kinds of faults, by their names in [`Report::counts`].
pub const FAULTS: &[&str] = &faults::KINDS;

/// The faults that clients cause, by their names in [`Report::counts`].
pub const CLIENT_FAULTS: &[&str] = &[client::INTERNAL_ERRORS];

/// The message of the panic that clients deliberately trigger in a node. It must equal the `expect`
/// message in `crates/sqlite/sql/src/writer/savepoints.rs`.
pub const EXPECTED_PANIC: &str = "SQLite accepted the name, so the savepoint is open";

/// The ways in which interactive transactions end, by their names in [`Report::counts`].
pub const SESSIONS: &[&str] = &client::SESSION_ENDINGS;

/// The [`Report::counts`] names for backups, queued writes, loads and the change feed: injected
/// faults, completed operations and performed checks. A run of many seeds must increment every one
/// of these counters.
pub const FEATURES: &[&[&str]] = &[
    &faults::features::KINDS,
    &faults::stalls::KINDS,
    &faults::hangs::COUNTERS,
    &simulation::disk_trial::COUNTERS,
    &[client::failovers::DEPOSED_READS, simulation::FIVE_NODES],
    &machine::CHANGES,
    &client::leases::COUNTERS,
    &client::pages::CHAINS,
    &client::singleton::COUNTERS,
    &[client::steady::FOLLOWED],
    &bucket::EFFECTS,
    &initial_data::COUNTERS,
    &client::journal::COUNTERS,
    &check::restores::COUNTERS,
    &succession::COUNTERS,
    &check::feed::COUNTERS,
    &client::forks::COUNTERS,
    &limits::COUNTERS,
    &[applied::EARLY_TURNS],
    &[check::journal::DURABLE_RESTORES],
];
