//! Finds the names of tables in a statement, in lower case and without their schema.

use sqlrep_lexer::{tokens, unquote};

/// Returns the tokens of a statement, in lower case. Only a keyword equals its plain spelling.
pub(super) fn lower_tokens(sql: &str) -> impl Iterator<Item = String> {
    tokens(sql).map(str::to_ascii_lowercase)
}

/// Returns the table that follows the first `keyword`.
pub(super) fn table_after(sql: &str, keyword: &str) -> Option<String> {
    names_after(lower_tokens(sql), &[keyword]).next()
}

/// Returns the tables that a statement reads. A comma can join tables, so it may return columns.
pub(super) fn sources(sql: &str) -> impl Iterator<Item = String> {
    let words = lower_tokens(sql).skip_while(|word| word != "from");
    names_after(words, &["from", "join", ","])
}

fn names_after(
    words: impl Iterator<Item = String>,
    keywords: &[&str],
) -> impl Iterator<Item = String> {
    let mut words = words.peekable();
    std::iter::from_fn(move || {
        words.find(|word| keywords.contains(&word.as_str()))?;
        let mut name = words.next()?;
        if words.next_if_eq(".").is_some() {
            name = words.next()?;
        }
        Some(unquote(&name))
    })
}
