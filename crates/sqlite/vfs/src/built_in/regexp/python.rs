//! Translates the syntax of Python and PCRE to that of the `regex` crate.
//!
//! Only a pattern that the crate rejects is translated, because a stored index may depend on the
//! meaning of any other pattern. Most mistakes are copied, so that the crate's parser reports them.
//! The translation is part of the execution rules, and must not change.

pub(super) const INVALID_REPETITION: &str = "a repetition (*, +, ? or {}) is invalid";

/// Returns the translation of `pattern`, or the reason why it is invalid.
pub(super) fn translate(pattern: &str) -> Result<String, &'static str> {
    let mut translator = Translator {
        rest: pattern,
        output: String::new(),
        is_verbose: false,
        outer_verbose: Vec::new(),
    };
    translator.run()?;
    Ok(translator.output)
}

struct Translator<'p> {
    rest: &'p str,
    output: String,
    /// Whether the flag `x` is on.
    is_verbose: bool,
    /// The value of that flag outside each open group.
    outer_verbose: Vec<bool>,
}

impl<'p> Translator<'p> {
    fn run(&mut self) -> Result<(), &'static str> {
        let mut can_repeat = false;
        loop {
            if let Some(repetition) = self.take_repetition()? {
                // The crate would take the possessive `a*+` for two repetitions.
                if !std::mem::take(&mut can_repeat) {
                    return Err(INVALID_REPETITION);
                }
                self.output += &repetition;
                self.copy_prefix("?");
                continue;
            }
            let Some(next) = self.take_char() else {
                return Ok(());
            };
            match next {
                ' ' | '\t'..='\r' if self.is_verbose => continue,
                '#' if self.is_verbose => {
                    self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
                    continue;
                }
                '(' if self.rest.starts_with("?#") => {
                    self.rest = self.rest.split_once(')').ok_or("a ( has no matching )")?.1;
                    continue;
                }
                '(' => self.open_group(),
                ')' => {
                    self.is_verbose = self.outer_verbose.pop().unwrap_or_default();
                    self.output.push(next);
                }
                '[' => self.translate_class(),
                '\\' => self.translate_escape(false),
                '.' | '^' | '$' | '|' => self.output.push(next),
                _ => self.push_literal(next),
            }
            can_repeat = !matches!(next, '(' | '|');
        }
    }

    fn take_char(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.take(next.len_utf8());
        Some(next)
    }

    fn take(&mut self, bytes: usize) -> &'p str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn copy(&mut self, bytes: usize) -> &'p str {
        let taken = self.take(bytes);
        self.output += taken;
        taken
    }

    fn copy_prefix(&mut self, prefix: &str) -> bool {
        self.rest.starts_with(prefix) && !self.copy(prefix.len()).is_empty()
    }

    /// Copies everything up to and including the first of the ASCII characters `ends`.
    fn copy_through(&mut self, ends: &[char]) -> &'p str {
        self.copy(self.rest.find(ends).map_or(self.rest.len(), |at| at + 1))
    }

    /// Writes a character in a form that is literal in every context.
    fn push_literal(&mut self, literal: char) {
        self.output += &format!(r"\x{{{:x}}}", u32::from(literal));
    }

    /// Takes a repetition operator. A `{` that doesn't start one is an ordinary character.
    fn take_repetition(&mut self) -> Result<Option<String>, &'static str> {
        if self.rest.starts_with(['*', '+', '?']) {
            return Ok(Some(self.take(1).to_owned()));
        }
        let braced = self.rest.strip_prefix('{');
        let Some((counts, rest)) = braced.and_then(|rest| rest.split_once('}')) else {
            return Ok(None);
        };
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        let is_count = |text: &str| text.trim().bytes().all(|byte| byte.is_ascii_digit());
        if counts.trim().is_empty() || !is_count(min) || !is_count(max) {
            return Ok(None);
        }
        // Some engines read these forms as a repetition, and others as text.
        if counts == "," || counts.contains(char::is_whitespace) {
            return Err(INVALID_REPETITION);
        }
        self.rest = rest;
        // The leading zero supplies an omitted minimum.
        Ok(Some(format!("{{0{counts}}}")))
    }

    fn open_group(&mut self) {
        self.output.push('(');
        let header = match self.rest.starts_with('?') {
            true => self.copy_through(&[':', ')', '>', '=', '!']),
            false => "",
        };
        if !header.ends_with(')') {
            self.outer_verbose.push(self.is_verbose);
        }
        if header.ends_with([':', ')'])
            && let Some((before, _)) = header.split_once('x')
        {
            self.is_verbose = !before.contains('-');
        }
    }

    /// Translates a class, in which `[`, `&&`, `--`, `~~` and whitespace have no special meaning.
    fn translate_class(&mut self) {
        self.output.push('[');
        self.copy_prefix("^");
        while !self.rest.is_empty() {
            self.translate_class_member();
            if !self.rest.starts_with("-]") && self.copy_prefix("-") {
                self.translate_class_member();
            }
            if self.copy_prefix("]") {
                return;
            }
        }
    }

    fn translate_class_member(&mut self) {
        let named = self.rest.strip_prefix("[:");
        if let Some((name, _)) = named.and_then(|rest| rest.split_once(":]"))
            && regex_syntax::ast::ClassAsciiKind::from_name(name.trim_start_matches('^')).is_some()
        {
            self.copy_through(&[']']);
            return;
        }
        match self.take_char() {
            Some('\\') => self.translate_escape(true),
            Some(literal) => self.push_literal(literal),
            None => {}
        }
    }

    fn translate_escape(&mut self, is_in_class: bool) {
        let is_octal = |byte: &u8| (b'0'..=b'7').contains(byte);
        let digits = self.rest.bytes().take(3).take_while(is_octal).count();
        // Any other number is a backreference.
        if (is_in_class || digits == 3 || self.rest.starts_with('0'))
            && let Ok(code) = u8::from_str_radix(&self.rest[..digits], 8)
        {
            self.take(digits);
            return self.push_literal(code.into());
        }
        match self.take_char() {
            Some('Z') => self.output += r"\z",
            Some('b') if is_in_class => self.push_literal('\u{8}'),
            Some(letter) if letter.is_ascii_alphanumeric() => {
                self.output.extend(['\\', letter]);
                self.copy_argument(letter);
            }
            Some(literal) => self.push_literal(literal),
            None => self.output.push('\\'),
        }
    }

    /// Copies the code or the property that follows the letter of an escape sequence.
    fn copy_argument(&mut self, letter: char) {
        let length = match letter {
            'p' | 'P' => 1,
            'x' => 2,
            'u' => 4,
            'U' => 8,
            _ => return,
        };
        let bytes = self.rest.bytes().take(length);
        match self.rest.starts_with('{') {
            true => self.copy_through(&['}']),
            false => self.copy(bytes.take_while(u8::is_ascii_alphanumeric).count()),
        };
    }
}
