//! Rejects the input that sqlite-vec would handle differently on each node. The messages are
//! replicated state, and must never be reworded.

use rusqlite::types::ValueRef;
use sqlrep_lexer::quote;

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

/// What the guards know about a `vec0` table.
pub(super) struct Schema {
    /// The qualified and quoted name of the table.
    pub(super) name: String,
    /// The same for the shadow table that has the keys.
    pub(super) rowids: String,
    pub(super) columns: Columns,
}

pub(super) struct Columns {
    /// The key, the other columns in the order of their definitions, and the hidden columns.
    pub(super) all: Vec<Column>,
    pub(super) has_text_key: bool,
}

impl Columns {
    /// Returns the column with SQLite's number, which is negative for the implicit rowid.
    pub(super) fn get(&self, number: i32) -> Option<&Column> {
        self.all.get(usize::try_from(number).ok()?)
    }
}

pub(super) struct Column {
    /// The quoted name.
    pub(super) name: String,
    pub(super) kind: Kind,
}

/// The kind of a column. A number is the position among the columns of that kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Key(ValueType),
    Vector(Vector),
    Partition(u8, ValueType),
    Metadata(u8, ValueType),
    Auxiliary,
    Distance,
    K,
}

impl Kind {
    /// Returns the type of a column on which a search can filter.
    pub(super) fn value_type(self) -> ValueType {
        match self {
            Self::Key(found) | Self::Partition(_, found) | Self::Metadata(_, found) => found,
            _ => ValueType::Float,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Vector {
    /// The position among the vector columns.
    pub(super) index: u8,
    /// The end of the name of the function that creates such a vector.
    pub(super) element: &'static str,
    /// The end of the name of the function that computes the distance.
    pub(super) metric: &'static str,
}

impl Vector {
    pub(super) fn has_floats(self) -> bool {
        self.element == "f32"
    }
}

/// The type of a column on which a search can filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Boolean,
    Integer,
    Float,
    Text,
}

/// The names of the types, in the order in which sqlite-vec tries them.
const METADATA_TYPES: [(&str, ValueType); 7] = [
    ("boolean", ValueType::Boolean),
    ("int64", ValueType::Integer),
    ("integer64", ValueType::Integer),
    ("float64", ValueType::Float),
    ("double", ValueType::Float),
    ("f64", ValueType::Float),
    ("text", ValueType::Text),
];

/// Checks the arguments of `vec0`.
pub(super) fn parse_columns(arguments: &[String]) -> Result<Columns, String> {
    let invalid = |reason: &str| Err(format!("vec0 constructor error: {reason}"));
    let column = |name: &str, kind| Column {
        name: quote(name),
        kind,
    };
    let mut all = vec![column("rowid", Kind::Key(ValueType::Integer))];
    // sqlite-vec rejects a table that has more than 16 columns of one kind.
    let [mut vectors, mut partitions, mut metadata] = [0_u8; 3];
    let next = |count: &mut u8| std::mem::replace(count, count.saturating_add(1));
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
        let name = words.first().unwrap_or(&"");
        let key_type = match is(1, "text") {
            true => ValueType::Text,
            false => ValueType::Integer,
        };
        let kind = if argument.contains('[') {
            if all.len() > VECTOR_POSITIONS {
                return invalid(&format!(
                    "vector columns must be among the first {VECTOR_POSITIONS} columns"
                ));
            }
            // sqlite-vec compares only the start of a vector's type.
            let element = match words.get(1).unwrap_or(&"").to_ascii_lowercase() {
                it if it.starts_with("float") || it.starts_with("f32") => "f32",
                it if it.starts_with("bit") => "bit",
                _ => "int8",
            };
            let is_metric = |metric: &&str| argument.contains('=') && is(words.len() - 1, metric);
            let metric = match element {
                "bit" => "hamming",
                _ => (["l2", "l1", "cosine"].into_iter().find(is_metric)).unwrap_or("l2"),
            };
            Kind::Vector(Vector {
                index: next(&mut vectors),
                element,
                metric,
            })
        } else if is(2, "primary") && !is(2, "partition") && is(3, "key") {
            all[0] = column(name, Kind::Key(key_type));
            continue;
        } else if is(0, "chunk_size") && argument.contains('=') {
            continue;
        } else if is(2, "partition") && is(3, "key") {
            Kind::Partition(next(&mut partitions), key_type)
        } else if !argument.starts_with('+')
            && let Some((_, found)) = METADATA_TYPES.iter().find(|(name, _)| is(1, name))
        {
            Kind::Metadata(next(&mut metadata), *found)
        } else {
            Kind::Auxiliary
        };
        all.push(column(name, kind));
    }
    all.extend([column("distance", Kind::Distance), column("k", Kind::K)]);
    Ok(Columns {
        has_text_key: all[0].kind == Kind::Key(ValueType::Text),
        all,
    })
}
