//! The three encodings of the changes in a part. The `write` module chooses an encoding, and the
//! `read` module decodes all of them.
//!
//! Each change starts with a varint. Bits 0 and 1 give the base (0: previous image, 1: zeros, 2:
//! whole image). The remaining bits give the number of pages skipped since the previous change, or
//! since the nonexistent page 0 for the first change. The rest depends on the encoding:
//!
//! - **0, runs.** The image if the base is a whole image, and otherwise the page's runs (see the
//!   `runs` module). Suits rows that are appended or updated in place.
//! - **1, compressed runs.** A varint with the length of all changes in encoding 0, followed by
//!   those changes as one LZ4 block. Suits text.
//! - **2, blocks.** A varint 4 × n + d, then the page numbers of d donors, then n bytes. If n is 0,
//!   runs follow as in encoding 0, and the base must not be a whole image. If n is the page size,
//!   the bytes are the image. Otherwise they are an LZ4 block that decompresses to the image. Its
//!   dictionary is the donors' previous images, followed by the page's previous image if that is
//!   the base. Suits bytes that moved, as when an index inserts a key in the middle of a page or
//!   splits a page (see the `donors` module).
//!
//! An LZ4 match reaches back at most 65,535 bytes, which is why each page has its own block and
//! dictionary. With 65,536-byte pages, the same offset in the previous image is just out of reach,
//! so runs are smaller.

use super::Base;
use super::bytes::{Reader, put_varint};
use super::donors::Donors;
use super::runs;
use crate::PageModeError;
use crate::error::malformed;
use lz4_flex::block::decompress_into_with_dict;
use sqlrep_store::{Image, PageNumber};
use std::borrow::Cow;

/// The encoding of the changes in a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Runs,
    CompressedRuns,
    Blocks,
}

impl Encoding {
    pub(super) fn id(self) -> u8 {
        match self {
            Self::Runs => 0,
            Self::CompressedRuns => 1,
            Self::Blocks => 2,
        }
    }

    pub(super) fn of(id: u8) -> Result<Self, PageModeError> {
        match id {
            0 => Ok(Self::Runs),
            1 => Ok(Self::CompressedRuns),
            2 => Ok(Self::Blocks),
            other => Err(malformed(format!("unknown encoding {other}"))),
        }
    }
}

/// A parsed change that has not yet been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Delta {
    Image(Image),
    /// Runs whose bounds have been validated.
    Runs(Image),
    /// An LZ4 block. It is not validated until it is applied, because that needs its dictionary.
    Block {
        block: Image,
        donors: Donors,
    },
}

impl Delta {
    /// Returns the donors: the other pages whose previous images this change needs.
    pub(super) fn donors(&self) -> impl Iterator<Item = PageNumber> {
        let donors = match self {
            Self::Block { donors, .. } => *donors,
            Self::Image(_) | Self::Runs(_) => Donors::default(),
        };
        donors.into_iter().flatten()
    }

    /// Builds the new image from the base and the donors' images. `base` is `None` if the base is
    /// zeros or a whole image.
    pub(super) fn image(
        &self,
        base: Option<&[u8]>,
        donors: &[Image],
        page_bytes: usize,
    ) -> Result<Image, PageModeError> {
        match self {
            // Copy the image: a slice would keep the whole entry in memory for as long as the page
            // exists.
            Self::Image(image) => Ok(Image::copy_from_slice(image)),
            Self::Runs(bytes) => {
                let mut image = base.map_or_else(|| vec![0; page_bytes], <[u8]>::to_vec);
                runs::apply(bytes, &mut image)?;
                Ok(image.into())
            }
            Self::Block { block, .. } => {
                let mut image = vec![0; page_bytes];
                let dictionary = dictionary(donors.iter().map(|image| &image[..]), base);
                let made = decompress_into_with_dict(block, &mut image, &dictionary);
                check_decompressed(made, page_bytes)?;
                Ok(image.into())
            }
        }
    }
}

/// Builds the LZ4 dictionary of a block, which logically precedes the image.
pub(super) fn dictionary<'a>(
    donors: impl ExactSizeIterator<Item = &'a [u8]>,
    previous: Option<&'a [u8]>,
) -> Cow<'a, [u8]> {
    let previous = previous.unwrap_or_default();
    if donors.len() == 0 {
        return Cow::Borrowed(previous);
    }
    let images: Vec<&[u8]> = donors.chain([previous]).collect();
    Cow::Owned(images.concat())
}

/// Checks that a block decompressed to exactly `bytes` bytes.
pub(super) fn check_decompressed(
    made: Result<usize, lz4_flex::block::DecompressError>,
    bytes: usize,
) -> Result<(), PageModeError> {
    match made {
        Ok(made) if made == bytes => Ok(()),
        Ok(made) => Err(malformed(format!(
            "block decompresses to {made} bytes, expected {bytes}"
        ))),
        Err(error) => Err(malformed(error.to_string())),
    }
}

/// Encodes and decodes the page number and base of each change, relative to the previous change.
#[derive(Default)]
pub(super) struct PageNumberCodec {
    before: u32,
}

impl PageNumberCodec {
    pub(super) fn put(&mut self, out: &mut Vec<u8>, page: PageNumber, base: Base) {
        let between = u64::from(page.get() - self.before - 1);
        self.before = page.get();
        let base = match base {
            Base::Previous => 0,
            Base::Zeros => 1,
            Base::Whole => 2,
        };
        put_varint(out, between << 2 | base);
    }

    pub(super) fn take(
        &mut self,
        reader: &mut Reader<'_>,
    ) -> Result<(PageNumber, Base), PageModeError> {
        let number = reader.number()?;
        let base = match number & 3 {
            0 => Base::Previous,
            1 => Base::Zeros,
            2 => Base::Whole,
            _ => return Err(malformed("change has an invalid base")),
        };
        let page = u64::from(self.before) + 1 + (number >> 2);
        let page = u32::try_from(page).ok().and_then(PageNumber::new);
        let page = page.ok_or_else(|| malformed("page number exceeds 32 bits"))?;
        self.before = page.get();
        Ok((page, base))
    }
}
