//! Splits the arguments of a dot command into words.
//!
//! As in the `sqlite3` shell, a word may be enclosed in single or double quotes, and `\"` and `\\`
//! are escapes inside double quotes. Any other backslash is literal, so that Windows paths work. As
//! in SQL, a doubled quote also stands for one quote.

use std::ops::Range;

struct Word {
    text: String,
    /// The location of the word in the line, including its quotes.
    bytes: Range<usize>,
    is_quoted: bool,
}

pub(super) struct Words<'a> {
    line: &'a str,
    words: Vec<Word>,
}

impl<'a> Words<'a> {
    pub(super) fn split(line: &'a str) -> Result<Self, String> {
        let (mut words, mut rest) = (Vec::new(), line.trim_start());
        while let Some(first) = rest.chars().next() {
            let is_quoted = matches!(first, '"' | '\'');
            let (text, after) = if is_quoted {
                read_quoted(&rest[1..], first)?
            } else {
                let (text, after) =
                    rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
                (text.to_owned(), after)
            };
            words.push(Word {
                text,
                bytes: line.len() - rest.len()..line.len() - after.len(),
                is_quoted,
            });
            rest = after.trim_start();
        }
        Ok(Self { line, words })
    }

    /// Removes the first unquoted word that starts with `--`, and returns it with its position.
    pub(super) fn take_option(&mut self) -> Option<(String, usize)> {
        let is_option = |word: &Word| !word.is_quoted && word.text.starts_with("--");
        let position = self.words.iter().position(is_option)?;
        Some((self.take(position)?, position))
    }

    pub(super) fn take(&mut self, position: usize) -> Option<String> {
        (position < self.words.len()).then(|| self.words.remove(position).text)
    }

    pub(super) fn take_last(&mut self) -> Option<String> {
        self.words.pop().map(|word| word.text)
    }

    pub(super) fn into_texts(self) -> Vec<String> {
        self.words.into_iter().map(|word| word.text).collect()
    }

    /// Returns the remaining words as one name. Several unquoted words are a name with spaces.
    pub(super) fn into_name(mut self) -> Result<Option<String>, String> {
        match &self.words[..] {
            [] | [_] => Ok(self.take_last()),
            words if words.iter().any(|word| word.is_quoted) => {
                Err(format!("expected one name, but found {}", words.len()))
            }
            [first, .., last] => Ok(Some(
                self.line[first.bytes.start..last.bytes.end].to_owned(),
            )),
        }
    }
}

/// Reads a quoted word from after its opening quote. Returns the word and the rest of the line.
fn read_quoted(mut rest: &str, quote: char) -> Result<(String, &str), String> {
    let mut text = String::new();
    loop {
        let mut letters = rest.chars();
        let letter = letters.next();
        let after_one = letters.as_str();
        match (letter, letters.next()) {
            (None, _) => return Err(format!("the closing {quote} is missing")),
            (Some(first), Some(second))
                if (first == quote && second == quote)
                    || (quote == '"' && first == '\\' && matches!(second, '"' | '\\')) =>
            {
                text.push(second);
                rest = letters.as_str();
            }
            (Some(first), second) if first == quote => {
                return match second.is_none_or(char::is_whitespace) {
                    true => Ok((text, after_one)),
                    false => Err(format!("expected a space after the closing {quote}")),
                };
            }
            (Some(first), _) => {
                text.push(first);
                rest = after_one;
            }
        }
    }
}
