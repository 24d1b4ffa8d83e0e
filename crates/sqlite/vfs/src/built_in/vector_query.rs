//! Runs a search whose filters sqlite-vec can't apply, as a query on the same table.
//!
//! In general the query computes the distance of each row that passes the filters, which is several
//! times slower than sqlite-vec. Two common filters are therefore reduced to other searches: a list
//! of partitions to one search in each, and excluded keys to a search for that many more rows.

use super::vector_arguments::{Constant, Failure};
use super::vector_filters::Filter;
use super::vector_input::{Kind, ValueType, Vector};
use super::vector_plan::Operator;
use super::vector_search::{Condition, K_MAX, Neighbor, Search};
use rusqlite::ffi;
use rusqlite::types::ValueRef;

/// The clauses of a query on the table `t`. The vector is `?1`.
#[derive(Default)]
struct Clauses {
    /// The tables that precede `t`.
    sources: String,
    conditions: String,
    /// The conditions that only the rows of an inner search must pass.
    exclusions: String,
}

impl Condition<'_> {
    fn is_unsupported(&self) -> bool {
        matches!(self.filter, Filter::Unsupported)
    }

    fn excludes_key(&self) -> bool {
        matches!(self.column.kind, Kind::Key(_)) && self.operator == Operator::NotEqual
    }

    fn lists_keys(&self) -> bool {
        matches!(self.column.kind, Kind::Key(_)) && self.operator == Operator::In
    }

    fn lists_partitions(&self) -> bool {
        matches!(self.column.kind, Kind::Partition(..)) && self.operator == Operator::In
    }

    /// Whether a row at this distance may pass.
    fn allows(&self, distance: f32) -> bool {
        match (self.column.kind, &self.filter) {
            (Kind::Distance, Filter::Replaced(operator, Constant::Real(bound))) => {
                (f64::from(distance) > *bound) == (*operator == Operator::Greater)
            }
            _ => true,
        }
    }

    /// Returns the elements of the IN list as a JSON array. Texts are in hexadecimal, because they
    /// needn't be valid UTF-8.
    fn encode_list(&self) -> Result<String, Failure> {
        let mut json = String::from("[");
        self.operand.for_each_in_list(|element| {
            json += &match element.value()? {
                ValueRef::Integer(integer) => format!("{integer},"),
                ValueRef::Real(real) => format!("{real:e},").replace("inf", "9e999"),
                ValueRef::Text(text) => {
                    let digits = String::from_iter(text.iter().map(|byte| format!("{byte:02x}")));
                    format!("\"{digits}\",")
                }
                _ => String::new(),
            };
            Ok(())
        })?;
        Ok(format!("{}]", json.trim_end_matches(',')))
    }
}

impl Search<'_> {
    /// Returns the `k` nearest rows that pass the filters, the nearest first.
    #[allow(
        clippy::cast_possible_truncation,
        reason = "distances are 32-bit floats"
    )]
    pub(super) fn query(&self, k: usize) -> Result<Vec<Neighbor>, Failure> {
        let mut statement = self.sqlite.prepare(&self.sql(k))?;
        statement.raw_bind_parameter(1, self.vector.value()?)?;
        for (number, condition) in (2..=statement.parameter_count()).zip(&self.conditions) {
            match condition.operator {
                Operator::In => statement.raw_bind_parameter(number, condition.encode_list()?),
                _ => statement.raw_bind_parameter(number, condition.operand.value()?),
            }?;
        }
        let mut nearest: Vec<Neighbor> = Vec::new();
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            let distance = row.get::<_, Option<f64>>(1)?.unwrap_or(f64::NAN) as f32;
            let position = nearest.partition_point(|it| it.distance <= distance);
            let is_found = position < k
                && distance > f32::NEG_INFINITY
                && self.conditions.iter().all(|it| it.allows(distance))
                && row.get::<_, bool>(2)?;
            if !is_found {
                continue;
            }
            let key = match row.get_ref(0)? {
                ValueRef::Integer(key) => Constant::Integer(key),
                ValueRef::Text(key) => Constant::Text(key.to_vec()),
                _ => return Err(Failure::Library(ffi::SQLITE_CORRUPT_VTAB)),
            };
            nearest.insert(position, Neighbor { key, distance });
            nearest.truncate(k);
        }
        Ok(nearest)
    }

    /// Returns a query for the key, the distance and whether the row passes the exclusions.
    fn sql(&self, k: usize) -> String {
        let count =
            |is: fn(&Condition<'_>) -> bool| self.conditions.iter().filter(|it| is(it)).count();
        let excluded = count(|it| it.excludes_key());
        // Several lists would need a search for each combination of their elements.
        let reducible = excluded + count(|it| it.lists_partitions()).min(1);
        let is_reduced =
            reducible > 0 && reducible == count(|it| it.is_unsupported()) && k + excluded <= K_MAX;
        let Clauses {
            sources,
            mut conditions,
            exclusions,
        } = self.clauses(is_reduced);
        let Vector {
            element, metric, ..
        } = self.column;
        let column = self.column_name;
        let distance = match is_reduced {
            true => {
                let k = k + excluded;
                conditions += &format!(" AND t.{column} MATCH vec_{element}(?1) AND t.k = {k}");
                "t.distance".to_owned()
            }
            false => format!("vec_distance_{metric}(t.{column}, vec_{element}(?1))"),
        };
        format!(
            "SELECT t.{key}, {distance}, 1{exclusions} FROM {sources}{table} AS t \
             WHERE 1{conditions}",
            key = self.table.columns.all[0].name,
            table = self.table.name,
        )
    }

    fn clauses(&self, is_reduced: bool) -> Clauses {
        let mut clauses = Clauses::default();
        for (number, condition) in (2..).zip(&self.conditions) {
            let column = &condition.column.name;
            let operator = condition.operator.sql();
            let list = format!("json_each(?{number}) AS list{number}");
            let element = match condition.column.kind.value_type() {
                ValueType::Text => format!("CAST(unhex(list{number}.value) AS TEXT)"),
                _ => format!("list{number}.value"),
            };
            match condition.operator {
                // A scan has no such column, so `Condition::allows` applies this.
                _ if condition.column.kind == Kind::Distance && !is_reduced => {}
                _ if is_reduced && condition.excludes_key() => {
                    clauses.exclusions += &format!(" AND t.{column} != ?{number}");
                }
                // Each partition is searched, or each key is looked up.
                _ if is_reduced && condition.lists_partitions()
                    || !is_reduced && condition.lists_keys() && clauses.sources.is_empty() =>
                {
                    clauses.sources += &format!("{list} CROSS JOIN ");
                    clauses.conditions += &format!(" AND t.{column} = {element}");
                }
                Operator::In => {
                    // The `+` hides the list from sqlite-vec's plan, which allows only one of keys.
                    let hide = if is_reduced { "" } else { "+" };
                    clauses.conditions +=
                        &format!(" AND {hide}t.{column} IN (SELECT {element} FROM {list})");
                }
                _ => clauses.conditions += &format!(" AND t.{column} {operator} ?{number}"),
            }
        }
        clauses
    }
}
