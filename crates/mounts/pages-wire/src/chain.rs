//! The messages with which a transaction that is known to write begins, possibly on commits that
//! aren't durable yet.
//!
//! ```text
//! Acquire ─► [Queued] Pinned or Undecided, Write…, Commit ─► Committed
//!                                               or Settle ─► Committed
//! ```
//!
//! A transaction that ends without a commit settles its predecessor's key instead of sending
//! [`Request::Release`]. That frees the writer too, and tells it whether the rows that it has read
//! exist. To learn that and keep the writer, it sends [`Request::Reserve`] with the undecided base.

use crate::{CommitKey, Level, Pages, Pinned, Request, Response, State};

/// The line of [`Response::Status`] with which a node announces [`Acquire`]. A node of release
/// 0.1.7 closes the connection at that request.
pub const STATUS_LINE: &str = "acquisitions: accepted";

/// A request to wait for the writer, and to pin the state on which the transaction writes.
///
/// It queues like [`Request::Reserve`], and keeps a writer that the connection has or is offered.
/// The final response is [`Response::Pinned`], unless a field says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acquire {
    /// The consistency level of the pinned state, which can't be reused.
    pub level: Level,
    /// The state of the client's page cache.
    pub since: Option<State>,
    /// Whether the response may be [`AnyResponse::Undecided`]. The client must then hold back every
    /// result that depends on those commits.
    pub may_chain: bool,
    /// Whether the client wakes up at the response. Any other gets [`Response::Granted`] in place
    /// of undecided pages after a wait, and repeats the request, so that no commit waits for it.
    pub is_prompt: bool,
}

/// Any message from the client after its greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyRequest {
    /// A request that all releases know.
    Common(Request),
    /// What the library of release 0.1.7 sends in place of [`Request::Begin`] once it has been
    /// given the writer. Without the writer, the response is [`Response::Outdated`].
    BeginWriting {
        /// The consistency level.
        level: Level,
        /// The state of the client's page cache.
        since: Option<State>,
    },
    /// The start of a write, for a node that has announced it.
    Acquire(Acquire),
    /// A report, for a node that has announced that it accepts them.
    Work(crate::work::Work),
    /// A request for the hashes of pages, for a node that has announced direct reads.
    Hashes(crate::hashes::HashRequest),
    /// A request for an [exclusive lock](crate::exclusive) on this base, for a node that has
    /// announced it.
    Exclude(State),
}

/// Any message from the node after its welcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyResponse {
    /// A response that all releases know.
    Common(Response),
    /// A durable state without any pages, and the commits that follow it.
    Undecided(Pinned, Undecided),
    /// The hashes of a block's pages, in order.
    Hashes(Vec<u64>),
}

/// The effect of commits that may still be lost. No cache may keep it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecided {
    /// The state after those commits. It has the index of the pinned state, and the term 0.
    pub state: State,
    /// The key of the last of those commits.
    pub predecessor: CommitKey,
    /// Whether page 1 differs from the pinned one only in the fields that every commit sets.
    pub has_same_header: bool,
    /// Every page that those commits have written.
    pub pages: Pages,
}

/// Returns whether `state` is that of an [`Undecided`]. Only an empty database has no term.
#[must_use]
pub const fn is_undecided(state: &State) -> bool {
    state.term == 0 && state.pages > 0
}

impl From<Response> for AnyResponse {
    fn from(response: Response) -> Self {
        Self::Common(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::opening::tests::check;

    /// Checks that the encodings are stable.
    #[test]
    fn encodings_are_stable() {
        let (level, since) = (Level::Local, None);
        check(&AnyRequest::BeginWriting { level, since }, &[17, 1, 0]);
        let acquire = Acquire {
            level,
            since,
            may_chain: true,
            is_prompt: false,
        };
        check(&AnyRequest::Acquire(acquire), &[27, 1, 0, 1, 0]);
        check(&AnyRequest::Common(Request::Release), &[6]);
        check(&AnyResponse::Common(Response::Released), &[135]);
        let state = State {
            page_size: 512,
            ..State::default()
        };
        let pinned = Pinned {
            state,
            counter: 0,
            changed: None,
            pages: Pages::default(),
        };
        let undecided = Undecided {
            state,
            predecessor: CommitKey([7; 16]),
            has_same_header: false,
            pages: Pages::default(),
        };
        let state = [&[0; 37][..], &[2, 0, 0]].concat();
        check(
            &AnyResponse::Undecided(pinned, undecided),
            &[&[146][..], &state, &[0; 17], &state, &[7; 16], &[0; 9]].concat(),
        );
    }
}
