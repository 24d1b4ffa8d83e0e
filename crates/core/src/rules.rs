//! What a member must know about its commands when an upgrade changes their results.

use bytes::Bytes;

/// The versions of the rules by which a state machine executes its commands.
///
/// A new engine, such as another version of SQLite, can't reproduce the results of its predecessor.
/// It therefore begins a new version, and `cluster::upgrade` preserves the earlier results.
pub trait ExecutionRules {
    /// Returns the first version that this node's engine executes exactly.
    fn first_exact(&self) -> u8;

    /// Returns whether the applied state has executed a command of that version, or a later one.
    fn has_switched(&self) -> bool;

    /// Returns whether a command was sealed for an earlier engine. Of a command in several parts,
    /// only the first part needs to say so.
    fn is_for_earlier_engine(&self, body: &Bytes) -> bool;
}
