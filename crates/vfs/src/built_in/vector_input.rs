//! Rejects the input that sqlite-vec would handle differently on each node. The messages are
//! replicated state, and must never be reworded.

use rusqlite::types::ValueRef;
use std::collections::BTreeMap;

/// Maximum size of a vector, as a BLOB or as text. It bounds the work and memory of one call.
const VECTOR_BYTES_MAX: usize = 1 << 20;

/// sqlite-vec reports a vector of the wrong type by indexing an array of this size with the
/// position of the column.
const VECTOR_POSITIONS: usize = 16;

/// sqlite-vec parses sizes with `atoi`, whose result is undefined if it overflows.
const DIGITS_MAX: usize = 9;

/// Checks a value that sqlite-vec will read as a vector.
pub(super) fn check_vector(value: ValueRef<'_>) -> Result<(), String> {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) if bytes.len() > VECTOR_BYTES_MAX => Err(
            format!("invalid vector: it is longer than {VECTOR_BYTES_MAX} bytes"),
        ),
        ValueRef::Text(text) if !is_portable(text) => {
            Err("invalid vector: expected a JSON array of one or more decimal numbers".to_owned())
        }
        _ => Ok(()),
    }
}

/// Checks a vector of floats that a table will store. No search would find a row with NaN.
pub(super) fn check_finite(value: ValueRef<'_>) -> Result<(), String> {
    let is_finite = match value {
        ValueRef::Blob(bytes) => {
            let mut elements = bytes.as_chunks().0.iter();
            elements.all(|element| f32::from_ne_bytes(*element).is_finite())
        }
        ValueRef::Text(text) => {
            let mut numbers = text.split(|byte| b"[], \t\n\r".contains(byte));
            !numbers.any(overflows)
        }
        _ => true,
    };
    match is_finite {
        true => Ok(()),
        false => Err("invalid vector: it contains NaN or infinity".to_owned()),
    }
}

/// sqlite-vec parses a double, and converts it without a check of its range.
#[allow(clippy::cast_possible_truncation, reason = "it is that conversion")]
fn overflows(number: &[u8]) -> bool {
    let parsed = String::from_utf8_lossy(number).parse::<f64>();
    parsed.is_ok_and(|number| (number as f32).is_infinite())
}

/// Whether every C library parses the text alike. They differ for NaN, and in the error for a
/// missing number. sqlite-vec itself rejects text that isn't an array.
fn is_portable(text: &[u8]) -> bool {
    let Some(array) = text.trim_ascii_start().strip_prefix(b"[") else {
        return true;
    };
    let elements = array.split(|byte| *byte == b']').next().unwrap_or_default();
    let is_allowed = |byte: &u8| byte.is_ascii_digit() || b"+-.eE, \t\n\r".contains(byte);
    elements.iter().all(is_allowed) && elements.iter().any(u8::is_ascii_digit)
}

/// The columns of a `vec0` table that need checks.
#[derive(Default)]
pub(super) struct Columns {
    pub(super) vectors: Vec<VectorColumn>,
    pub(super) metadata: Vec<MetadataType>,
    /// The types of the partition keys.
    pub(super) partitions: Vec<MetadataType>,
    pub(super) has_text_key: bool,
    /// All columns by their names in lower case, including the hidden ones.
    pub(super) roles: BTreeMap<String, Role>,
}

/// The role of a column in the conditions of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Vector,
    /// A metadata column, a partition key or an auxiliary column.
    Metadata,
    /// The key, the distance or `k`.
    Other,
}

/// The type of a column on which a search can filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetadataType {
    Boolean,
    Integer,
    Float,
    Text,
}

/// The names of the types, in the order in which sqlite-vec tries them.
const METADATA_TYPES: [(&str, MetadataType); 7] = [
    ("boolean", MetadataType::Boolean),
    ("int64", MetadataType::Integer),
    ("integer64", MetadataType::Integer),
    ("float64", MetadataType::Float),
    ("double", MetadataType::Float),
    ("f64", MetadataType::Float),
    ("text", MetadataType::Text),
];

pub(super) struct VectorColumn {
    /// The position among the columns other than the primary key.
    pub(super) position: usize,
    pub(super) has_floats: bool,
}

/// Checks the arguments of `vec0`.
pub(super) fn parse_columns(arguments: &[String]) -> Result<Columns, String> {
    let invalid = |reason: &str| Err(format!("vec0 constructor error: {reason}"));
    let (mut columns, mut position) = (Columns::default(), 0);
    let hidden = ["rowid", "distance", "k"].map(|name| (name.to_owned(), Role::Other));
    columns.roles.extend(hidden);
    for argument in arguments {
        // The parser reads an uninitialized token if it can't scan the first token.
        if !argument.starts_with(|first: char| first.is_ascii_alphabetic() || first == '+') {
            return invalid(&format!(
                "could not parse '{argument}': a column name must begin with an ASCII letter and \
                 can't be quoted"
            ));
        }
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
        let words = argument.split(is_separator).filter(|word| !word.is_empty());
        let words: Vec<&str> = words.collect();
        let digits = |word: &&str| word.bytes().take_while(u8::is_ascii_digit).count();
        if words.iter().any(|word| digits(word) > DIGITS_MAX) {
            return invalid(&format!("the number in '{argument}' is too large"));
        }
        // sqlite-vec accepts any prefix of a keyword.
        let is = |at: usize, keyword: &str| {
            let word = words.get(at).map(|word| word.to_ascii_lowercase());
            word.is_some_and(|word| keyword.starts_with(&word))
        };
        let name = words.first().unwrap_or(&"").to_ascii_lowercase();
        if argument.contains('[') {
            if position >= VECTOR_POSITIONS {
                return invalid(&format!(
                    "vector columns must be among the first {VECTOR_POSITIONS} columns"
                ));
            }
            // sqlite-vec compares only the start of a vector's type.
            let kind = words.get(1).unwrap_or(&"").to_ascii_lowercase();
            columns.vectors.push(VectorColumn {
                position,
                has_floats: kind.starts_with("float") || kind.starts_with("f32"),
            });
            columns.roles.insert(name.clone(), Role::Vector);
        } else if is(2, "primary") && !is(2, "partition") && is(3, "key") {
            columns.has_text_key = is(1, "text");
            columns.roles.insert(name, Role::Other);
            continue;
        } else if is(0, "chunk_size") && argument.contains('=') {
            continue;
        } else if is(2, "partition") && is(3, "key") {
            columns.partitions.push(match is(1, "text") {
                true => MetadataType::Text,
                false => MetadataType::Integer,
            });
        } else if !argument.starts_with('+') {
            let found = METADATA_TYPES.iter().find(|(name, _)| is(1, name));
            columns.metadata.extend(found.map(|(_, kind)| *kind));
        }
        columns.roles.entry(name).or_insert(Role::Metadata);
        position += 1;
    }
    Ok(columns)
}
