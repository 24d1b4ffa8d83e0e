//! Reads a file of variables as systemd's `EnvironmentFile=` does; see systemd.exec(5).
//!
//! systemd skips an assignment to an invalid name, as in `export NAME=value`. In the node's
//! file that is an error, because the node would silently lack the variable. No error quotes a
//! value.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// Returns the last value of each variable. Fails at an assignment that systemd would skip.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    assignments(text).into_iter().collect()
}

/// Returns the name and the value of each assignment, or why systemd skips it.
pub(super) fn assignments(text: &str) -> Vec<Result<(String, String), String>> {
    let mut assignments = Vec::new();
    let mut input = Input {
        rest: text.chars().peekable(),
        line: 1,
    };
    while input.rest.peek().is_some() {
        input.skip_blanks();
        let line = input.line;
        let start = input.take_line_until('=');
        if start.starts_with(['#', ';']) {
            input.take_line_until('\n');
        } else if input.rest.next_if_eq(&'=').is_some() {
            let name = start.trim_end_matches(BLANKS);
            let value = input.take_value();
            assignments.push(match check_name(name) {
                Ok(()) => Ok((name.to_owned(), value)),
                Err(why) => Err(format!("line {line} {why}")),
            });
        }
        input.next_char();
    }
    assignments
}

/// Returns the line that gives a variable exactly this value.
pub(crate) fn line(name: &str, value: &str) -> String {
    let mut line = format!("{name}=\"");
    for letter in value.chars() {
        if "\"\\`$".contains(letter) {
            line.push('\\');
        }
        line.push(letter);
    }
    line + "\"\n"
}

fn check_name(name: &str) -> Result<(), &'static str> {
    let is_valid = name.starts_with(|it: char| !it.is_ascii_digit())
        && name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || it == '_');
    if is_valid {
        Ok(())
    } else if name.split(BLANKS).next() == Some("export") {
        Err("begins with `export`, so systemd ignores it; remove that word")
    } else if name.starts_with('\u{feff}') {
        Err("begins with a byte-order mark, so systemd ignores it; save the file without one")
    } else {
        Err("has an invalid name, so systemd ignores it; use only letters, digits and `_`")
    }
}

struct Input<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
}

impl Input<'_> {
    fn next_char(&mut self) -> Option<char> {
        let next = self.rest.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    fn skip_blanks(&mut self) {
        while self.rest.next_if(|it| BLANKS.contains(it)).is_some() {}
    }

    /// Takes the text before `end` or before the end of the line.
    fn take_line_until(&mut self, end: char) -> String {
        let is_inside = |it: &char| *it != end && !LINE_ENDS.contains(it);
        std::iter::from_fn(|| self.rest.next_if(is_inside)).collect()
    }

    /// Takes a value, which consists of any number of quoted parts and then of unquoted text.
    fn take_value(&mut self) -> String {
        let mut value = String::new();
        loop {
            self.skip_blanks();
            match self.rest.next_if(|it| matches!(it, '\'' | '"')) {
                Some(quote) => self.take_quoted(quote, &mut value),
                None => break,
            }
        }

        // Quotes are now ordinary characters. Blanks at the end count only if they are escaped.
        loop {
            let text = self.take_line_until('\\');
            if self.rest.next_if_eq(&'\\').is_none() {
                return value + text.trim_end_matches(BLANKS);
            }
            value += &text;
            value.extend(self.next_char().filter(|it| !LINE_ENDS.contains(it)));
        }
    }

    fn take_quoted(&mut self, quote: char, value: &mut String) {
        while let Some(next) = self.next_char().filter(|it| *it != quote) {
            if next != '\\' || quote == '\'' {
                value.push(next);
                continue;
            }
            // In double quotes, a backslash escapes what it would escape in a shell.
            match self.next_char() {
                Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                Some('\n') | None => {}
                Some(other) => value.extend(['\\', other]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_of_systemd() {
        for (text, value) in [
            ("A=b", "b"),
            ("  A \t=  b c \r\nB=1\r\n", "b c"),
            ("A=1\nA=2", "2"),
            ("A=\nB=1", ""),
            ("A=b=c # d", "b=c # d"),
            ("# A='x\n; A=y\nno assignment\nA=z", "z"),
            ("A=it's \"so\"", "it's \"so\""),
            ("A=' b\\\n$c '", " b\\\n$c "),
            ("A=\"b\\\"\\$\\n\\\nc\"", "b\"$\\nc"),
            ("A='b' \"c\" d'e'", "bcd'e'"),
            ("A=b \\\n c\\ \\\\", "b  c \\"),
            ("B='\nA=inside\n'\nA=outside", "outside"),
        ] {
            assert_eq!(parse(text).unwrap()["A"], value, "{text:?}");
        }
    }

    #[test]
    fn a_written_value_is_read_unchanged() {
        let value = " a \"b\" 'c' \\n $D `e`\n# f\\";
        assert_eq!(parse(&line("A", value)).unwrap()["A"], value);
    }

    #[test]
    fn an_assignment_that_systemd_ignores_is_an_error_without_its_value() {
        for (text, start) in [
            ("B='\n'\nexport A=secret", "line 3 begins with `export`"),
            ("\u{feff}A=secret", "line 1 begins with a byte-order mark"),
            ("B=1\r\nA-B=secret", "line 2 has an invalid name"),
            ("1A=secret", "line 1 has an invalid name"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(start), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
