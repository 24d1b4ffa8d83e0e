//! Compiles `table_filter`, which rqlite interprets in the syntax of RE2.

use regex::Regex;

/// Compiles a pattern. The `regex` crate lacks RE2's `\Q…\E`, and its Perl classes aren't limited
/// to ASCII, which would silently select other tables. Both are therefore rewritten.
pub(crate) fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    let mut rewritten = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('\\') {
        rewritten.push_str(before);
        let mut characters = after.chars();
        let escaped = characters.next();
        rest = characters.as_str();
        match escaped {
            Some('d') => rewritten.push_str("[0-9]"),
            Some('D') => rewritten.push_str("[^0-9]"),
            Some('w') => rewritten.push_str("[0-9A-Za-z_]"),
            Some('W') => rewritten.push_str("[^0-9A-Za-z_]"),
            Some('s') => rewritten.push_str(r"[\t\n\f\r ]"),
            Some('S') => rewritten.push_str(r"[^\t\n\f\r ]"),
            Some('b') => rewritten.push_str(r"(?-u:\b)"),
            Some('B') => rewritten.push_str(r"(?-u:\B)"),
            // These are word boundaries in `regex`.
            Some(literal @ ('<' | '>')) => rewritten.push(literal),
            Some('Q') => {
                let literal;
                (literal, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
                rewritten.push_str(&regex::escape(literal));
            }
            other => {
                rewritten.push('\\');
                rewritten.extend(other);
            }
        }
    }
    rewritten.push_str(rest);
    Regex::new(&rewritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_re2() {
        for (pattern, matching, other) in [
            ("users", "old_users2", "USERS3"),
            ("(?i)^(a|b)$", "B", "ab"),
            (r"^\w+$", "a_1", "é"),
            (r"^[\d-]+\W$", "1-2é", "٣é"),
            (r"^[^\s]\S$", "a\u{a0}", "a "),
            (r"\bt\b", "ét", "at"),
            (r"^\Qa.b\E\.$", "a.b.", "axb."),
            (r"^\\d\<$", r"\d<", "1<"),
        ] {
            let filter = compile(pattern).unwrap();
            assert!(filter.is_match(matching), "{pattern}");
            assert!(!filter.is_match(other), "{pattern}");
        }
        assert!(compile("a\\").is_err());
    }
}
