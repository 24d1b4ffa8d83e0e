//! The totals of each normalized statement.
//!
//! Thousands of databases that run the same statements overflow the table. What it drops is added
//! to a sum for the statement and one for the database, so that those totals stay complete.

use sqlrep_service::monitor::{Grouping, StatementTotals};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of statements for which a node keeps totals.
const STATEMENTS_MAX: usize = 1000;

/// Number of statements that are dropped at once, so that a stream of distinct statements doesn't
/// search the table for each of them.
const DROPPED: usize = STATEMENTS_MAX / 10;

/// Maximum number of databases with a sum. Only a cluster whose names change can have more.
const DATABASES_MAX: usize = 100_001;

/// The name of a database, or `None` for the default one.
type Database = Option<Arc<str>>;

#[derive(Default)]
pub(super) struct Statistics {
    databases: BTreeMap<Database, BTreeMap<String, StatementTotals>>,
    statements: usize,
    dropped_by_statement: Sums<String>,
    dropped_by_database: Sums<Database>,
}

#[derive(Default)]
struct Sums<K>(BTreeMap<K, StatementTotals>);

impl<K: Clone + Ord> Sums<K> {
    fn add(&mut self, key: &K, totals: &StatementTotals) {
        self.0.entry(key.clone()).or_default().add(totals);
    }

    /// Drops at least the cheapest tenth if there are more than `max`.
    fn limit(&mut self, max: usize) {
        if self.0.len() > max {
            let mut times = Vec::from_iter(self.0.values().map(|totals| totals.total));
            let limit = *times.select_nth_unstable(max / 10).1;
            self.0.retain(|_, totals| totals.total > limit);
        }
    }
}

fn of_database(database: &Database, totals: &StatementTotals) -> StatementTotals {
    StatementTotals {
        database: database.as_deref().map(str::to_owned),
        ..*totals
    }
}

impl Statistics {
    pub(super) fn add(&mut self, database: &Database, text: &str, totals: &StatementTotals) {
        if let Some(known) = self
            .databases
            .get_mut(database)
            .and_then(|all| all.get_mut(text))
        {
            return known.add(totals);
        }
        if self.statements >= STATEMENTS_MAX {
            self.drop_cheapest();
        }
        let all = self.databases.entry(database.clone()).or_default();
        all.insert(text.to_owned(), of_database(database, totals));
        self.statements += 1;
    }

    fn drop_cheapest(&mut self) {
        let all = self.databases.values().flat_map(BTreeMap::values);
        let mut times: Vec<_> = all.map(|totals| totals.total).collect();
        let (cheaper, &mut limit, _) = times.select_nth_unstable(DROPPED);
        let mut ties = cheaper.iter().filter(|time| **time == limit).count();
        self.databases.retain(|database, all| {
            all.retain(|text, totals| {
                let is_dropped_tie = totals.total == limit && ties > 0;
                ties -= usize::from(is_dropped_tie);
                let is_kept = totals.total >= limit && !is_dropped_tie;
                if !is_kept {
                    self.dropped_by_statement.add(text, totals);
                    self.dropped_by_database.add(database, totals);
                }
                is_kept
            });
            !all.is_empty()
        });
        self.statements -= DROPPED;
        self.dropped_by_statement.limit(STATEMENTS_MAX);
        self.dropped_by_database.limit(DATABASES_MAX);
    }

    /// Returns totals that the caller has to add up by their text and database.
    pub(super) fn read(
        &mut self,
        by: Option<Grouping>,
        reset: bool,
    ) -> Vec<(String, StatementTotals)> {
        let kept = self.databases.values().flat_map(Clone::clone);
        let all = match by {
            None => kept.collect(),
            Some(Grouping::Statement) => {
                let all = kept.chain(self.dropped_by_statement.0.clone());
                all.map(|(text, totals)| (text, of_database(&None, &totals)))
                    .collect()
            }
            Some(Grouping::Database) => {
                let dropped = self
                    .dropped_by_database
                    .0
                    .iter()
                    .map(|(name, totals)| of_database(name, totals));
                let all = kept.map(|(_, totals)| totals).chain(dropped);
                all.map(|totals| (String::new(), totals)).collect()
            }
        };
        if reset {
            *self = Self::default();
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn grouped_totals_include_what_the_table_has_dropped() {
        let once = StatementTotals {
            calls: 1,
            ..StatementTotals::default()
        };
        let mut statistics = Statistics::default();
        for number in 0..15_000 {
            statistics.add(
                &Some((number % 5000).to_string().into()),
                ["a", "b", "c"][number % 3],
                &once,
            );
        }
        for (by, groups, calls) in [
            (Grouping::Statement, 3, 5000),
            (Grouping::Database, 5000, 3),
        ] {
            let mut sums = BTreeMap::<_, u64>::new();
            for (text, totals) in statistics.read(Some(by), false) {
                *sums.entry((text, totals.database)).or_default() += totals.calls;
            }
            assert_eq!(Vec::from_iter(sums.into_values()), vec![calls; groups]);
        }
    }

    #[test]
    fn expensive_statement_outlives_a_stream_of_distinct_ones() {
        let once = |ms| StatementTotals {
            calls: 1,
            total: Duration::from_millis(ms),
            ..StatementTotals::default()
        };
        let mut statistics = Statistics::default();
        statistics.add(&None, "expensive", &once(9));
        for number in 0..5000 {
            let database = Some((number / 3).to_string().into());
            statistics.add(&database, &number.to_string(), &once(1));
            assert!(statistics.statements <= STATEMENTS_MAX);
        }
        statistics.add(&None, "expensive", &once(9));
        assert_eq!(statistics.read(None, false).len(), statistics.statements);
        assert!(statistics.statements > STATEMENTS_MAX - DROPPED);
        assert_eq!(statistics.databases[&None]["expensive"].calls, 2);
        assert!(!statistics.read(None, true).is_empty() && statistics.read(None, false).is_empty());
    }

    #[test]
    fn sums_of_dropped_statements_are_bounded_too() {
        let mut statistics = Statistics::default();
        let last = 5 * STATEMENTS_MAX as u64;
        for number in 0..=last {
            let totals = StatementTotals {
                calls: 1,
                total: Duration::from_millis(number),
                ..StatementTotals::default()
            };
            statistics.add(&None, &number.to_string(), &totals);
        }
        let all = statistics.read(Some(Grouping::Statement), false);
        assert!(all.len() <= 2 * STATEMENTS_MAX);
        assert!(all.iter().any(|(text, _)| *text == last.to_string()));
    }
}
