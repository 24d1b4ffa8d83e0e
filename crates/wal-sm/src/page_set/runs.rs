//! Encodes the changed bytes of a page as runs of new bytes against a base.
//!
//! | size | field |
//! | ---: | --- |
//! | varint | length of the run, at least 1; 0 ends the list |
//! | varint | number of unchanged bytes since the previous run or the start of the page |
//! | length | the new bytes |

use super::bytes::{Reader, put_length};
use crate::PageModeError;
use crate::error::malformed;

/// Number of consecutive unchanged bytes that ends a run. A shorter gap is included in the run,
/// because that costs less than the two varints that start a new run.
const EQUAL_BYTES_MIN: usize = 3;

/// Number of bytes compared at a time.
const STRIDE: usize = 32;

/// Appends the runs that transform `old` into `new`. Both are one page long.
pub(super) fn put(out: &mut Vec<u8>, old: &[u8], new: &[u8]) {
    let mut end = 0;
    while let Some(start) = next_difference(old, new, end) {
        let gap = start - end;
        end = run_end(old, new, start);
        put_length(out, end - start);
        put_length(out, gap);
        out.extend_from_slice(&new[start..end]);
    }
    out.push(0);
}

fn next_difference(old: &[u8], new: &[u8], from: usize) -> Option<usize> {
    let (old, new) = (&old[from..], &new[from..]);
    let strides = old.chunks(STRIDE).zip(new.chunks(STRIDE));
    let equal = strides.take_while(|(old, new)| old == new).count() * STRIDE;
    let (old, new) = (old.get(equal..)?, new.get(equal..)?);
    let within = old.iter().zip(new).position(|(old, new)| old != new)?;
    Some(from + equal + within)
}

/// Returns the end of the run at `start`: the offset after the last changed byte that precedes
/// [`EQUAL_BYTES_MIN`] unchanged bytes or the end of the page.
fn run_end(old: &[u8], new: &[u8], start: usize) -> usize {
    let mut end = start + 1;
    loop {
        // A gap can't begin at or before a changed byte of the window, so in a long run only
        // the last byte of each window is compared.
        let [olds, news] = [old, new].map(|page| page[end..].as_chunks::<EQUAL_BYTES_MIN>().0);
        let windows = olds.iter().zip(news);
        end += EQUAL_BYTES_MIN
            * windows
                .take_while(|(old, new)| old.last() != new.last())
                .count();
        let mut window = end..new.len().min(end + EQUAL_BYTES_MIN);
        match window.rfind(|at| old[*at] != new[*at]) {
            Some(changed) => end = changed + 1,
            None => return end,
        }
    }
}

/// A decoder for the runs of one page.
pub(super) struct Runs<'a, 'b> {
    reader: &'b mut Reader<'a>,
    page_bytes: usize,
    end: usize,
}

impl<'a, 'b> Runs<'a, 'b> {
    pub(super) fn new(reader: &'b mut Reader<'a>, page_bytes: usize) -> Self {
        Self {
            reader,
            page_bytes,
            end: 0,
        }
    }

    /// Returns the offset and bytes of the next run, or `None` after the last run.
    pub(super) fn next(&mut self) -> Result<Option<(usize, &'a [u8])>, PageModeError> {
        let left = self.page_bytes - self.end;
        let length = self.reader.length(left)?;
        if length == 0 {
            return Ok(None);
        }
        let start = self.end + self.reader.length(left - length)?;
        self.end = start + length;
        Ok(Some((start, self.reader.bytes(length)?)))
    }

    /// Validates and skips the remaining runs.
    pub(super) fn skip(mut self) -> Result<(), PageModeError> {
        while self.next()?.is_some() {}
        Ok(())
    }
}

/// Applies `runs` to the base image in place.
pub(super) fn apply(runs: &[u8], image: &mut [u8]) -> Result<(), PageModeError> {
    let mut reader = Reader::new(runs);
    let mut list = Runs::new(&mut reader, image.len());
    while let Some((start, bytes)) = list.next()? {
        image[start..start + bytes.len()].copy_from_slice(bytes);
    }
    if reader.rest().is_empty() {
        Ok(())
    } else {
        Err(malformed("trailing bytes after the last run of a page"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn runs(old: &[u8], new: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, old, new);
        out
    }

    #[test]
    fn only_a_long_unchanged_gap_ends_a_run() {
        assert_eq!(runs(b"aaaaaaaa", b"aaaaaaaa"), [0]);
        assert_eq!(runs(b"aaaaaaaa", b"baabaaaa"), b"\x04\0baab\0");
        assert_eq!(runs(b"aaaaaaaa", b"baaabaaa"), b"\x01\0b\x01\x03b\0");
        assert_eq!(runs(b"aaaaaaaa", b"aaaaaaab"), b"\x01\x07b\0");
    }

    #[test]
    fn run_beyond_the_page_is_rejected() {
        for bad in [
            &b"\x09\0bbbbbbbbb\0"[..],
            b"\x01\x08b\0",
            b"\x04\x04bbbb\x01\0b\0",
            b"\x01\0",
            b"\x01\0b",
            b"\0\0",
        ] {
            assert!(apply(bad, &mut [0; 8]).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn every_pattern_of_changes_ends_at_its_first_long_gap() {
        for pattern in 0..1u16 << 12 {
            let new: Vec<u8> = (0..12)
                .map(|bit| u8::from(pattern >> bit & 1 == 1))
                .collect();
            for start in (0..12).filter(|at| new[*at] == 1) {
                let gap = (start..).find(|at| pattern >> at & 0b111 == 0).unwrap();
                assert_eq!(run_end(&[0; 12], &new, start), gap, "{new:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn page_round_trips(
            old in proptest::collection::vec(0..3u8, 512),
            changes in proptest::collection::vec((0..512usize, any::<u8>()), 0..80),
        ) {
            let mut new = old.clone();
            for (at, byte) in changes {
                new[at] = byte;
            }
            let mut image = old.clone();
            apply(&runs(&old, &new), &mut image).unwrap();
            prop_assert_eq!(image, new);
        }
    }
}
