//! The requests of long and large transactions.
//!
//! A client that has the writer reports at most once a second that it is accessing pages. It does
//! so from within SQLite's own calls, so an idle or frozen client reports nothing. The node then
//! postpones the time limit, or responds that another commit has outdated the transaction.

use std::time::Duration;

use crate::State;

/// The line of [`Response::Status`](crate::Response::Status) without which a library of release
/// 0.1.7 reports no [`Work`].
pub const STATUS_LINE: &str = "work_reports: accepted";

/// Minimum time between the grant of the writer and [`Work::Continues`], and between two of those.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The size above which a client sends [`Work::Uploads`].
pub const LARGE_COMMIT_BYTES: u64 = 8 << 20;

/// A transaction's report. The response is [`Response::Granted`](crate::Response::Granted) if it
/// should continue, which doesn't mean that it has the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The transaction on this base is reading or writing pages, so the node may extend its time
    /// limit. [`Conflict`](crate::FailureKind::Conflict) means that it can no longer commit.
    Continues(State),
    /// The transaction is about to send this many bytes of pages.
    /// [`TooLarge`](crate::FailureKind::TooLarge) means that the nodes lack the disk space.
    Uploads(u64),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::AnyRequest;
    use crate::opening::tests::check;

    /// Checks that the encodings are stable.
    #[test]
    fn encodings_are_stable() {
        let base = State {
            page_size: 512,
            ..State::default()
        };
        let continues = [&[18][..], &[0; 37], &[2, 0, 0]].concat();
        check(&AnyRequest::Work(Work::Continues(base)), &continues);
        let uploads = [19, 7, 0, 0, 0, 0, 0, 0, 0];
        check(&AnyRequest::Work(Work::Uploads(7)), &uploads);
    }
}
