//! What can be told of an SQL text without compiling it. Little: a schema decides the rest.

/// White space of SQLite's, and the byte-order mark that it takes for some.
pub(crate) const SPACE: [char; 6] = [' ', '\t', '\n', '\x0c', '\r', '\u{feff}'];

/// The tokens of a text: words, strings and quoted names with their quotes, single signs. Comments and white space are none.
pub fn tokens(sql: &str) -> impl Iterator<Item = &str> {
    let mut left = sql;
    std::iter::from_fn(move || {
        left = uncommented(left);
        let (token, rest) = left.split_at(token_bytes(left));
        left = rest;
        (!token.is_empty()).then_some(token)
    })
}

fn uncommented(text: &str) -> &str {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(SPACE);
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

/// Of the token that the text begins with.
fn token_bytes(text: &str) -> usize {
    let is_word = |letter: char| {
        letter.is_ascii_alphanumeric() || "_$".contains(letter) || !letter.is_ascii()
    };
    let Some(first) = text.chars().next() else {
        return 0;
    };
    if is_word(first) {
        let end = text.find(|letter| !is_word(letter));
        return end.unwrap_or(text.len());
    }
    match first {
        '\'' | '"' | '`' => quoted_bytes(text, first),
        '[' => text.find(']').map_or(text.len(), |end| end + 1),
        _ => 1,
    }
}

/// A doubled quote doesn't end it.
fn quoted_bytes(text: &str, quote: char) -> usize {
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

/// What a token says: a quoted one without its quotes.
pub(crate) fn unquoted(token: &str) -> String {
    let within = |quote: &str| {
        let end = if quote == "[" { "]" } else { quote };
        token.strip_prefix(quote)?.strip_suffix(end)
    };
    for quote in ["'", "\"", "`"] {
        if let Some(within) = within(quote) {
            return within.replace(&quote.repeat(2), quote);
        }
    }
    within("[").unwrap_or(token).to_owned()
}

pub(crate) fn first_word(sql: &str) -> &str {
    tokens(sql).find(|token| *token != ";").unwrap_or_default()
}

/// Whether it is certainly one SELECT and nothing else.
pub(crate) fn is_one_select(sql: &str) -> bool {
    is_one_of(sql, &["SELECT"])
}

/// Whether it is certainly one statement that changes rows, and nothing else. Entries of the log hang on its answers ([`Rules::V4`](crate::Rules::V4)).
pub(crate) fn is_one_change(sql: &str) -> bool {
    is_one_of(sql, &["INSERT", "UPDATE", "DELETE", "REPLACE"])
}

fn is_one_of(sql: &str, verbs: &[&str]) -> bool {
    let sql = sql.trim_ascii_end().trim_end_matches(';');
    let first = first_word(sql);
    verbs.iter().any(|verb| first.eq_ignore_ascii_case(verb)) && !sql.contains(';')
}

/// Whether the first statement makes a TEMP table, or another object of that kind.
#[must_use]
pub fn makes_temporary(sql: &str) -> bool {
    let mut words = tokens(sql).filter(|token| *token != ";");
    let is = |word: &str, known: &str| word.eq_ignore_ascii_case(known);
    if !words.next().is_some_and(|first| is(first, "CREATE")) {
        return false;
    }
    let mut before = words.next().unwrap_or_default();
    if is(before, "TEMP") || is(before, "TEMPORARY") {
        return true;
    }
    // Before the name stand six words at most: UNIQUE INDEX IF NOT EXISTS temp.
    for word in words.take(6) {
        match word {
            "." => return is(&unquoted(before), "temp"),
            "(" => return false,
            word if is(word, "AS") || is(word, "ON") => return false,
            _ => {}
        }
        before = word;
    }
    false
}

/// Whether it certainly writes nothing, whatever the schema is. Of a text that may hold several statements it isn't certain.
pub(crate) fn only_reads(sql: &str) -> bool {
    let word = first_word(sql);
    let reads = ["SELECT", "VALUES", "EXPLAIN"]
        .iter()
        .any(|one| one.eq_ignore_ascii_case(word));
    let end = |letter: char| letter == ';' || letter.is_ascii_whitespace();
    reads && !sql.trim_matches(end).contains(';')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn what_makes_something_temporary_says_so_before_its_name() {
        for sql in [
            "create temp table t (a)",
            "; CREATE TEMPORARY VIEW v AS SELECT 1",
            "CREATE TABLE temp.t (a)",
            "CREATE UNIQUE INDEX IF NOT EXISTS \"Temp\".i ON t (a)",
        ] {
            assert!(makes_temporary(sql), "{sql}");
        }
        for sql in [
            "CREATE TABLE temp (a)",
            "CREATE TABLE main.t AS SELECT * FROM temp.t",
            "CREATE VIEW v AS SELECT temp.a FROM temp",
            "INSERT INTO temp.t VALUES (1)",
            "",
        ] {
            assert!(!makes_temporary(sql), "{sql}");
        }
    }

    #[test]
    fn comments_and_empty_statements_come_before_the_word() {
        for sql in [
            "VACUUM",
            " ;-- x\n\u{feff}/* y */VACUUM main",
            "VACUUM/**/;",
        ] {
            assert_eq!(first_word(sql), "VACUUM", "{sql}");
        }
        for (sql, word) in [
            ("", ""),
            ("-- VACUUM", ""),
            ("/* VACUUM", ""),
            ("DROP TABLE IF EXISTS vacuum", "DROP"),
            ("vacuü", "vacuü"),
        ] {
            assert_eq!(first_word(sql), word, "{sql}");
        }
    }

    #[test]
    fn words_quoted_texts_and_signs_are_tokens() {
        let all = |text| tokens(text).collect::<Vec<_>>();
        let text = "\u{feff}-- a\n/* b */\u{feff}BEGIN/**/IMMEDIATE--c\n;x";
        assert_eq!(all(text), ["BEGIN", "IMMEDIATE", ";", "x"]);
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
        let said = tokens.map(unquoted);
        let plain = ["a", ".", "b'c", "=", "d\"", "e", "f;", "-", "1", "'open"];
        assert_eq!(said, plain);
    }

    #[test]
    fn what_may_hold_a_second_statement_isnt_certain() {
        for sql in ["select 1", ";values (1) ; ", "-- x\nEXPLAIN DELETE FROM t"] {
            assert!(only_reads(sql), "{sql}");
        }
        for sql in [
            "SELECT 1; DELETE FROM t",
            "WITH a AS (SELECT 1) DELETE FROM t",
            "INSERT",
            "",
        ] {
            assert!(!only_reads(sql), "{sql}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(before in "[-/*;'\"\\[ \\n]{0,8}", word in "\\PC{0,8}") {
            let sql = format!("{before}{word}");
            prop_assert!(sql.contains(first_word(&sql)));
            let bytes: usize = tokens(&sql).map(|token| unquoted(token).len()).sum();
            prop_assert!(bytes <= sql.len());
        }
    }
}
