//! The request of a connection that keeps the writer between its transactions, as SQLite does in
//! exclusive locking mode.
//!
//! ```text
//! Exclude ─► [Queued] Granted, (Write…, Commit ─► Committed | Exclude ─► Granted)…, Release
//! ```
//!
//! [`AnyRequest::Exclude`](crate::chain::AnyRequest::Exclude) is a
//! [`Reserve`](crate::Request::Reserve) without an offer, with these differences:
//!
//! - The claim has no time limit, and outlasts its commits, even if they fail. It ends with a
//!   release, a settlement, any response to this request other than a grant, or the connection.
//! - The node asks the leader each time, and obtains the writer again if it was lost. The client
//!   repeats the request, because it isn't notified of a loss.
//! - Written pages are discarded.
//!
//! A node of release 0.1.7 closes the connection at this request, so a client first looks for
//! [`STATUS_LINE`] in the node's status.

/// The line of [`Response::Status`](crate::Response::Status) with which a node announces the
/// request.
pub const STATUS_LINE: &str = "exclusive_locks: accepted";

#[cfg(test)]
mod tests {
    use crate::State;
    use crate::chain::AnyRequest;
    use crate::opening::tests::check;

    /// Checks that the encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let base = State {
            page_size: 512,
            ..State::default()
        };
        let body = [&[24][..], &[0; 37], &[2, 0, 0]].concat();
        check(&AnyRequest::Exclude(base), &body);
    }
}
