//! Parses a command line as Go's package `flag` does.
//!
//! A flag starts with one or two dashes, and its value follows `=` or is the next argument. If a
//! flag is repeated, its last value counts. The flags end at `--` or at the first other argument.

use super::flags::{self, Type};
use sqlrep_http_api::duration;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The value of a flag. It is displayed in the syntax of `sqlrep node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Bool(bool),
    Number(i128),
    /// A negative duration is zero.
    Time(Duration),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => text.fmt(f),
            Self::Bool(on) => on.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Time(time) if time.subsec_nanos() == 0 => write!(f, "{}s", time.as_secs()),
            Self::Time(time) => write!(f, "{}ns", time.as_nanos()),
        }
    }
}

/// What a command line asks for.
#[derive(Debug)]
pub(super) enum Parsed {
    Help,
    Version,
    Node(Line),
}

/// The flags and the data directory of a node.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// The flags that are set. As in rqlited, a flag with an empty text is not set.
    pub(super) values: BTreeMap<&'static str, Value>,
    pub(super) directory: String,
}

impl Line {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        match self.values.get(name)? {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn number(&self, name: &str) -> Option<i128> {
        match self.values.get(name)? {
            Value::Number(number) => Some(*number),
            _ => None,
        }
    }

    pub(super) fn time(&self, name: &str) -> Option<Duration> {
        match self.values.get(name)? {
            Value::Time(time) => Some(*time),
            _ => None,
        }
    }

    /// Returns whether a flag is set to anything but false.
    pub(super) fn has(&self, name: &str) -> bool {
        let value = self.values.get(name);
        value.is_some_and(|value| *value != Value::Bool(false))
    }
}

/// Parses the arguments, which don't include the program name.
pub(super) fn parse(words: &[String]) -> Result<Parsed, String> {
    let (mut line, mut words) = (Line::default(), words.iter().peekable());
    while let Some(word) = words.next_if(|word| word.starts_with('-') && word.len() > 1) {
        if word == "--" {
            break;
        }
        let flag = word.strip_prefix("--").unwrap_or(&word[1..]);
        let (name, text) = match flag.split_once('=') {
            Some((name, text)) => (name, Some(text)),
            None => (flag, None),
        };
        if matches!(name, "h" | "help") {
            return Ok(Parsed::Help);
        }
        let unknown = || format!("rqlited has no flag -{name}; -help lists the flags");
        let (name, kind) = flags::find(name).ok_or_else(unknown)?;
        let missing = || format!("-{name} needs a value");
        let text = match text {
            Some(text) => text,
            None if kind == Type::Bool => "true",
            None => words.next().ok_or_else(missing)?,
        };
        let invalid = |expected| format!("invalid -{name} {text:?}: expected {expected}");
        match parse_value(kind, text).map_err(invalid)? {
            Value::Text(text) if text.is_empty() => drop(line.values.remove(name)),
            value => drop(line.values.insert(name, value)),
        }
    }
    if line.has("version") {
        return Ok(Parsed::Version);
    }
    let directory = words.next().map_or("", |word| word.trim());
    if directory.is_empty() {
        return Err("the data directory is missing; it must be the last argument".to_owned());
    }
    if let Some(more) = words.next() {
        return Err(format!(
            "unexpected argument {more:?} after the data directory {directory:?}, which must be \
             the last argument"
        ));
    }
    directory.clone_into(&mut line.directory);
    Ok(Parsed::Node(line))
}

/// Parses a value. The error describes the values that are valid.
fn parse_value(kind: Type, text: &str) -> Result<Value, &'static str> {
    match kind {
        Type::Text => Ok(Value::Text(text.to_owned())),
        Type::Bool => match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            _ => Err("true or false"),
        },
        Type::Int => {
            let sign = if text.starts_with('-') { -1 } else { 1 };
            let size = parse_unsigned(text.strip_prefix(['-', '+']).unwrap_or(text));
            let number = size.map(|size| sign * i128::from(size));
            let number = number.filter(|number| i64::try_from(*number).is_ok());
            number.map(Value::Number).ok_or("an integer")
        }
        Type::Uint => {
            let number = parse_unsigned(text).map(|number| Value::Number(number.into()));
            number.ok_or("an integer that isn't negative")
        }
        Type::Time => duration(text)
            .map(Value::Time)
            .ok_or("a duration, for example 30s"),
    }
}

/// Parses an integer literal of Go, whose prefix selects the base.
fn parse_unsigned(text: &str) -> Option<u64> {
    if text.split('_').any(str::is_empty) || text.contains('+') {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    let (digits, base) = match text.as_bytes() {
        [b'0', b'x', ..] => (&text[2..], 16),
        [b'0', b'o', ..] => (&text[2..], 8),
        [b'0', b'b', ..] => (&text[2..], 2),
        [b'0', ..] => (&text[..], 8),
        _ => (&text[..], 10),
    };
    u64::from_str_radix(digits, base).ok()
}
