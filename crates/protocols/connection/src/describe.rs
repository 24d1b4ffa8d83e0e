//! Reports a statement's parameters and columns without running it.
//!
//! The columns are determined by running a probe query on the connection, so tables that its open
//! transaction has just created are visible.
//!
//! | statement | source of the columns |
//! | --- | --- |
//! | SELECT, VALUES | the statement as a subquery with `LIMIT 0` |
//! | … RETURNING | a SELECT of the returned columns with `LIMIT 0` |
//! | EXPLAIN, a pragma that reads | the statement itself |
//! | others | no columns; EXPLAIN checks that the statement compiles |

use crate::classify::{Change, Kind, single_statement};
use crate::output::{Column, Description, Output};
use crate::parameter_names;
use crate::{Connection, ConnectionError};
use sqlrep_sql::{Parameter, Statement, Value, tokens};

impl Connection<'_> {
    /// Describes one statement.
    ///
    /// # Errors
    ///
    /// Fails if the statement doesn't compile.
    pub async fn describe(&mut self, sql: &str) -> Result<Description, ConnectionError> {
        let sql = single_statement(sql)?.trim_end_matches(';');
        let kind = Kind::of(sql);
        let parameters = parameter_names(sql);
        let query = match &kind {
            Kind::Select => Some(format!("SELECT * FROM (\n{sql}\n) LIMIT 0")),
            Kind::Explain | Kind::Pragma { sets: false } => Some(sql.to_owned()),
            Kind::Change(_) | Kind::Other => Some(format!("EXPLAIN {sql}")),
            _ => None,
        };
        let nulls = vec![Parameter::Positional(Value::Null); parameters.len()];
        let columns = match query {
            Some(query) => self.probe(query, nulls).await?.columns,
            None => Vec::new(),
        };
        let columns = match &kind {
            Kind::Select => restore_duplicate_names(columns),
            Kind::Change(Change { returns: true, .. }) => self.returning_columns(sql).await?,
            Kind::Change(_) | Kind::Other => Vec::new(),
            Kind::Setting(setting) => Vec::from_iter(setting.column().map(Column::expression)),
            _ => columns,
        };
        let reads = match kind {
            Kind::Pragma { sets } => !sets,
            Kind::Setting(_) => true,
            _ => kind.only_reads(),
        };
        Ok(Description {
            parameters,
            columns,
            explains: kind == Kind::Explain,
            reads,
        })
    }

    /// Runs a read-only probe query.
    async fn probe(
        &mut self,
        sql: String,
        parameters: Vec<Parameter>,
    ) -> Result<Output, ConnectionError> {
        let statement = Statement::new(sql, parameters);
        self.check_temp_tables()?;
        if self.is_autocommit() || self.state.is_deferred() {
            // Compiling a statement must not determine the type of a deferred transaction.
            return self
                .run_outside_transaction(&Kind::Explain, statement)
                .await;
        }
        // A `describe` isn't counted as a statement of its request, so it has no call number.
        self.run_in_transaction(&Kind::Explain, statement, false)
            .await
    }

    /// Returns the columns of a RETURNING clause. The clause can refer only to the modified table,
    /// so a SELECT on that table has the same columns.
    async fn returning_columns(&mut self, sql: &str) -> Result<Vec<Column>, ConnectionError> {
        let Some(query) = returning_query(sql) else {
            return Ok(Vec::new());
        };
        let nulls = vec![Parameter::Positional(Value::Null); parameter_names(&query).len()];
        self.probe(query, nulls).await.map(|output| output.columns)
    }
}

/// Restores duplicate column names. In a subquery, SQLite renames a second column `a` to `a:1`.
fn restore_duplicate_names(mut columns: Vec<Column>) -> Vec<Column> {
    for at in 1..columns.len() {
        let (before, rest) = columns.split_at_mut(at);
        if let Some((name, digits)) = rest[0].name.rsplit_once(':')
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            && before.iter().any(|column| column.name == name)
        {
            rest[0].name = name.to_owned();
        }
    }
    columns
}

/// Builds a SELECT with the same columns as the statement's RETURNING clause.
fn returning_query(sql: &str) -> Option<String> {
    let all: Vec<&str> = tokens(sql).collect();
    let is = |token: &&str, word: &str| token.eq_ignore_ascii_case(word);
    let at = |word: &str| all.iter().position(|token| is(token, word));
    let after = |word: &str| at(word).map(|position| position + 1);
    let columns = after("RETURNING")?;
    let mut table = match at("INSERT").or_else(|| at("REPLACE")) {
        Some(_) => after("INTO")?,
        None => match after("UPDATE") {
            Some(position) => position,
            None => after("DELETE")? + 1,
        },
    };
    // Skip a conflict clause, as in UPDATE OR REPLACE.
    if all.get(table).is_some_and(|token| is(token, "OR")) {
        table += 2;
    }
    let mut name = all.get(table..=table)?.concat();
    if all.get(table + 1) == Some(&".") {
        name = all.get(table..table + 3)?.concat();
        table += 2;
    }
    if all.get(table + 1).is_some_and(|token| is(token, "AS")) {
        name = format!("{name} AS {}", all.get(table + 2)?);
    }
    // Slice the original text, because joining the tokens would split operators such as `||`.
    let from = all.get(columns)?.as_ptr().addr() - sql.as_ptr().addr();
    let columns = &sql[from..];
    Some(format!("SELECT {columns}\nFROM {name} LIMIT 0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn returning_clause_becomes_a_select_on_the_table() {
        for (sql, query) in [
            (
                "INSERT INTO t(a) VALUES (1) RETURNING *",
                "SELECT *\nFROM t LIMIT 0",
            ),
            (
                "insert or ignore into main.\"t u\" as x values (1) returning x.a || ?2, b as c",
                "SELECT x.a || ?2, b as c\nFROM main.\"t u\" AS x LIMIT 0",
            ),
            (
                "UPDATE OR FAIL t SET a = 1 RETURNING a",
                "SELECT a\nFROM t LIMIT 0",
            ),
            (
                "DELETE FROM t RETURNING rowid",
                "SELECT rowid\nFROM t LIMIT 0",
            ),
        ] {
            assert_eq!(returning_query(sql).as_deref(), Some(query), "{sql}");
        }
    }

    #[test]
    fn duplicate_column_names_are_restored() {
        let column = |name: &str| Column {
            name: name.to_owned(),
            declared: None,
        };
        let restored =
            restore_duplicate_names(["a", "a:1", "b:1", "a:2", "x:y"].map(column).to_vec());
        let names: Vec<&str> = restored.iter().map(|column| &*column.name).collect();
        assert_eq!(names, ["a", "a", "b:1", "a", "x:y"]);
    }

    proptest! {
        #[test]
        fn arbitrary_sql_does_not_panic(sql in "(INSERT|INTO|UPDATE|DELETE|FROM|OR|AS|\\.|RETURNING| |a|\\PC){0,16}") {
            let _query = returning_query(&sql);
        }
    }
}
