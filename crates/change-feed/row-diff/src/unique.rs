//! The definitions of UNIQUE indexes, and the equality of their keys.

use crate::catalog::Catalog;
use crate::error::{Result, unless_corrupt};
use crate::layout::{Declaration, classify, pragma};
use crate::tuple::class;
use rusqlite::Connection;
use sqlrep_changes::{SchemaObject, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// A hash that is the same for keys that SQLite considers equal.
pub(crate) type Digest = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Collation {
    /// Also stands for an application's collation, under which at least identical texts are equal.
    Binary,
    NoCase,
    RightTrim,
}

pub(crate) struct UniqueIndex {
    /// For each part of the key, the name of its column unless it is an expression, and its
    /// collation.
    pub(crate) parts: Vec<(Option<String>, Collation)>,
    /// The parts as indexes into a row's values. `None` if the key or its presence is computed.
    pub(crate) columns: Option<Vec<usize>>,
    /// The fields of an entry that hold the rowid, or the primary key of a WITHOUT ROWID table.
    pub(crate) identity: Vec<usize>,
    /// The number of fields in an entry.
    pub(crate) width: usize,
}

impl UniqueIndex {
    /// Returns the digest of the key with which `values` begin.
    pub(crate) fn key<'a>(&self, values: impl Iterator<Item = &'a Value>) -> Option<Digest> {
        digest(values.zip(self.parts.iter().map(|part| part.1)))
    }
}

/// Returns `None` for a key that contains a NULL, and therefore equals no other key.
pub(crate) fn digest<'a>(key: impl Iterator<Item = (&'a Value, Collation)>) -> Option<Digest> {
    let mut hasher = Xxh3Default::new();
    for (value, collation) in key {
        let whole = as_integer(value);
        let value = whole.as_ref().unwrap_or(value);
        let bytes: &[u8] = match (value, collation) {
            (Value::Null | Value::PartialBlob { .. }, _) => return None,
            (Value::Integer(number), _) => &number.to_le_bytes(),
            (Value::Real(number), _) => &number.to_le_bytes(),
            (Value::Text(text), Collation::NoCase) => &fold_case(text),
            (Value::Text(text), Collation::RightTrim) => {
                let last = text.iter().rposition(|byte| *byte != b' ');
                &text[..last.map_or(0, |last| last + 1)]
            }
            (Value::Text(bytes) | Value::Blob(bytes), _) => bytes,
        };
        hasher.update(&[class(value)]);
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    }
    Some(hasher.digest128().to_le_bytes())
}

/// Returns the integer that a REAL equals.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the number is whole and in range"
)]
fn as_integer(value: &Value) -> Option<Value> {
    const MIN: f64 = i64::MIN as f64;
    match value {
        Value::Real(number) if number.fract() == 0.0 && (MIN..-MIN).contains(number) => {
            Some(Value::Integer(*number as i64))
        }
        _ => None,
    }
}

/// After a NUL, NOCASE compares only the lengths.
fn fold_case(text: &[u8]) -> Vec<u8> {
    let start = text.iter().take_while(|byte| **byte != 0);
    let mut folded: Vec<u8> = start.map(u8::to_ascii_lowercase).collect();
    folded.resize(text.len(), 0);
    folded
}

/// Parsed indexes by the SQL text of the table, and the name and SQL text of the index.
#[derive(Default)]
pub(crate) struct UniqueIndexes(BTreeMap<[String; 3], Option<Arc<UniqueIndex>>>);

impl UniqueIndexes {
    /// Returns `None` if the definition is invalid.
    pub(crate) fn get(
        &mut self,
        table: &SchemaObject,
        index: &SchemaObject,
    ) -> Result<Option<Arc<UniqueIndex>>> {
        let key = [&table.sql, &index.name, &index.sql].map(String::clone);
        if let Some(known) = self.0.get(&key) {
            return Ok(known.clone());
        }
        let parsed = parse(table, index).map_err(|error| classify(table, error));
        let parsed = unless_corrupt(parsed)?.map(Arc::new);
        self.0.insert(key, parsed.clone());
        Ok(parsed)
    }

    /// Discards the definitions once they outnumber the objects of `catalog`.
    pub(crate) fn trim(&mut self, catalog: &Catalog) {
        if self.0.len() > 2 * catalog.entries.len() {
            self.0.clear();
        }
    }
}

/// Lets SQLite parse the definitions as a stored schema, which may use unknown functions.
fn parse(table: &SchemaObject, index: &SchemaObject) -> rusqlite::Result<UniqueIndex> {
    const ROWID: i64 = -1;
    let sqlite = Connection::open_in_memory()?;
    sqlite.execute_batch("CREATE TABLE t(x UNIQUE); PRAGMA writable_schema = ON")?;
    for object in [table, index] {
        sqlite.execute(
            "UPDATE sqlite_schema SET name = ?, tbl_name = ?, sql = nullif(?, '') WHERE type = ?",
            [&object.name, &object.table, &object.sql, &object.kind],
        )?;
    }
    sqlite.execute_batch("PRAGMA writable_schema = RESET")?;

    let declaration = Declaration::read(&sqlite, &table.name)?;
    let partial = pragma(&sqlite, "index_list", &table.name, |row| row.get("partial"))?;
    let fields = pragma(&sqlite, "index_xinfo", &index.name, |row| {
        let collation = match &*row.get::<_, String>("coll")?.to_ascii_lowercase() {
            "nocase" => Collation::NoCase,
            "rtrim" => Collation::RightTrim,
            _ => Collation::Binary,
        };
        let part = (row.get("name")?, collation);
        Ok((
            row.get::<_, i64>("cid")?,
            row.get::<_, bool>("key")?.then_some(part),
        ))
    })?;
    let (ids, parts): (Vec<i64>, Vec<_>) = fields.into_iter().unzip();
    let parts: Vec<_> = parts.into_iter().flatten().collect();

    let stored = &declaration.columns;
    let column = |id: &i64| stored.iter().position(|column| column.id == *id);
    let columns: Option<Vec<usize>> = ids[..parts.len()].iter().map(column).collect();
    let field = |id: i64| ids.iter().rposition(|other| *other == id);
    let identity = if declaration.has_rowids {
        field(ROWID).map(|field| vec![field])
    } else {
        let key = declaration.primary_key.iter();
        key.map(|column| field(stored[*column].id)).collect()
    };
    Ok(UniqueIndex {
        parts,
        columns: columns.filter(|_| !partial.contains(&true)),
        identity: identity.ok_or(rusqlite::Error::QueryReturnedNoRows)?,
        width: ids.len(),
    })
}
