//! Shortens the sleeps of SQLite's default busy handler, which calls the VFS's `xSleep`.
//!
//! `xSleep` has no argument that identifies a file, so the connection that is about to run the
//! handler leaves an instruction for its own thread.

use std::cell::Cell;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use sqlrep_pages_wire::OFFER_TIME;

use crate::ffi::os;

#[derive(Clone, Copy)]
enum Instruction {
    /// End the sleep when the node responds on this socket.
    WakeOn(RawFd),
    /// The handler has slept in that way.
    HasWoken(RawFd),
    /// Skip one sleep, because the node keeps the writer for this thread until the given time.
    Skip(Instant),
    /// The sleep was skipped, so SQLite now restarts the same statement.
    Skipped(Instant),
}

thread_local! {
    static INSTRUCTION: Cell<Option<Instruction>> = const { Cell::new(None) };
}

/// Runs `handler`, whose sleeps end as soon as `socket` is readable. Returns whether it has slept
/// through SQLite, or `None` if it gives up.
pub(crate) fn waking_on(socket: RawFd, handler: impl FnOnce() -> bool) -> Option<bool> {
    INSTRUCTION.set(Some(Instruction::WakeOn(socket)));
    let continues = handler();
    let has_woken = matches!(INSTRUCTION.take(), Some(Instruction::HasWoken(_)));
    continues.then_some(has_woken)
}

/// Skips the sleep that precedes SQLite's retry after the node has offered the writer.
pub(crate) fn skip_next() {
    INSTRUCTION.set(Some(Instruction::Skip(Instant::now() + OFFER_TIME)));
}

/// Returns whether the transaction that begins now is that retry, and clears the instruction.
pub(crate) fn take_retry() -> bool {
    matches!(INSTRUCTION.take(), Some(Instruction::Skipped(end)) if Instant::now() < end)
}

/// Performs a sleep as instructed. Returns false if the caller has to sleep normally.
pub(crate) fn intercept(duration: Duration) -> bool {
    match INSTRUCTION.get() {
        Some(Instruction::WakeOn(socket) | Instruction::HasWoken(socket)) => {
            INSTRUCTION.set(Some(Instruction::HasWoken(socket)));
            os::wait_until_readable(socket, Instant::now() + duration).is_ok()
        }
        Some(Instruction::Skip(end)) if Instant::now() < end => {
            INSTRUCTION.set(Some(Instruction::Skipped(end)));
            true
        }
        _ => false,
    }
}
