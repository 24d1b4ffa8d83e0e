//! The layout of the board, a file that lets a client begin a local read without a system call.
//!
//! Each socket has its own board, at [`path`]. Clients map the file into memory, and the node can
//! use `pread` and `pwrite`. All fields are little-endian 64-bit words.
//!
//! | offset | writer | contents |
//! | --- | --- | --- |
//! | 0 | node | [`MAGIC`] |
//! | 8 | node | a random ID, which [`Welcome`](crate::Welcome) repeats |
//! | 16 | node | the counter |
//! | 24 | node | the counter if its state is up to date under a read lease, and otherwise 0 |
//! | 64 + 64 × slot | client | 1 while the connection is in a transaction, and otherwise 0 |
//!
//! A connection with a slot keeps its pin between transactions. To begin, it sets its slot to 1 and
//! then reads the counter. If the counter equals the nonzero [`Pinned::counter`](crate::Pinned) of
//! its pin, and it requested that pin less than [`LEASE`] ago, it reuses the pin. Otherwise it
//! sends [`Request::Begin`](crate::Request::Begin).
//!
//! When its pages change, the node first writes a counter value that it hasn't used before. It then
//! drops the older pins of connections whose slots are 0, and only then reports a commit. Either
//! side therefore sees the other's write. Correctness doesn't depend on this order, because every
//! read names its state. The node sets the counter to 0 while it must not serve reads, and when it
//! stops. Counter values have no order.
//!
//! A pin from a linearizable request is compared with the word at offset 24 instead. The node
//! clears that word before any node can expose a newer state, and gives such a pin a counter only
//! if its read lease lasts for at least [`LEASE`]. On a node without leases, the word is always 0.
//!
//! A client that accesses a truncated mapping crashes, so a node never truncates a board. At
//! startup it sets the counter of an existing board to 0, deletes that file and creates a new one.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// The first bytes of a board. The last byte is the version of the layout.
pub const MAGIC: [u8; 8] = *b"sqlrepb1";

/// The offset of the board's ID.
pub const ID_OFFSET: usize = 8;

/// The offset of the counter.
pub const COUNTER_OFFSET: usize = 16;

/// The offset of the counter for linearizable reads.
pub const LEASED_COUNTER_OFFSET: usize = 24;

/// The number of slots. Further connections work without a slot.
pub const SLOTS: u32 = 4095;

/// The distance between slots, which gives each slot its own cache line.
pub const SLOT_BYTES: usize = 64;

/// The size of the file.
pub const BYTES: usize = slot_offset(SLOTS);

/// Maximum time for which a client reuses a pin without contacting the node. It limits how long a
/// client can serve cached rows after the node has died, and an idle node needs no timer for it.
pub const LEASE: Duration = Duration::from_millis(100);

/// Returns the offset of a slot.
#[must_use]
pub const fn slot_offset(slot: u32) -> usize {
    (slot as usize + 1) * SLOT_BYTES
}

/// Returns the path of the board that belongs to `socket`.
#[must_use]
pub fn path(socket: &Path) -> PathBuf {
    let mut path = socket.as_os_str().to_owned();
    path.push(".board");
    path.into()
}

/// Returns the contents of a new board, whose counter and slots are 0.
#[must_use]
pub fn initial_contents(id: u64) -> Vec<u8> {
    let mut contents = [MAGIC, id.to_le_bytes()].concat();
    contents.resize(BYTES, 0);
    contents
}
