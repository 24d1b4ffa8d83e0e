//! The REGEXP operator, on top of the `regex` crate.
//!
//! Neither the step budget nor a timeout can interrupt a function, and the memory limit sees only
//! SQLite's allocations. This module therefore bounds the work of each call in advance, and charges
//! compiled patterns to the connection's meter. Both depend only on the arguments and on the pinned
//! versions of the `regex` crates, so every node reaches the same decision.

mod alphabet;
mod python;
#[cfg(test)]
mod tests;

use super::{library, sql_error};
use crate::meter::{Charge, read_value};
use alphabet::Alphabet;
use python::INVALID_REPETITION;
use regex_automata::meta::Regex;
use regex_syntax::hir::Hir;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result};
use sqlrep_env::Lock;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// The function that SQLite calls for `text REGEXP pattern`, with the pattern first.
pub(super) const NAME: &str = "regexp";

/// Maximum length of a pattern.
const PATTERN_BYTES_MAX: usize = 4 << 10;

/// Maximum depth of groups, classes and repetitions. Compiling them is recursive.
const NESTING_MAX: u32 = 100;

/// The size limits under which a pattern is compiled, in order. The `regex` crate doesn't report
/// the size of an automaton, but the first limit that succeeds bounds it.
const SIZE_LIMITS: [usize; 4] = [32 << 10, 256 << 10, 1 << 20, 8 << 20];

/// Maximum size of the states that a search caches, for each direction.
const SEARCH_CACHE_BYTES_MAX: usize = 1 << 20;

/// The size of one state of an automaton.
const STATE_BYTES: usize = 32;

/// Limit on the states of the automaton times the bytes of the text, which is the work of a search
/// in the worst case.
const WORK_MAX: usize = 1 << 29;

/// Limit on the memory of the patterns in a [`Cache`]. About 450 patterns of the smallest size fit,
/// or three of the largest size.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// The patterns of the process. SQLite keeps a pattern only for one execution of a statement, so a
/// CHECK constraint would otherwise be compiled for every INSERT.
static CACHE: Cache = Cache::new();

/// Fragments of the `regex` crate's messages, and the frozen reasons that replace them.
const REASONS: [(&str, &str); 11] = [
    ("look-around", "look-ahead and look-behind aren't supported"),
    ("backreferences", "backreferences aren't supported"),
    ("unclosed group", "a ( has no matching )"),
    ("unopened group", "a ) has no matching ("),
    ("unclosed character class", "a [ has no matching ]"),
    ("range boundary", "a range in [] is invalid"),
    ("character class range", "a range in [] is invalid"),
    ("repetition", INVALID_REPETITION),
    ("escape sequence", "an escape sequence is invalid"),
    ("Unicode property", "a Unicode property is unknown"),
    ("nested", "it is nested too deeply"),
];

/// The behavior of the operator, named after the execution rules that introduced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// The syntax and the sizes of the `regex` crate.
    V7,
    /// Adds the syntax of [`python`], and measures a pattern after its [`alphabet`] is reduced.
    V8,
}

/// Compiled patterns, with the most recently used pattern first.
struct Cache(Lock<VecDeque<Arc<Pattern>>>);

struct Pattern {
    source: String,
    version: Version,
    /// The pattern in the syntax of the `regex` crate, if `source` is not.
    translation: Option<String>,
    regex: Regex,
    /// The alphabet in which `regex` expects its text.
    alphabet: Option<Alphabet>,
    /// An upper bound of the size of the automaton.
    size: usize,
    /// A closer bound for the states that can be active at once. Only long texts need it.
    active_size: OnceLock<usize>,
}

/// A pattern that a statement uses, and its share of the statement's memory.
struct InUse {
    pattern: Arc<Pattern>,
    _charge: Charge,
}

pub(super) fn install(sqlite: &Connection, version: Version) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DETERMINISTIC
        | FunctionFlags::SQLITE_INNOCUOUS;
    sqlite.create_scalar_function(NAME, 2, flags, move |context| regexp(context, version))
}

fn regexp(context: &Context<'_>, version: Version) -> Result<Option<bool>> {
    let in_use = match context.get_aux::<InUse>(0)? {
        Some(in_use) => in_use,
        None => {
            let Some(source) = text(context, 0)? else {
                return Ok(None);
            };
            let pattern = CACHE.find_or_compile(&source, version)?;
            let _charge = Charge::new(pattern.memory_bytes())?;
            context.set_aux(0, InUse { pattern, _charge })?
        }
    };
    let text = text(context, 1)?;
    text.map(|text| in_use.pattern.search(&text)).transpose()
}

/// Reads an argument as SQLite's own string functions do: a number is converted to text, a BLOB is
/// taken as text, and text ends at its first NUL character.
fn text<'c>(context: &'c Context<'_>, index: usize) -> Result<Option<Cow<'c, [u8]>>> {
    Ok(Some(match read_value(|| context.get_raw(index))? {
        ValueRef::Null => return Ok(None),
        ValueRef::Integer(integer) => integer.to_string().into_bytes().into(),
        real @ ValueRef::Real(_) => {
            let text: String = library::evaluate("SELECT CAST(?1 AS TEXT)", &[real])?;
            text.into_bytes().into()
        }
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            let end = bytes.iter().position(|byte| *byte == 0);
            bytes[..end.unwrap_or(bytes.len())].into()
        }
    }))
}

impl Cache {
    const fn new() -> Self {
        Self(Lock::new(VecDeque::new()))
    }

    fn find(&self, source: &str, version: Version) -> Option<Arc<Pattern>> {
        let mut patterns = self.0.lock();
        let is_wanted = |one: &Arc<Pattern>| one.version == version && one.source == source;
        let index = patterns.iter().position(is_wanted)?;
        let found = patterns.remove(index)?;
        patterns.push_front(found.clone());
        Some(found)
    }

    fn find_or_compile(&self, source: &[u8], version: Version) -> Result<Arc<Pattern>> {
        if source.len() > PATTERN_BYTES_MAX {
            let reason = format!("it is longer than {PATTERN_BYTES_MAX} bytes");
            return Err(invalid_pattern(&reason));
        }
        let source = String::from_utf8_lossy(source);
        if let Some(found) = self.find(&source, version) {
            return Ok(found);
        }
        let pattern = Arc::new(Pattern::compile(&source, version)?);
        let mut patterns = self.0.lock();
        patterns.push_front(pattern.clone());
        let mut bytes = 0;
        patterns.retain(|one| {
            bytes += one.memory_bytes() + one.alphabet.as_ref().map_or(0, Alphabet::memory_bytes);
            bytes <= CACHE_BYTES_MAX
        });
        Ok(pattern)
    }
}

impl Pattern {
    fn compile(source: &str, version: Version) -> Result<Self> {
        let (parsed, translation) = match parse(source) {
            Err(_) if version == Version::V8 => {
                let translation = python::translate(source).map_err(invalid_pattern)?;
                (parse(&translation)?, Some(translation))
            }
            parsed => (parsed?, None),
        };
        let (alphabet, reduced) = match version {
            Version::V7 => (None, None),
            Version::V8 => Alphabet::reduce(&parsed).unzip(),
        };
        let parsed = reduced.unwrap_or(parsed);
        for size in SIZE_LIMITS {
            let config = Regex::config()
                .nfa_size_limit(Some(size))
                .hybrid_cache_capacity(size.min(SEARCH_CACHE_BYTES_MAX));
            match Regex::builder().configure(config).build_from_hir(&parsed) {
                Ok(regex) => {
                    return Ok(Self {
                        source: source.to_owned(),
                        version,
                        translation,
                        regex,
                        alphabet,
                        size,
                        active_size: OnceLock::new(),
                    });
                }
                Err(error) if error.size_limit().is_some() => {}
                Err(error) => return Err(invalid_pattern(reason(&error))),
            }
        }
        Err(invalid_pattern(
            "it is too large when compiled; use smaller counts, or ASCII classes such as [a-z]",
        ))
    }

    /// Returns the memory of the forward and the reverse automaton, and of their caches.
    fn memory_bytes(&self) -> usize {
        2 * (self.size + self.size.min(SEARCH_CACHE_BYTES_MAX))
    }

    fn search(&self, text: &[u8]) -> Result<bool> {
        let bytes_max = |size: usize| WORK_MAX / (size / STATE_BYTES);
        if text.len() > bytes_max(self.size) {
            let max = bytes_max(*self.active_size.get_or_init(|| self.size_as_ascii()));
            if text.len() > max {
                return Err(sql_error(format!(
                    "the text is too long for REGEXP: this pattern can search at most {max} bytes"
                )));
            }
        }
        let text = String::from_utf8_lossy(text);
        Ok(match &self.alphabet {
            Some(alphabet) => self.regex.is_match(&*alphabet.translate(&text)),
            None => self.regex.is_match(&*text),
        })
    }

    /// Bounds the size of the automaton without Unicode. A Unicode class has hundreds of states,
    /// but only one of them is active at a time.
    fn size_as_ascii(&self) -> usize {
        let source = self.translation.as_ref().unwrap_or(&self.source);
        let mut builder = regex::bytes::RegexBuilder::new(source);
        builder.unicode(false);
        let sizes = std::iter::successors(Some(1 << 10), |size| Some(size * 2));
        for size in sizes.take_while(|size| *size < self.size) {
            match builder.size_limit(size).build() {
                Ok(_) => return size,
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(_) => break,
            }
        }
        self.size
    }
}

fn parse(source: &str) -> Result<Hir> {
    let mut builder = regex_syntax::ParserBuilder::new();
    let parsed = builder.nest_limit(NESTING_MAX).build().parse(source);
    parsed.map_err(|error| invalid_pattern(reason(&error)))
}

fn reason(error: &impl ToString) -> &'static str {
    // The earlier lines of the message quote the pattern.
    let message = error.to_string();
    let cause = message.lines().last().unwrap_or_default();
    let known = REASONS.iter().find(|(part, _)| cause.contains(part));
    known.map_or("syntax error", |(_, reason)| reason)
}

fn invalid_pattern(reason: &str) -> rusqlite::Error {
    sql_error(format!("invalid REGEXP pattern: {reason}"))
}
