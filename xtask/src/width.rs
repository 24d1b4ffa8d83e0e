//! Checks that comments and Markdown prose are wrapped at 100 columns, which rustfmt does not do.
//!
//! Lines that cannot be wrapped are exempt: table rows, fenced code blocks, and lines that consist
//! of a single URL or link.

use crate::tree::{SourceFile, Tree};

const COLUMNS_MAX: usize = 100;

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    tree.files.iter().flat_map(check_file).collect()
}

fn check_file(file: &SourceFile) -> Vec<String> {
    let mut problems = Vec::new();
    // The number of backticks that opened the current fenced block.
    let mut open_fence = None;
    for (number, line) in (1..).zip(file.text.lines()) {
        let Some(text) = prose(&file.path, line) else {
            open_fence = None;
            continue;
        };
        let backticks = text.len() - text.trim_start_matches('`').len();
        let is_fence = backticks >= 3 && !text[backticks..].contains('`');
        let columns = line.chars().count();
        match open_fence {
            Some(length) if is_fence && backticks >= length => open_fence = None,
            Some(_) => {}
            None if is_fence => open_fence = Some(backticks),
            None if columns > COLUMNS_MAX && !text.starts_with('|') && !is_link(text) => {
                problems.push(format!(
                    "{}:{number} has {columns} columns; wrap it at {COLUMNS_MAX}",
                    file.path
                ));
            }
            None => {}
        }
    }
    problems
}

/// Returns the text of a Markdown or comment line without its markers, or `None` for code.
fn prose<'a>(path: &str, line: &'a str) -> Option<&'a str> {
    let line = line.trim();
    let text = match path.rsplit_once('.')?.1 {
        "rs" => line.strip_prefix("//")?.trim_start_matches(['/', '!']),
        "toml" => line.strip_prefix('#')?,
        _ => line,
    };
    Some(text.trim_start())
}

/// Returns whether `text` is a single URL, link or link definition, apart from a list marker and
/// surrounding punctuation.
fn is_link(text: &str) -> bool {
    let text = text.trim_start_matches(['-', '*', ' ', '(']);
    let is_word = |text: &str| !text.contains(char::is_whitespace);
    let label_and_rest = text.strip_prefix('[').and_then(|text| text.split_once(']'));
    match label_and_rest {
        Some((_, rest)) if rest.starts_with('(') => is_word(rest),
        Some((_, rest)) => rest.strip_prefix(": ").is_some_and(is_word),
        None => is_word(text) && text.contains("://"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `text`, in which `@` stands for 100 columns of words and `~` for one long word.
    fn problems(path: &str, text: &str) -> Vec<String> {
        let text = text.replace('@', &"a word ...".repeat(10));
        check_file(&SourceFile {
            path: path.to_owned(),
            text: text.replace('~', &"x".repeat(100)),
        })
    }

    #[test]
    fn limit_is_100_characters_including_indentation() {
        assert_eq!(problems("a.md", "@"), [""; 0]);
        assert_eq!(problems("a.md", &"─ ".repeat(50)), [""; 0]);
        let expected = ["a.md:2 has 101 columns; wrap it at 100"];
        assert_eq!(problems("a.md", "short\n @"), expected);
    }

    #[test]
    fn only_comments_are_checked_in_code() {
        assert_eq!(problems("a.rs", "//! @\n    /// @\n// @").len(), 3);
        assert_eq!(problems("a.rs", "let text = \"@\";"), [""; 0]);
        assert_eq!(problems("a.toml", "# @\nkey = \"@\"").len(), 1);
    }

    #[test]
    fn tables_and_fenced_blocks_are_exempt() {
        assert_eq!(problems("a.md", "| @ |\n```sh\n@\n```"), [""; 0]);
        assert_eq!(problems("a.md", "````\n```\n@\n````"), [""; 0]);
        let comment = "//! | @ |\n//! ```text\n//! @\n//! ```";
        assert_eq!(problems("a.rs", comment), [""; 0]);
    }

    #[test]
    fn text_after_a_fenced_block_is_checked() {
        assert_eq!(problems("a.md", "```\ncode\n```\n@.").len(), 1);
        assert_eq!(problems("a.md", "```inline``` code\n@.").len(), 1);
        assert_eq!(problems("a.rs", "// ```\nfn a() {}\n// @").len(), 1);
    }

    #[test]
    fn single_link_is_exempt_but_prose_with_a_link_is_not() {
        for link in ["<https://~>", "- [two words](a.md#~).", "[`A`]: crate::~"] {
            assert_eq!(problems("a.md", link), [""; 0], "{link}");
            assert_eq!(problems("a.rs", &format!("/// {link}")), [""; 0], "{link}");
        }
        for text in ["see https://~", "[a](b) and [c](~)", "[a] @", "~~"] {
            assert_eq!(problems("a.md", text).len(), 1, "{text}");
        }
    }
}
