//! How the columns of a table map to the fields of its records.
//!
//! SQLite parses each definition in a scratch connection. The definition is stored through
//! `writable_schema`, because SQLite accepts unknown functions and collations in a stored schema.

use crate::catalog::Catalog;
use crate::error::{Result, RowDiffError, corrupt};
use crate::record::decode;
use crate::tuple::from_sqlite;
use rusqlite::{Connection, ErrorCode, Row};
use sqlrep_changes::{SchemaObject, Table, Value};
use sqlrep_file_format::record::Encoding;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The end of the definition that sqlite-vec gives to the tables that hold its blobs.
const VECTOR_COLUMNS: &str = "\"(rowid PRIMARY KEY,vectors BLOB NOT NULL)";

/// The storage of a column that isn't a VIRTUAL generated column.
pub(crate) struct Field {
    /// The index in the record, or `None` for an alias of the rowid.
    pub(crate) position: Option<usize>,
    pub(crate) declared_type: String,
    /// Whether the column has REAL affinity. SQLite stores whole numbers in it as integers.
    pub(crate) is_real: bool,
    /// The value in records that end before `position`.
    pub(crate) default: Value,
}

/// A column of the key of a WITHOUT ROWID table.
#[derive(PartialEq, Eq)]
pub(crate) struct KeyPart {
    /// An index into [`Table::columns`].
    pub(crate) column: usize,
    /// The collation in lowercase, and whether the order is descending.
    pub(crate) order: (String, bool),
}

pub(crate) struct Layout {
    pub(crate) table: Table,
    /// One element for each of [`Table::columns`].
    pub(crate) fields: Vec<Field>,
    /// The key of a WITHOUT ROWID table. It is empty in other tables.
    pub(crate) key: Vec<KeyPart>,
    /// The number of fields in a complete record.
    pub(crate) width: usize,
    pub(crate) encoding: Encoding,
    /// Whether the table's blobs are reported in part. See [`vectors`].
    pub(crate) holds_vectors: bool,
}

impl Layout {
    pub(crate) fn has_rowids(&self) -> bool {
        self.key.is_empty()
    }

    /// Returns the values that `SELECT` returns for a record.
    pub(crate) fn decode(&self, rowid: i64, record: &[u8]) -> Result<Vec<Value>> {
        Ok(self.row(rowid, decode(record, self.width, self.encoding)?))
    }

    /// Returns the values that `SELECT` returns for the fields of a record.
    pub(crate) fn row(&self, rowid: i64, mut stored: Vec<Value>) -> Vec<Value> {
        let value = |field: &Field| match field.position.map(|position| stored.get_mut(position)) {
            None => Value::Integer(rowid),
            Some(None) => field.default.clone(),
            Some(Some(Value::Integer(number))) if field.is_real => Value::Real(*number as f64),
            Some(Some(value)) => std::mem::replace(value, Value::Null),
        };
        self.fields.iter().map(value).collect()
    }
}

/// Parsed definitions by their SQL text.
#[derive(Default)]
pub(crate) struct Layouts(BTreeMap<String, Arc<Layout>>);

impl Layouts {
    pub(crate) fn get(&mut self, table: &SchemaObject, encoding: Encoding) -> Result<Arc<Layout>> {
        if let Some(layout) = self.0.get(&table.sql)
            && layout.encoding == encoding
            && layout.table.name == table.name
        {
            return Ok(layout.clone());
        }
        let layout = Arc::new(parse(table, encoding).map_err(|error| classify(table, error))?);
        self.0.insert(table.sql.clone(), layout.clone());
        Ok(layout)
    }

    /// Discards the definitions that `catalog` doesn't have, once they outnumber its objects.
    pub(crate) fn trim(&mut self, catalog: &Catalog) {
        if self.0.len() > 2 * catalog.entries.len() {
            let entries = catalog.entries.values();
            let current: BTreeSet<&String> = entries.map(|entry| &entry.object.sql).collect();
            self.0.retain(|sql, _| current.contains(sql));
        }
    }
}

/// Separates the failures of this process from the defects of a definition.
pub(crate) fn classify(table: &SchemaObject, error: rusqlite::Error) -> RowDiffError {
    match error.sqlite_error_code() {
        None | Some(ErrorCode::DatabaseCorrupt | ErrorCode::Unknown | ErrorCode::TooBig) => {
            corrupt(format!(
                "invalid definition of table {:?}: {error}",
                table.name
            ))
        }
        Some(_) => error.into(),
    }
}

/// A row of `PRAGMA table_xinfo`.
pub(crate) struct Declared {
    pub(crate) id: i64,
    pub(crate) name: String,
    declared_type: String,
    default: Option<String>,
    /// The position in the primary key, starting at 1, or 0.
    key_rank: i64,
}

/// The parts of a table's definition that determine how its rows are reported.
pub(crate) struct Declaration {
    /// The columns, without VIRTUAL generated columns.
    pub(crate) columns: Vec<Declared>,
    pub(crate) primary_key: Vec<usize>,
    pub(crate) has_rowids: bool,
    is_strict: bool,
}

impl Declaration {
    pub(crate) fn read(sqlite: &Connection, table: &str) -> rusqlite::Result<Self> {
        const VIRTUAL: i64 = 2;
        let flags = pragma(sqlite, "table_list", table, |row| {
            Ok((row.get::<_, bool>("wr")?, row.get("strict")?))
        })?;
        let &(is_without_rowid, is_strict) =
            flags.first().ok_or(rusqlite::Error::QueryReturnedNoRows)?;
        let columns = pragma(sqlite, "table_xinfo", table, |row| {
            let column = Declared {
                id: row.get("cid")?,
                name: row.get("name")?,
                declared_type: row.get::<_, String>("type")?.to_ascii_uppercase(),
                default: row.get("dflt_value")?,
                key_rank: row.get("pk")?,
            };
            Ok((row.get::<_, i64>("hidden")? != VIRTUAL).then_some(column))
        })?;
        let columns: Vec<Declared> = columns.into_iter().flatten().collect();
        let mut primary_key: Vec<usize> = (0..columns.len()).collect();
        primary_key.retain(|column| columns[*column].key_rank > 0);
        primary_key.sort_by_key(|column| columns[*column].key_rank);
        Ok(Self {
            columns,
            primary_key,
            has_rowids: !is_without_rowid,
            is_strict,
        })
    }

    /// Returns the affinity of a column, by the rules in <https://sqlite.org/datatype3.html>.
    fn affinity(&self, column: &Declared) -> &'static str {
        let declared = column.declared_type.as_str();
        let has_any = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
        if has_any(&["INT"]) {
            "INTEGER"
        } else if has_any(&["CHAR", "CLOB", "TEXT"]) {
            "TEXT"
        } else if has_any(&["BLOB"]) || declared.is_empty() || (self.is_strict && declared == "ANY")
        {
            "BLOB"
        } else if has_any(&["REAL", "FLOA", "DOUB"]) {
            "REAL"
        } else {
            "NUMERIC"
        }
    }
}

pub(crate) fn pragma<T>(
    sqlite: &Connection,
    name: &str,
    argument: &str,
    read: impl Fn(&Row<'_>) -> rusqlite::Result<T>,
) -> rusqlite::Result<Vec<T>> {
    let mut rows = Vec::new();
    sqlite.pragma(Some("main"), name, argument, |row| {
        rows.push(read(row)?);
        Ok(())
    })?;
    Ok(rows)
}

/// Opens a database whose only table has the given definition, and one record with one field.
fn scratch(name: &str, sql: &str, encoding: Encoding) -> rusqlite::Result<Connection> {
    let encoding = match encoding {
        Encoding::Utf8 => "UTF-8",
        Encoding::Utf16Le => "UTF-16le",
        Encoding::Utf16Be => "UTF-16be",
    };
    let sqlite = Connection::open_in_memory()?;
    sqlite.execute_batch(&format!(
        "PRAGMA encoding = '{encoding}'; CREATE TABLE t(x); INSERT INTO t VALUES (NULL);
         PRAGMA writable_schema = ON"
    ))?;
    let update = "UPDATE sqlite_schema SET name = ?1, tbl_name = ?1, sql = ?2";
    sqlite.execute(update, [name, sql])?;
    sqlite.execute_batch("PRAGMA writable_schema = RESET")?;
    Ok(sqlite)
}

fn parse(table: &SchemaObject, encoding: Encoding) -> rusqlite::Result<Layout> {
    let (name, holds_vectors) = (&table.name, is_storage(table));
    let sqlite = scratch(name, &table.sql, encoding)?;
    let declaration = Declaration::read(&sqlite, name)?;
    let columns = &declaration.columns;
    let mut positions: Vec<Option<usize>> = (0..columns.len()).map(Some).collect();
    let mut width = columns.len();
    let mut key = Vec::new();
    if declaration.has_rowids {
        // A primary key has an index unless it is an alias of the rowid.
        let origins: Vec<String> = pragma(&sqlite, "index_list", name, |row| row.get("origin"))?;
        if let [column] = declaration.primary_key[..]
            && !origins.iter().any(|origin| origin == "pk")
        {
            positions[column] = None;
        }
    } else {
        let stored = pragma(&sqlite, "index_xinfo", name, |row| {
            let id: i64 = row.get("cid")?;
            let column = columns.binary_search_by_key(&id, |column| column.id);
            let column = column.map_err(|_| rusqlite::Error::QueryReturnedNoRows)?;
            let collation = row.get::<_, String>("coll")?.to_ascii_lowercase();
            let order = (collation, row.get("desc")?);
            Ok((KeyPart { column, order }, row.get::<_, bool>("key")?))
        })?;
        width = stored.len();
        // A column is stored twice if the key lists it with two collations. Both copies are equal.
        for (position, (part, is_key)) in stored.into_iter().enumerate() {
            positions[part.column] = Some(position);
            key.extend(is_key.then_some(part));
        }
    }
    let field = |(column, position): (&Declared, Option<usize>)| Field {
        position,
        declared_type: column.declared_type.clone(),
        is_real: declaration.affinity(column) == "REAL",
        default: Value::Null,
    };
    let mut fields: Vec<Field> = columns.iter().zip(positions).map(field).collect();
    evaluate_defaults(&declaration, &mut fields, encoding)?;
    let table = Table {
        name: name.clone(),
        columns: columns.iter().map(|column| column.name.clone()).collect(),
        primary_key: declaration.primary_key,
    };
    Ok(Layout {
        table,
        fields,
        key,
        width,
        encoding,
        holds_vectors,
    })
}

/// Finds the values that SQLite substitutes for missing fields, by selecting from a short record.
/// The table itself can't be queried, because it may need functions and collations.
fn evaluate_defaults(
    declaration: &Declaration,
    fields: &mut [Field],
    encoding: Encoding,
) -> rusqlite::Result<()> {
    let mut definitions = String::new();
    let mut targets = Vec::new();
    for (column, field) in declaration.columns.iter().zip(fields) {
        let (Some(default), Some(1..)) = (&column.default, field.position) else {
            continue;
        };
        // The pragma omits the parentheses of an expression. A bare identifier must not get any,
        // because it is a string only without them.
        let is_expression = sqlrep_lexer::tokens(default).nth(1).is_some();
        let (open, close) = if is_expression { ("(", ")") } else { ("", "") };
        let (number, affinity) = (targets.len(), declaration.affinity(column));
        definitions += &format!(", c{number} {affinity} DEFAULT {open}{default}\n{close}");
        targets.push(field);
    }
    if targets.is_empty() {
        return Ok(());
    }
    let sqlite = scratch("t", &format!("CREATE TABLE t(x{definitions})"), encoding)?;
    sqlite.query_row("SELECT * FROM t", [], |row| {
        for (index, field) in (1_usize..).zip(targets) {
            field.default = from_sqlite(row.get_ref(index)?);
        }
        Ok(())
    })
}

/// Returns whether a table has the name and the exact definition of a table of vectors.
///
/// This doesn't look for the virtual table, which would require the whole schema of each commit.
pub(crate) fn is_storage(table: &SchemaObject) -> bool {
    let has_name = matches!(
        table.name.as_bytes(),
        [start @ .., b'0'..=b'9', b'0'..=b'9'] if start.ends_with(b"_vector_chunks")
    );
    has_name && table.sql.ends_with(VECTOR_COLUMNS)
}
