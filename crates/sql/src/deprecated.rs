//! Former names of public items.

/// Former name of [`StatementSplitter`](crate::StatementSplitter).
#[deprecated(note = "renamed to `StatementSplitter`")]
pub type Ends = crate::StatementSplitter;

/// Former name of [`ExecutionContext`](crate::ExecutionContext).
#[deprecated(note = "renamed to `ExecutionContext`")]
pub type Scene = crate::ExecutionContext;

/// Former name of [`ReplayContext`](crate::ReplayContext).
#[deprecated(note = "renamed to `ReplayContext`")]
pub type ReplayScene = crate::ReplayContext;

/// Former name of [`OpenTransaction`](crate::OpenTransaction).
#[deprecated(note = "renamed to `OpenTransaction`")]
pub type Held = crate::OpenTransaction;

/// Former name of [`TransactionReply`](crate::TransactionReply).
#[deprecated(note = "renamed to `TransactionReply`")]
pub type Drafted = crate::TransactionReply;

#[doc(hidden)]
pub use crate::SharedOutcome as Shared;

impl crate::Writer {
    /// Former name of [`take_internal_error`](Self::take_internal_error).
    #[deprecated(note = "renamed to `take_internal_error`")]
    #[must_use]
    pub fn take_unforeseen(&mut self) -> Option<String> {
        self.take_internal_error()
    }
}

impl crate::Rules {
    /// Former name of [`from_number`](Self::from_number).
    #[deprecated(note = "renamed to `from_number`")]
    #[must_use]
    pub const fn numbered(number: u8) -> Option<Self> {
        Self::from_number(number)
    }
}
