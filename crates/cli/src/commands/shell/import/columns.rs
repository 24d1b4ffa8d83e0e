//! Decides which field of a file goes into which column.
//!
//! | first row | handling |
//! | --- | --- |
//! | any, if the table doesn't exist | names the TEXT columns of a new table, as in `sqlite3` |
//! | only names of the table's columns | a header: fields are matched by name |
//! | nothing that resembles a column name | data: fields are matched by position |
//! | anything else | an error, because either guess could misplace values |

use super::database::Database;
use super::names::make_distinct;
use super::{Import, ShellError};
use rusqlite::types::Value;
use sqlrep_lexer::quote;
use sqlrep_script::Table;
use std::io::Read;

#[derive(Default)]
pub(super) struct Mapping {
    /// The name of each column that receives a field, and the index of that field.
    pub(super) columns: Vec<(String, usize)>,
    /// Those of `columns` that are declared to hold numbers.
    pub(super) numeric: Vec<(String, usize)>,
    /// The column definitions in parentheses, if the table has to be created.
    pub(super) definition: Option<String>,
    /// Whether the first row is assumed to be data, although it could be a title or a header.
    pub(super) may_have_title: bool,
    /// What the user should know about the columns of a new table.
    pub(super) warnings: Vec<String>,
}

struct Column {
    name: String,
    is_numeric: bool,
    is_generated: bool,
}

impl Mapping {
    /// Matches a file with its table. If the first row is data, `file` returns that row again.
    pub(super) fn find(
        database: &mut impl Database,
        import: &Import,
        file: &mut Table<impl Read>,
    ) -> Result<Self, ShellError> {
        let (columns, table) = (read_columns(database, &import.table)?, &import.table);
        if columns.is_empty() {
            return match import.no_header {
                true => Err(ShellError::Command(format!(
                    "no such table: {table}; create it, because the file has no column names"
                ))),
                false => Ok(Self::for_new_table(file.header(), file.delimiter())),
            };
        }
        let names: Vec<String> = columns.iter().map(|it| simplify(&it.name)).collect();
        let is_name = |field: &String| !field.is_empty() && names.contains(&simplify(field));
        // An earlier import of the same header may have created the table.
        let distinct = make_distinct(file.header());
        let header = match distinct.iter().all(is_name) {
            true => &distinct[..],
            false => file.header(),
        };
        if !import.no_header && header.iter().any(is_name) {
            return Self::by_name(header, &columns, table).map_err(ShellError::Command);
        }
        let mut mapping = Self {
            may_have_title: !import.no_header && import.skip == 0,
            ..Self::default()
        };
        for column in columns.iter().filter(|column| !column.is_generated) {
            mapping.add(column, mapping.columns.len());
        }
        if !file.treat_header_as_data(mapping.columns.len()) {
            return Err(ShellError::Command(format!(
                "the first row isn't a header for table {table}, and has {} field(s) instead of {}; \
                 use --skip N to skip a title, or --colsep if the delimiter isn't {:?}",
                file.header().len(),
                mapping.columns.len(),
                file.delimiter()
            )));
        }
        Ok(mapping)
    }

    fn add(&mut self, column: &Column, field: usize) {
        self.columns.push((column.name.clone(), field));
        if column.is_numeric {
            self.numeric.push((column.name.clone(), field));
        }
    }

    fn for_new_table(header: &[String], delimiter: char) -> Self {
        let names = make_distinct(header);
        let mut warnings = Vec::new();
        let renamed = names.iter().zip(header).filter(|(new, old)| new != old);
        let renamed = Vec::from_iter(renamed.map(|(new, _)| quote(new)));
        if !renamed.is_empty() {
            warnings.push(format!(
                "columns with repeated or empty names were named {}; if the first row is a title, \
                 import the file with --skip N instead",
                renamed.join(", ")
            ));
        }
        if let [name] = header
            && name.contains([',', ';', '\t', '|'])
        {
            warnings.push(format!(
                "the file was imported as one column; use --colsep if its delimiter isn't \
                 {delimiter:?}"
            ));
        }
        let define = |name: &String| format!("{} TEXT", quote(name));
        let definitions: Vec<String> = names.iter().map(define).collect();
        Self {
            columns: names.into_iter().zip(0..).collect(),
            definition: Some(format!("({})", definitions.join(", "))),
            warnings,
            ..Self::default()
        }
    }

    fn by_name(header: &[String], existing: &[Column], table: &str) -> Result<Self, String> {
        let mut mapping = Self::default();
        for (index, field) in header.iter().enumerate() {
            let is_named = |column: &&Column| column.name.trim().eq_ignore_ascii_case(field);
            let Some(column) = existing.iter().find(is_named) else {
                let names: Vec<String> = existing.iter().map(|it| quote(&it.name)).collect();
                return Err(format!(
                    "the header names the column {}, but table {table} has only {}; correct the \
                     header, or match the fields by position with --skip 1, or with --no-header if \
                     the first row is data",
                    quote(field),
                    names.join(", ")
                ));
            };
            if mapping.columns.iter().any(|(name, _)| *name == column.name) {
                return Err(format!("the header names {} twice", quote(field)));
            }
            // An export of `SELECT *` includes generated columns, which SQLite computes again.
            if !column.is_generated {
                mapping.add(column, index);
            }
        }
        match mapping.columns.is_empty() {
            true => Err("the header names only generated columns".to_owned()),
            false => Ok(mapping),
        }
    }
}

/// Reduces a name to its lowercase letters and digits, so that `First Name` resembles `first_name`.
/// A name without any is unchanged.
pub(super) fn simplify(name: &str) -> String {
    match name.contains(char::is_alphanumeric) {
        true => name
            .to_lowercase()
            .replace(|letter: char| !letter.is_alphanumeric(), ""),
        false => name.to_owned(),
    }
}

/// Returns the columns of a table, or an empty list if the table doesn't exist.
fn read_columns(database: &mut impl Database, table: &str) -> Result<Vec<Column>, ShellError> {
    let sql = "SELECT name, upper(type), hidden FROM pragma_table_xinfo(?) WHERE hidden <> 1";
    let column = |row: Vec<Value>| match &row[..] {
        [
            Value::Text(name),
            Value::Text(declared),
            Value::Integer(hidden),
        ] => Ok(Column {
            name: name.clone(),
            // Types such as DATE have numeric affinity too, but are meant for text.
            is_numeric: ["INT", "REAL", "FLOA", "DOUB", "NUM", "DEC"]
                .iter()
                .any(|part| declared.contains(part)),
            is_generated: *hidden != 0,
        }),
        other => Err(ShellError::Command(format!("invalid column: {other:?}"))),
    };
    let rows = database.run(sql, &[table])?.values;
    rows.into_iter().map(column).collect()
}
