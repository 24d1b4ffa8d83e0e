//! The messages for *direct reads*, in which a client reads a page from the node's database file
//! and compares it with its hash. `docs/internals/decisions/0012-direct-reads.md` has the design.
//!
//! Not every socket offers them, so a client first looks for [`STATUS_LINE`] in the node's status,
//! on the same connection.

use crate::State;

pub use crate::xxh3::page_hash;

/// The line of [`Response::Status`](crate::Response::Status) with which a node announces
/// [`HashRequest`].
pub const STATUS_LINE: &str = "direct_reads: offered";

/// The number of pages in a block. Block 0 begins with page 1.
pub const BLOCK_PAGES: u32 = 4096;

/// Returns the block of a page, and the page's position within it.
#[must_use]
pub const fn locate(number: u32) -> (u32, usize) {
    let index = number.saturating_sub(1);
    (index / BLOCK_PAGES, (index % BLOCK_PAGES) as usize)
}

/// A request for the [`page_hash`] of each page in one block. The node doesn't wait: unless it is
/// in service and the connection's pin has the pages of `state`, the request fails.
///
/// The response is [`AnyResponse::Hashes`](crate::chain::AnyResponse::Hashes), which ends with the
/// database. A read-only descriptor of the database file may accompany its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashRequest {
    /// The state to which the hashes belong.
    pub state: State,
    /// The block, which must begin within the database.
    pub block: u32,
}

impl HashRequest {
    /// Returns the first page of the block, unless that is beyond the database.
    #[must_use]
    pub fn first_page(&self) -> Option<u32> {
        let index = self.block.checked_mul(BLOCK_PAGES)?;
        (index < self.state.pages).then(|| index + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Message;
    use crate::chain::{AnyRequest, AnyResponse};
    use crate::opening::tests::check;

    /// Checks that the encodings are stable.
    #[test]
    fn encodings_are_stable() {
        let state = State {
            pages: 4097,
            page_size: 512,
            ..State::default()
        };
        let body = |block| {
            [
                &[23][..],
                &[0; 32],
                &[1, 16, 0, 0, 0, 2, 0, 0, block, 0, 0, 0],
            ]
            .concat()
        };
        check(
            &AnyRequest::Hashes(HashRequest { state, block: 1 }),
            &body(1),
        );
        assert!(AnyRequest::decode(&body(2)).is_err());
        let hashes = [145, 1, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0];
        check(&AnyResponse::Hashes(vec![7]), &hashes);
        assert_eq!([1, 4096, 4097].map(locate), [(0, 0), (0, 4095), (1, 0)]);
    }
}
