//! A model of a database to which transactions can be applied.
//!
//! [`Model::apply`] is the reference for consumers of the change feed: a copy of a database stays
//! exact if it applies each transaction in the same way. The model reads a database with SQL, so
//! tests can use it to check [`RowDiffer`](crate::RowDiffer).

use crate::catalog::is_internal;
use crate::layout::Declaration;
use crate::tuple::{Tuple, from_sqlite};
use rusqlite::Connection;
use sqlrep_changes::{Column, SchemaChange, SchemaObject, TableChanges, Transaction, Value};
use sqlrep_lexer::quote;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// The reason why a model could not be read or changed. A retry doesn't help after a mismatch.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// A query failed.
    #[error("failed to read the database: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// A transaction doesn't fit the state of the model.
    #[error("the transaction doesn't match the model: {0}")]
    Mismatch(String),
}

/// The schema objects and rows of a database, without SQLite's own tables.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The objects by kind and name.
    objects: BTreeMap<(String, String), SchemaObject>,
    /// The tables that have rows. A transaction doesn't list the columns of a new, empty table.
    tables: BTreeMap<String, Contents>,
}

#[derive(Clone, Debug)]
struct Contents {
    columns: Vec<String>,
    /// The rows by rowid, or by primary key in a WITHOUT ROWID table.
    rows: BTreeMap<Tuple, Tuple>,
}

impl PartialEq for Model {
    fn eq(&self, other: &Self) -> bool {
        self.difference(other).is_none()
    }
}

impl Model {
    /// Reads the `main` database of a connection.
    ///
    /// # Errors
    ///
    /// Fails if a query fails, or if columns hide all three names of a table's rowid.
    pub fn read(sqlite: &Connection) -> Result<Self, ReplayError> {
        let mut model = Self::default();
        let query = "SELECT name, lower(type), tbl_name, sql, rootpage FROM main.sqlite_schema";
        let mut statement = sqlite.prepare(query)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let name: String = row.get(0)?;
            if is_internal(&name) {
                continue;
            }
            let object = SchemaObject {
                kind: row.get(1)?,
                name,
                table: row.get(2)?,
                sql: row.get(3)?,
            };
            if object.kind == "table" && row.get::<_, i64>(4)? != 0 {
                model.store(&object.name, Contents::read(sqlite, &object.name)?);
            }
            model.objects.insert(identity(&object), object);
        }
        Ok(model)
    }

    /// Applies the schema changes of a transaction, and then its row changes.
    ///
    /// # Errors
    ///
    /// Returns [`ReplayError::Mismatch`] if an earlier definition or row image differs from the
    /// model's, or if a new object or row already exists. The model is then partly changed.
    pub fn apply(&mut self, transaction: &Transaction) -> Result<(), ReplayError> {
        // The schema changes take effect together, so one may take the name that another gives up.
        let detached = transaction.schema.iter().map(|change| self.detach(change));
        let detached: Vec<Option<Contents>> = detached.collect::<Result<_, _>>()?;
        for (change, contents) in transaction.schema.iter().zip(detached) {
            let Some(after) = &change.after else {
                continue;
            };
            let existing = self.objects.insert(identity(after), after.clone());
            expect(&after.name, existing.as_ref(), None)?;
            if let Some(contents) = contents {
                self.store(&after.name, contents.convert(&change.columns)?);
            }
        }
        let mut tables = transaction.tables.iter();
        tables.try_for_each(|changes| self.apply_rows(changes))
    }

    /// Removes the earlier version of a changed object, and returns its rows.
    fn detach(&mut self, change: &SchemaChange) -> Result<Option<Contents>, ReplayError> {
        let Some(before) = &change.before else {
            return Ok(None);
        };
        let existing = self.objects.remove(&identity(before));
        expect(&before.name, existing.as_ref(), Some(before))?;
        let is_table = before.kind == "table";
        Ok(is_table.then(|| self.tables.remove(&before.name)).flatten())
    }

    fn apply_rows(
        &mut self,
        TableChanges { table, rows }: &TableChanges,
    ) -> Result<(), ReplayError> {
        let name = &table.name;
        if !self.objects.contains_key(&("table".into(), name.clone())) {
            return Err(ReplayError::Mismatch(format!("no such table: {name}")));
        }
        let mut contents = self.tables.remove(name).unwrap_or_else(|| Contents {
            columns: table.columns.clone(),
            rows: BTreeMap::new(),
        });
        expect(name, &contents.columns, &table.columns)?;
        for row in rows {
            let image = row.before.as_ref().or(row.after.as_ref());
            let image = image.map_or(&[][..], Vec::as_slice);
            expect(name, table.columns.len(), image.len())?;
            let key = row_key(row.rowid, image, &table.primary_key);
            let existing = contents.rows.remove(&key);
            let is_update = row.before.is_some() && row.after.is_some();
            let base = existing.as_ref().filter(|_| is_update);
            let [before, after] = [&row.before, &row.after].map(|image| {
                let whole = image.as_ref().map(|image| {
                    complete(image, base).ok_or_else(|| {
                        let what = (name, row.rowid);
                        ReplayError::Mismatch(format!("{what:?}: a partial blob doesn't fit"))
                    })
                });
                whole.transpose()
            });
            expect((name, row.rowid), existing, before?)?;
            contents.rows.extend(after?.map(|after| (key, after)));
        }
        self.store(name, contents);
        Ok(())
    }

    fn store(&mut self, table: &str, contents: Contents) {
        if !contents.rows.is_empty() {
            self.tables.insert(table.into(), contents);
        }
    }

    /// Describes the first difference between two models, or returns `None` if they are equal.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<String> {
        if let Some(difference) = first_difference(&self.objects, &other.objects) {
            return Some(format!("schema object {difference}"));
        }
        let no_rows = BTreeMap::new();
        self.tables
            .keys()
            .chain(other.tables.keys())
            .find_map(|name| {
                let (ours, theirs) = (self.tables.get(name), other.tables.get(name));
                if let (Some(ours), Some(theirs)) = (ours, theirs)
                    && ours.columns != theirs.columns
                {
                    let difference = contrast(&ours.columns, &theirs.columns);
                    return Some(format!("columns of table {name:?}: {difference}"));
                }
                let rows = [ours, theirs].map(|table| table.map_or(&no_rows, |table| &table.rows));
                let difference = first_difference(rows[0], rows[1])?;
                Some(format!("table {name:?}, row {difference}"))
            })
    }
}

impl Contents {
    fn read(sqlite: &Connection, table: &str) -> rusqlite::Result<Self> {
        let declaration = Declaration::read(sqlite, table)?;
        let columns = declaration.columns.into_iter().map(|column| column.name);
        let columns: Vec<String> = columns.collect();
        let mut rowid = "NULL";
        if declaration.has_rowids {
            let is_visible = |alias: &&str| !columns.iter().any(|c| c.eq_ignore_ascii_case(alias));
            let alias = ["rowid", "_rowid_", "oid"].into_iter().find(is_visible);
            rowid = alias.ok_or_else(|| rusqlite::Error::InvalidColumnName("rowid".into()))?;
        }
        let list: Vec<String> = columns.iter().map(|name| quote(name)).collect();
        let (list, table) = (list.join(", "), quote(table));
        let query = format!("SELECT {rowid}, {list} FROM main.{table} NOT INDEXED");
        let mut statement = sqlite.prepare(&query)?;
        let rows = statement.query_map([], |row| {
            let values = (1..=columns.len()).map(|index| row.get_ref(index).map(from_sqlite));
            let values: Vec<Value> = values.collect::<Result<_, _>>()?;
            let key = row_key(row.get(0)?, &values, &declaration.primary_key);
            Ok((key, Tuple(values)))
        })?;
        let rows = rows.collect::<Result<_, _>>()?;
        Ok(Self { columns, rows })
    }

    /// Converts the rows of an altered table. Their keys don't change.
    fn convert(mut self, columns: &[Column]) -> Result<Self, ReplayError> {
        let mut converted = vec![Vec::new(); self.rows.len()];
        let mut names = Vec::new();
        for column in columns {
            match column {
                Column::Kept { name, from } => {
                    let index = self.columns.iter().position(|name| name == from);
                    let missing = || ReplayError::Mismatch(format!("no such column: {from}"));
                    let index = index.ok_or_else(missing)?;
                    for (new, old) in converted.iter_mut().zip(self.rows.values()) {
                        new.extend(old.0.get(index).cloned());
                    }
                    names.push(name.clone());
                }
                Column::Added { name, value } => {
                    converted.iter_mut().for_each(|new| new.push(value.clone()));
                    names.push(name.clone());
                }
            }
        }
        for (row, values) in self.rows.values_mut().zip(converted) {
            *row = Tuple(values);
        }
        self.columns = names;
        Ok(self)
    }
}

/// Returns an image with whole blobs, or `None` if a partial blob doesn't fit. The omitted bytes
/// are those of `base`, which is the row that an update changes, or else zeros.
fn complete(image: &[Value], base: Option<&Tuple>) -> Option<Tuple> {
    let values = image.iter().enumerate().map(|(column, value)| {
        let Value::PartialBlob { length, ranges } = value else {
            return Some(value.clone());
        };
        let mut blob = match base.map(|base| base.0.get(column)) {
            None => vec![0; *length],
            Some(Some(Value::Blob(blob))) if blob.len() == *length => blob.clone(),
            Some(_) => return None,
        };
        for (offset, bytes) in ranges {
            let part = blob.get_mut(*offset..)?.get_mut(..bytes.len())?;
            part.copy_from_slice(bytes);
        }
        Some(Value::Blob(blob))
    });
    values.collect::<Option<_>>().map(Tuple)
}

fn identity(object: &SchemaObject) -> (String, String) {
    (object.kind.clone(), object.name.clone())
}

fn row_key(rowid: Option<i64>, row: &[Value], primary_key: &[usize]) -> Tuple {
    match rowid {
        Some(rowid) => Tuple(vec![Value::Integer(rowid)]),
        None => Tuple::project(row, primary_key),
    }
}

fn expect<T: PartialEq + Debug>(what: impl Debug, ours: T, theirs: T) -> Result<(), ReplayError> {
    if ours == theirs {
        return Ok(());
    }
    let difference = contrast(&ours, &theirs);
    Err(ReplayError::Mismatch(format!("{what:?}: {difference}")))
}

fn first_difference<K: Ord + Debug, V: PartialEq + Debug>(
    ours: &BTreeMap<K, V>,
    theirs: &BTreeMap<K, V>,
) -> Option<String> {
    if ours == theirs {
        return None;
    }
    let mut keys = ours.keys().chain(theirs.keys());
    let key = keys.find(|key| ours.get(key) != theirs.get(key))?;
    let difference = contrast(&ours.get(key), &theirs.get(key));
    Some(format!("{key:?}: {difference}"))
}

fn contrast(ours: &impl Debug, theirs: &impl Debug) -> String {
    let (ours, theirs) = (format!("{ours:?}"), format!("{theirs:?}"));
    format!("this model has {ours:.500}, and the other side has {theirs:.500}")
}
