//! Splits a body that is too long for one log entry into parts. Each part is an entry, and the body
//! is executed with the last part.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | 255, in place of the rules version of an unsplit body |
//! | 8 | set id, u64, generated randomly for this body |
//! | 4 | part number, u32, starting at 1 |
//! | 4 | number of parts, u32 |
//! | rest | the next bytes of the body |
//!
//! Invariant: whether a split body is executed depends only on the log. All parts must appear in
//! order and in the same term, with no other body between them. Otherwise every node rejects the
//! body. While parts are missing, no checkpoint or snapshot is taken at any entry.

use crate::StatementError;
use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_core::Term;

/// Maximum size of a part. An entry of this size does not delay other entries for long.
const PART_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a body that is not split. The first release used the same limit for an entry.
pub(crate) const UNSPLIT_BYTES_MAX: usize = 16 << 20;

const FORMAT: u8 = 255;
const HEADER_BYTES: usize = 17;

/// The parts of a body that remain to be proposed.
pub(crate) struct Split {
    set: u64,
    remaining: Bytes,
    next: u32,
    count: u32,
}

impl Split {
    /// Returns `None` if `body` fits in one entry.
    pub(crate) fn new(body: &Bytes, set: u64) -> Option<Self> {
        let count = u32::try_from(body.len().div_ceil(PART_BYTES_MAX)).ok()?;
        (body.len() > UNSPLIT_BYTES_MAX).then(|| Self {
            set,
            remaining: body.clone(),
            next: 1,
            count,
        })
    }

    /// Returns the next part and the number of parts that follow it, or `None` after the last part.
    pub(crate) fn next(&mut self) -> Option<(Bytes, u32)> {
        if self.remaining.is_empty() {
            return None;
        }
        let bytes = self
            .remaining
            .split_to(self.remaining.len().min(PART_BYTES_MAX));
        let mut part = BytesMut::with_capacity(HEADER_BYTES + bytes.len());
        part.put_u8(FORMAT);
        part.put_u64_le(self.set);
        part.put_u32_le(self.next);
        part.put_u32_le(self.count);
        part.put(bytes);
        self.next += 1;
        Some((part.freeze(), self.count + 1 - self.next))
    }
}

/// One part, decoded from a log entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Part {
    set: u64,
    number: u32,
    count: u32,
    bytes: Bytes,
}

impl Part {
    /// Returns the first bytes of the body, if this is its first part.
    pub(crate) fn beginning(&self) -> Option<&[u8]> {
        (self.number == 1).then_some(&self.bytes)
    }

    /// Decodes a part. Returns `None` if `body` is not a part.
    pub(crate) fn read(body: &Bytes) -> Result<Option<Self>, StatementError> {
        if body.first() != Some(&FORMAT) {
            return Ok(None);
        }
        let malformed = || StatementError::Body {
            what: "invalid part of a split body".to_owned(),
        };
        let header = body.first_chunk::<HEADER_BYTES>().ok_or_else(malformed)?;
        let number = |at: usize| {
            let bytes = header[at..]
                .first_chunk()
                .expect("the field lies within the header");
            u32::from_le_bytes(*bytes)
        };
        let set = header[1..]
            .first_chunk()
            .expect("the field lies within the header");
        let part = Self {
            set: u64::from_le_bytes(*set),
            number: number(9),
            count: number(13),
            bytes: body.slice(HEADER_BYTES..),
        };
        let is_valid = (1..=part.count).contains(&part.number) && !part.bytes.is_empty();
        is_valid.then_some(Some(part)).ok_or_else(malformed)
    }
}

/// The parts of a body that have been received so far.
pub(crate) struct PartialBody {
    term: Term,
    set: u64,
    count: u32,
    parts: Vec<Bytes>,
}

/// The result of adding a part.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PartOutcome {
    /// More parts are needed.
    More,
    /// The body is complete.
    Complete(Vec<u8>),
    /// Earlier parts are missing. They are missing on every node.
    Missing,
}

impl PartialBody {
    /// Adds a part from an entry of `term`. The same entry may be passed again if it was prepared
    /// but not finished.
    pub(crate) fn take(partial: &mut Option<Self>, part: Part, term: Term) -> PartOutcome {
        let Part {
            set,
            number,
            count,
            bytes,
        } = part;
        if number == 1 {
            *partial = Some(Self {
                term,
                set,
                count,
                parts: Vec::new(),
            });
        }
        let before = number as usize - 1;
        let is_expected = |body_so_far: &&mut Self| {
            (body_so_far.term, body_so_far.set, body_so_far.count) == (term, set, count)
                && body_so_far.parts.len() >= before
        };
        let Some(body_so_far) = partial.as_mut().filter(is_expected) else {
            *partial = None;
            return PartOutcome::Missing;
        };
        body_so_far.parts.truncate(before);
        body_so_far.parts.push(bytes);
        match number == count {
            true => PartOutcome::Complete(body_so_far.parts.concat()),
            false => PartOutcome::More,
        }
    }

    /// Whether the body is incomplete and an entry of `term` could still supply the next part.
    pub(crate) fn can_continue(&self, term: Option<Term>) -> bool {
        self.parts.len() < self.count as usize && term == Some(self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parts(body: &Bytes, set: u64) -> Vec<Bytes> {
        let mut split = Split::new(body, set).unwrap();
        let mut remaining = None;
        std::iter::from_fn(|| {
            let (part, follow) = split.next()?;
            assert!(remaining.is_none_or(|before| follow + 1 == before));
            remaining = Some(follow);
            Some(part)
        })
        .collect()
    }

    fn part(bytes: &Bytes) -> Part {
        Part::read(bytes).unwrap().unwrap()
    }

    fn body() -> Bytes {
        let numbers = (0..=255).cycle().take(UNSPLIT_BYTES_MAX + 1);
        numbers.collect::<Vec<u8>>().into()
    }

    #[test]
    fn long_body_round_trips_and_short_body_is_not_split() {
        let body = body();
        assert!(Split::new(&body.slice(1..), 7).is_none());
        let parts = parts(&body, 7);
        assert_eq!(parts.len(), 3);
        let mut partial = None;
        let term = Term(3);
        for again in [0, 0, 1] {
            let outcome = PartialBody::take(&mut partial, part(&parts[again]), term);
            assert_eq!(outcome, PartOutcome::More);
            assert!(partial.as_ref().unwrap().can_continue(Some(term)));
        }
        for _ in 0..2 {
            let outcome = PartialBody::take(&mut partial, part(&parts[2]), term);
            assert!(outcome == PartOutcome::Complete(body.to_vec()));
        }
        assert!(!partial.unwrap().can_continue(Some(term)));
    }

    #[test]
    fn gap_or_different_term_or_set_discards_the_parts() {
        let (one, other) = (parts(&body(), 7), parts(&body(), 8));
        let term = Term(3);
        let comes = |second: &Bytes, second_term| {
            let mut partial = None;
            PartialBody::take(&mut partial, part(&one[0]), term);
            let outcome = PartialBody::take(&mut partial, part(second), second_term);
            (outcome, partial.is_some())
        };
        assert_eq!(comes(&one[1], term), (PartOutcome::More, true));
        for (second, second_term) in [(&one[2], term), (&other[1], term), (&one[1], Term(4))] {
            assert_eq!(comes(second, second_term), (PartOutcome::Missing, false));
        }
        assert_eq!(comes(&other[0], term), (PartOutcome::More, true));
    }

    /// Checks that the encoding of a split batch is stable.
    #[test]
    fn encoding_is_stable() {
        let parts = parts(&body(), 7);
        assert_eq!(
            parts[1][..20],
            *b"\xff\x07\0\0\0\0\0\0\0\x02\0\0\0\x03\0\0\0\x00\x01\x02"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let bytes = Bytes::from([&[FORMAT][..], &bytes].concat());
            if let Ok(part) = Part::read(&bytes) {
                prop_assert!(part.unwrap().number >= 1);
            }
        }
    }
}
