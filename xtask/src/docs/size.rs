//! Measures the documentation, and keeps it short enough to read.
//!
//! Words are counted as by `wc -w`, so generated tables and hidden test blocks count too.

use super::CONTRIBUTORS_DIRECTORY;
use crate::tree::Tree;

/// Maximum number of words in the users' manual.
const MANUAL_WORDS_MAX: usize = 70_000;

/// Maximum number of words in the contributors' pages.
const CONTRIBUTORS_WORDS_MAX: usize = 20_000;

/// The size of the pages in `docs`.
#[derive(Default)]
pub(crate) struct Size {
    manual_words: usize,
    manual_pages: usize,
    contributors_words: usize,
}

impl Size {
    pub(crate) fn of(tree: &Tree) -> Self {
        let mut size = Self::default();
        for page in super::pages(tree) {
            let words = page.text.split_whitespace().count();
            if page.path.starts_with(CONTRIBUTORS_DIRECTORY) {
                size.contributors_words += words;
            } else {
                size.manual_words += words;
                size.manual_pages += 1;
            }
        }
        size
    }

    pub(crate) fn describe(&self) -> String {
        format!(
            "the manual has {} words in {} pages, and the contributors' pages have {} words",
            self.manual_words, self.manual_pages, self.contributors_words
        )
    }

    pub(crate) fn check(&self) -> Vec<String> {
        let parts = [
            ("the manual", self.manual_words, MANUAL_WORDS_MAX),
            (
                CONTRIBUTORS_DIRECTORY,
                self.contributors_words,
                CONTRIBUTORS_WORDS_MAX,
            ),
        ];
        let mut problems = Vec::new();
        for (name, words, limit) in parts {
            if words > limit {
                problems.push(format!(
                    "{name} has {words} words, more than {limit}; remove cases, or move them to \
                     their homes as in \"Documentation\" in CONTRIBUTING.md"
                ));
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docs::tests::tree;

    fn size(manual_words: usize, contributors_words: usize) -> Size {
        let manual = "word\n".repeat(manual_words - 1);
        let contributors = "word ".repeat(contributors_words);
        Size::of(&tree(&[
            ("README.md", "not counted"),
            ("@/a.md", "one"),
            ("@/b/c.md", manual.as_str()),
            ("@/internals/d/e.md", contributors.as_str()),
        ]))
    }

    #[test]
    fn manual_and_contributors_pages_are_counted_apart() {
        assert_eq!(
            size(5, 7).describe(),
            "the manual has 5 words in 2 pages, and the contributors' pages have 7 words"
        );
    }

    #[test]
    fn each_part_fails_only_above_its_limit() {
        let (manual, contributors) = (MANUAL_WORDS_MAX, CONTRIBUTORS_WORDS_MAX);
        assert_eq!(size(manual, contributors).check(), [""; 0]);
        assert_eq!(size(manual + 1, contributors).check().len(), 1);
        assert_eq!(size(manual, contributors + 1).check().len(), 1);
    }
}
