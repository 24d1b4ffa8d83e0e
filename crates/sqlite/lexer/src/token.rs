//! The tokenizer.

/// The characters that SQLite treats as whitespace, including the byte-order mark.
pub const WHITESPACE: [char; 6] = [' ', '\t', '\n', '\x0c', '\r', '\u{feff}'];

/// Iterator returned by [`tokens`].
#[derive(Clone, Debug)]
pub struct Tokens<'a> {
    rest: &'a str,
}

/// Returns the tokens of `sql`: words, strings and quoted identifiers (with their quotes), and
/// single punctuation characters. Comments and whitespace are skipped.
#[inline]
#[must_use]
pub fn tokens(sql: &str) -> Tokens<'_> {
    Tokens { rest: sql }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    #[inline]
    fn next(&mut self) -> Option<&'a str> {
        let text = skip_whitespace_and_comments(self.rest);
        let (token, rest) = text.split_at(token_len(text));
        self.rest = rest;
        (!token.is_empty()).then_some(token)
    }
}

#[inline]
fn skip_whitespace_and_comments(text: &str) -> &str {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(WHITESPACE);
        let after = if rest.starts_with("--") {
            rest.split_once('\n')
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.split_once("*/")
        } else {
            return rest;
        };
        rest = after.map_or("", |(_, after)| after);
    }
}

/// Whether `byte` can be part of a keyword, a number or an unquoted identifier.
#[inline]
pub(crate) const fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || !byte.is_ascii()
}

/// Returns the length in bytes of the token at the start of `text`.
#[inline]
fn token_len(text: &str) -> usize {
    let Some(first) = text.bytes().next() else {
        return 0;
    };
    if is_word_byte(first) {
        let end = text.bytes().position(|byte| !is_word_byte(byte));
        return end.unwrap_or(text.len());
    }
    match first {
        b'\'' | b'"' | b'`' => quoted_len(text, char::from(first)),
        b'[' => text.find(']').map_or(text.len(), |end| end + 1),
        _ => 1,
    }
}

/// Returns the length in bytes of a quoted token. A doubled quote does not end the token.
fn quoted_len(text: &str, quote: char) -> usize {
    let mut end = 1;
    while let Some(found) = text[end..].find(quote) {
        end += found + 1;
        if !text[end..].starts_with(quote) {
            return end;
        }
        end += 1;
    }
    text.len()
}

/// Quotes an identifier. This function is internal to sqlrep.
#[must_use]
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Removes the quotes around a token and collapses the doubled quotes inside it. A token that is
/// unquoted, or lacks its closing quote, is returned unchanged.
#[must_use]
pub fn unquote(token: &str) -> String {
    let inside = |quote: &str| {
        let end = if quote == "[" { "]" } else { quote };
        token.strip_prefix(quote)?.strip_suffix(end)
    };
    for quote in ["'", "\"", "`"] {
        if let Some(inside) = inside(quote) {
            return inside.replace(&quote.repeat(2), quote);
        }
    }
    inside("[").unwrap_or(token).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn quoting_doubles_only_double_quotes() {
        assert_eq!(quote(""), r#""""#);
        assert_eq!(quote(r#"a"'`]\é"#), r#""a""'`]\é""#);
    }

    #[test]
    fn words_quoted_strings_and_punctuation_are_tokens() {
        let all = |text| tokens(text).collect::<Vec<_>>();
        let text = "\u{feff}-- a\n/* b */\u{feff}BEGIN/**/IMMEDIATE--c\n;x";
        assert_eq!(all(text), ["BEGIN", "IMMEDIATE", ";", "x"]);
        assert_eq!(all("vacuü"), ["vacuü"]);
        let text = "a.'b''c'=\"d\"\"\"`e`[f;]-1 'open";
        let tokens = [
            "a",
            ".",
            "'b''c'",
            "=",
            "\"d\"\"\"",
            "`e`",
            "[f;]",
            "-",
            "1",
            "'open",
        ];
        assert_eq!(all(text), tokens);
        let unquoted = ["a", ".", "b'c", "=", "d\"", "e", "f;", "-", "1", "'open"];
        assert_eq!(tokens.map(unquote), unquoted);
    }

    proptest! {
        #[test]
        fn no_input_panics(before in "[-/*;'\"\\[ \\n]{0,8}", word in "\\PC{0,8}") {
            let sql = format!("{before}{word}");
            prop_assert!(tokens(&sql).all(|token| sql.contains(token)));
            let bytes: usize = tokens(&sql).map(|token| unquote(token).len()).sum();
            prop_assert!(bytes <= sql.len());
        }
    }
}
