//! The limits and types that the encoder and the decoder of page sets share.

use crate::Tail;
use sqlrep_store::{Checksum, Image, PageCount, PageSize};

/// Maximum total size in bytes of the page images in one part. The largest unsplit request has the
/// same limit.
pub const PART_IMAGE_BYTES_MAX: usize = 8 << 20;

/// Maximum size of an encoded part: its uncompressed images, 5 bytes per page for the page number
/// and base, and the header.
pub const PART_BYTES_MAX: usize = PART_IMAGE_BYTES_MAX + 5 * (PART_IMAGE_BYTES_MAX / 512) + 256;

/// The image that a change is applied to. It is encoded with each change and never inferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// The page's image before the set.
    Previous,
    /// A page of zeros.
    Zeros,
    /// No base: the change contains the whole image.
    Whole,
}

/// The header of a page set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSetHeader {
    /// The preceding page set, or `None` for the first set of a database.
    pub predecessor: Option<Tail>,
    /// The identifier of this set, which becomes the tail once the set is accepted. Its term is the
    /// term in which the leader created the set.
    pub tail: Tail,
    /// The page size.
    pub page_size: PageSize,
    /// The database checksum before the set.
    pub base: Checksum,
    /// The database checksum after the set.
    pub post: Checksum,
    /// Number of pages in the database after the set.
    pub count: PageCount,
}

/// The position of a part within its page set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The part number, starting at 1.
    pub number: u32,
    /// The total number of parts, at least 1.
    pub of: u32,
}

/// The previous content of a changed page, as known to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreviousImage {
    /// The page's image before the set.
    Image(Image),
    /// The page is new, or was truncated and recreated, so it starts from zeros.
    Zeros,
    /// The previous image is not available.
    Unknown,
}

/// A changed page, as passed to [`encode`](crate::encode).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPage {
    /// The image that the change starts from.
    pub old: PreviousImage,
    /// The image after the set.
    pub new: Image,
}

pub(super) fn page_bytes(size: PageSize) -> usize {
    usize::try_from(size.bytes()).expect("a page size fits in a usize")
}
