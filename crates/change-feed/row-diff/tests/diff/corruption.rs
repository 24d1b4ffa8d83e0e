//! Damaged files and failing reads.

use crate::database::{Database, diff, fill, written};
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_row_diff::{Image, Page, Pages, ReadError, RowDiffError, RowDiffer, is_logically_equal};
use std::error::Error;
use std::io;

const PAGE: usize = 512;

/// Returns the files before and after a commit. The roots of `r` and `w` are pages 2 and 3.
fn versions(commit: &str) -> (Vec<u8>, Vec<u8>) {
    let database = Database::new(&format!(
        "PRAGMA page_size = {PAGE}; CREATE TABLE r(a, b REAL DEFAULT 1);
         CREATE TABLE w(k PRIMARY KEY, a) WITHOUT ROWID; CREATE TABLE small(a); {} {}
         DELETE FROM r WHERE rowid > 30",
        fill("r", 40, "zeroblob(i * 30), i"),
        fill("w", 30, "i, zeroblob(i * 9)"),
    ));
    let after = database.run(commit);
    (database.image, after)
}

#[track_caller]
fn assert_corrupt(before: &[u8], after: &[u8], cause: &str) {
    let error = diff(&mut RowDiffer::new(), before, after, usize::MAX).unwrap_err();
    assert!(matches!(error, RowDiffError::Corrupt { .. }), "{error}");
    assert!(error.to_string().contains(cause), "{error}");
    assert!(!error.is_retryable());
}

#[test]
fn cycles_and_invalid_pointers_are_errors() {
    let (before, _) = versions("");
    let cases = [
        (2, 2, "out of order"),
        (3, 3, "referenced more than once"),
        (2, 3, "wrong b-tree type"),
        (2, 0, "invalid page number 0"),
        (3, 9999, "invalid page number 9999"),
    ];
    for (root, child, cause) in cases {
        let mut after = before.clone();
        let rightmost = (root - 1) * PAGE + 8;
        after[rightmost..][..4].copy_from_slice(&u32::to_be_bytes(child));
        assert_corrupt(&before, &after, cause);
        assert_corrupt(&[], &after, cause);
    }
}

#[test]
fn invalid_headers_and_definitions_are_errors() {
    let (before, after) = versions("INSERT INTO small VALUES (1)");
    assert_corrupt(&before, &vec![b'x'; 4096], "the header is invalid");
    assert_corrupt(&before, &after[..100], "page 1 has 100 bytes");
    let (_, after) = versions(
        "PRAGMA writable_schema = ON;
         UPDATE sqlite_schema SET sql = 'CREATE TABLE small(' WHERE name = 'small'",
    );
    assert_corrupt(&before, &after, "invalid definition of table \"small\"");
}

#[test]
fn damage_matters_only_where_the_commit_wrote() {
    let (mut before, mut after) = versions("UPDATE r SET b = 0 WHERE rowid = 2");
    let expected = diff(&mut RowDiffer::new(), &before, &after, usize::MAX).unwrap();
    (before[2 * PAGE], after[2 * PAGE]) = (0, 0);
    let changes = diff(&mut RowDiffer::new(), &before, &after, usize::MAX);
    assert_eq!(changes.unwrap(), expected);
    (before[PAGE], after[PAGE]) = (0, 0);
    assert_corrupt(&before, &after, "is not a b-tree page");
}

#[test]
fn damaged_bytes_give_a_result_or_an_error() {
    let (before, after) = versions(
        "UPDATE r SET a = zeroblob(900) WHERE rowid % 3 = 0; DELETE FROM w WHERE k % 4 = 0;
         ALTER TABLE w ADD c DEFAULT 2",
    );
    let expected = diff(&mut RowDiffer::new(), &before, &after, usize::MAX).unwrap();
    let entropy = SimulatedEntropy::new(1);
    let below = |bound: usize| usize::try_from(entropy.next() % bound as u64).unwrap();
    let (mut differ, mut errors) = (RowDiffer::new(), 0);
    for _ in 0..1000 {
        let mut files = [before.clone(), after.clone()];
        for _ in 0..=below(6) {
            let file = &mut files[below(2)];
            // Most of the structure is in the first pages, and near the start of each page.
            let (page, offset) = ([4, file.len() / PAGE][below(2)], [24, PAGE][below(2)]);
            let byte = below([8, 256][below(2)]);
            file[below(page) * PAGE + below(offset)] = u8::try_from(byte).unwrap();
        }
        let changes = diff(&mut differ, &files[0], &files[1], 1 << 20).map(drop);
        let equality = is_logically_equal(&Image::new(&files[0]), &Image::new(&before)).map(drop);
        for error in [changes.err(), equality.err()].into_iter().flatten() {
            assert!(!error.is_retryable(), "{error}");
            errors += 1;
        }
    }
    assert!(errors > 250, "{errors}");
    assert_eq!(
        diff(&mut differ, &before, &after, usize::MAX).unwrap(),
        expected
    );
}

/// A file in which one page can't be read.
struct Failing<'a>(Image<'a>, u32);

impl Pages for Failing<'_> {
    fn page_size(&self) -> u32 {
        self.0.page_size()
    }

    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        if page == self.1 {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        self.0.read(page)
    }
}

#[test]
fn a_failed_read_keeps_its_cause_and_can_be_retried() {
    let (before, after) = versions("DELETE FROM r WHERE rowid % 2; DELETE FROM w WHERE k % 2");
    let expected = diff(&mut RowDiffer::new(), &before, &after, usize::MAX).unwrap();
    let (pages, mut failures) = (written(&before, &after), 0);
    for page in 1..=Image::new(&before).page_count() {
        let (failing, mut differ) = (Failing(Image::new(&before), page), RowDiffer::new());
        let changes = differ.diff(&failing, &Image::new(&after), &pages, usize::MAX);
        let changes = changes.unwrap_or_else(|error| {
            let cause = error.source().unwrap().downcast_ref::<io::Error>();
            assert_eq!(cause.unwrap().kind(), io::ErrorKind::TimedOut);
            assert!(error.is_retryable());
            failures += 1;
            diff(&mut differ, &before, &after, usize::MAX).unwrap()
        });
        assert_eq!(changes, expected);
    }
    assert!(failures > 10, "{failures}");
}
