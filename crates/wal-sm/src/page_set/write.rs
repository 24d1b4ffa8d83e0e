//! Encodes changed pages on the leader, choosing the shortest encoding within a work budget.

use super::bytes::{put_length, put_varint};
use super::donors::{self, DONORS_MAX, Donors};
use super::encoding::{Encoding, PageNumberCodec, dictionary};
use super::runs;
use super::{Base, NewPage, PreviousImage};
use lz4_flex::block::{compress, compress_into_with_dict, get_maximum_output_size};
use sqlrep_store::PageNumber;
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of bytes of images and runs that the leader reads to compress one part, in
/// addition to the single pass that finds the runs. This takes about 20 ms on one core. An encoding
/// that would read more is not tried. The budget counts bytes rather than time, so that encoding is
/// deterministic.
pub const ENCODE_BYTES_MAX: usize = 16 << 20;

/// The block encoding is tried only if it reads at most this many image bytes per byte of runs.
/// Sparser changes leave little to save, and compressing them would dominate the cost of small
/// updates.
const BLOCK_BYTES_PER_RUN_BYTE: usize = 48;

/// Runs up to this size are kept as they are, because a block would hardly be shorter.
const SMALL_RUNS_BYTES: usize = 32;

/// A page counts as rewritten if its runs take at least the page size divided by this number.
const REWRITTEN_PART: usize = 8;

/// From this size of the runs on, a sample decides which compression is tried. Trying both would be
/// the largest cost of a bulk write that other threads can't share.
const BULK_BYTES: usize = 512 << 10;

/// The part of a bulk write's pages, and the minimum number, that its sample has.
const SAMPLE_PART: usize = 16;
const SAMPLE_PAGES_MIN: usize = 4;

/// Returns whether blocks save at least an eighth of the bytes that compressed runs take, in a
/// sample of neighboring pages. They take several times as long to make.
fn are_blocks_worthwhile(page_bytes: usize, pages: &[(PageNumber, &NewPage)]) -> bool {
    let count = (pages.len() / SAMPLE_PART)
        .max(SAMPLE_PAGES_MIN)
        .min(pages.len());
    let sample = &pages[(pages.len() - count) / 2..][..count];
    let runs = put_runs(page_bytes, sample);
    let compressed = put_compressed(&runs.bytes).len().min(runs.bytes.len());
    let blocks = put_blocks(page_bytes, sample, &runs, &runs.rewritten(page_bytes));
    blocks.len() <= compressed - compressed / 8
}

/// Returns the shortest of the encodings that are tried, preferring the earlier encoding on a tie.
pub(super) fn encode(page_bytes: usize, pages: &[(PageNumber, &NewPage)]) -> (Encoding, Vec<u8>) {
    let runs = put_runs(page_bytes, pages);
    let block_bytes = block_bytes(page_bytes, pages, &runs);
    let is_bulk = runs.bytes.len() >= BULK_BYTES;
    let tries_blocks = block_bytes <= runs.bytes.len().saturating_mul(BLOCK_BYTES_PER_RUN_BYTE)
        && runs.bytes.len() + block_bytes <= ENCODE_BYTES_MAX
        && (!is_bulk || are_blocks_worthwhile(page_bytes, pages));
    let compressed = (!(is_bulk && tries_blocks))
        .then(|| (Encoding::CompressedRuns, put_compressed(&runs.bytes)));
    let rewritten = runs.rewritten(page_bytes);
    let blocks = || {
        (
            Encoding::Blocks,
            put_blocks(page_bytes, pages, &runs, &rewritten),
        )
    };
    let others: Vec<_> = [compressed, tries_blocks.then(blocks)]
        .into_iter()
        .flatten()
        .collect();
    others
        .into_iter()
        .fold((Encoding::Runs, runs.bytes), |best, other| {
            if other.1.len() < best.1.len() {
                other
            } else {
                best
            }
        })
}

/// Returns the maximum number of bytes that [`put_blocks`] reads. It reads the old and new image of
/// each page with large runs. For each rewritten page, it reads both images again, plus the donors'
/// images.
fn block_bytes(page_bytes: usize, pages: &[(PageNumber, &NewPage)], runs: &RunList) -> usize {
    let tried = |delta: &Range<usize>| delta.len() > SMALL_RUNS_BYTES;
    let tried = pages
        .iter()
        .zip(&runs.deltas)
        .filter(|(_, delta)| tried(delta));
    let images: usize = tried
        .map(|((_, new), _)| 1 + usize::from(old(new).is_some()))
        .sum();
    (images + runs.rewritten(page_bytes).len() * (2 + DONORS_MAX)) * page_bytes
}

fn old(change: &NewPage) -> Option<&[u8]> {
    match &change.old {
        PreviousImage::Image(image) => Some(image),
        PreviousImage::Zeros | PreviousImage::Unknown => None,
    }
}

pub(super) struct RunList {
    /// The changes in encoding 0.
    pub(super) bytes: Vec<u8>,
    /// The range of each page's runs or whole image in `bytes`. An image is exactly one page long,
    /// whereas runs are shorter.
    deltas: Vec<Range<usize>>,
}

impl RunList {
    /// Returns the indexes of the pages that differ substantially from their previous content.
    pub(super) fn rewritten(&self, page_bytes: usize) -> Vec<usize> {
        let deltas = self.deltas.iter().enumerate();
        let rewritten = deltas.filter(|(_, delta)| delta.len() >= page_bytes / REWRITTEN_PART);
        rewritten.map(|(at, _)| at).collect()
    }
}

pub(super) fn put_runs(page_bytes: usize, pages: &[(PageNumber, &NewPage)]) -> RunList {
    let zeros = vec![0; page_bytes];
    let (mut bytes, mut deltas, mut runs) = (Vec::new(), Vec::new(), Vec::new());
    let mut page_numbers = PageNumberCodec::default();
    for (page, change) in pages {
        let base = base(change);
        runs.clear();
        if base != Base::Whole {
            runs::put(&mut runs, old(change).unwrap_or(&zeros), &change.new);
        }
        let whole = base == Base::Whole || runs.len() >= page_bytes;
        page_numbers.put(&mut bytes, *page, if whole { Base::Whole } else { base });
        let start = bytes.len();
        bytes.extend_from_slice(if whole { &change.new } else { &runs });
        deltas.push(start..bytes.len());
    }
    RunList { bytes, deltas }
}

fn base(change: &NewPage) -> Base {
    match change.old {
        PreviousImage::Image(_) => Base::Previous,
        PreviousImage::Zeros => Base::Zeros,
        PreviousImage::Unknown => Base::Whole,
    }
}

pub(super) fn put_compressed(runs: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_length(&mut out, runs.len());
    out.extend(compress(runs));
    out
}

/// Encodes each page as a block, as runs or as its image, whichever is shortest. Looks for donors
/// only for the pages at the indexes in `rewritten`.
pub(super) fn put_blocks(
    page_bytes: usize,
    pages: &[(PageNumber, &NewPage)],
    runs: &RunList,
    rewritten: &[usize],
) -> Vec<u8> {
    let donors = donors::find(page_bytes, pages, rewritten);
    let olds = pages
        .iter()
        .filter_map(|(page, new)| Some((*page, old(new)?)));
    let olds: BTreeMap<PageNumber, &[u8]> = olds.collect();
    let mut buffer = vec![0; get_maximum_output_size(page_bytes)];
    let (mut out, mut page_numbers) = (Vec::new(), PageNumberCodec::default());
    for (at, (page, change)) in pages.iter().enumerate() {
        let delta = &runs.bytes[runs.deltas[at].clone()];
        let images = donors[at].iter().flatten().map(|donor| olds[donor]);
        let images: Vec<&[u8]> = images.collect();
        let dictionary = dictionary(images.into_iter(), old(change));
        let tried = delta.len() > SMALL_RUNS_BYTES;
        let block = tried.then(|| compress_page(&change.new, &dictionary, &mut buffer));
        match block {
            Some(block) if block.len() < delta.len() => {
                page_numbers.put(&mut out, *page, base(change));
                put_block(&mut out, block, donors[at]);
            }
            _ if delta.len() == page_bytes => {
                page_numbers.put(&mut out, *page, Base::Whole);
                put_block(&mut out, &change.new, Donors::default());
            }
            _ => {
                page_numbers.put(&mut out, *page, base(change));
                put_block(&mut out, &[], Donors::default());
                out.extend_from_slice(delta);
            }
        }
    }
    out
}

fn compress_page<'a>(image: &[u8], dictionary: &[u8], buffer: &'a mut [u8]) -> &'a [u8] {
    let made = compress_into_with_dict(image, buffer, dictionary);
    &buffer[..made.expect("the buffer is large enough for incompressible input")]
}

fn put_block(out: &mut Vec<u8>, block: &[u8], donors: Donors) {
    let count = donors.iter().flatten().count();
    put_length(out, block.len() << 2 | count);
    for donor in donors.into_iter().flatten() {
        put_varint(out, donor.get().into());
    }
    out.extend_from_slice(block);
}
