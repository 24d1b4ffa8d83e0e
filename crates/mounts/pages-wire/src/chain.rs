//! The messages with which a transaction builds on commits that aren't durable yet. Every node that
//! accepts [`Opening::Hello`](crate::opening::Opening::Hello) knows them.
//!
//! ```text
//! Reserve ─► [Queued] Outdated or Granted, BeginWriting ─► Undecided, Write…, Commit ─► Committed
//!                                                                     or Settle ─► Committed
//! ```
//!
//! A transaction that ends without a commit settles its predecessor's key instead of sending
//! [`Request::Release`]. That frees the writer too, and tells it whether the rows that it has read
//! exist.

use crate::{CommitKey, Level, Pages, Pinned, Request, Response, State};

/// Any message from the client after its greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyRequest {
    /// A request that all releases know.
    Common(Request),
    /// Like [`Request::Begin`], for a connection that has the writer. It accepts an offer, and the
    /// response may be [`AnyResponse::Undecided`]. If the connection doesn't have the writer, the
    /// response is [`Response::Outdated`].
    BeginWriting {
        /// The consistency level, unless the response is undecided.
        level: Level,
        /// The state of the client's page cache.
        since: Option<State>,
    },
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
            pages: Pages::default(),
        };
        let state = [&[0; 37][..], &[2, 0, 0]].concat();
        check(
            &AnyResponse::Undecided(pinned, undecided),
            &[&[142][..], &state, &[0; 17], &state, &[7; 16], &[0; 8]].concat(),
        );
    }
}
