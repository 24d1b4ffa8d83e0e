//! The totals of each normalized statement.

use sqlrep_service::monitor::StatementTotals;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of statements for which a node keeps totals.
const STATEMENTS_MAX: usize = 1000;

/// Number of statements that are dropped at once, so that a stream of distinct statements doesn't
/// search the table for each of them.
const DROPPED: usize = STATEMENTS_MAX / 10;

/// The name of a database, or `None` for the default one.
type Database = Option<Arc<str>>;

#[derive(Default)]
pub(super) struct Statistics {
    databases: BTreeMap<Database, BTreeMap<String, StatementTotals>>,
    statements: usize,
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
        let totals = StatementTotals {
            database: database.as_deref().map(str::to_owned),
            ..*totals
        };
        let all = self.databases.entry(database.clone()).or_default();
        all.insert(text.to_owned(), totals);
        self.statements += 1;
    }

    fn drop_cheapest(&mut self) {
        let all = self.databases.values().flat_map(BTreeMap::values);
        let mut times: Vec<_> = all.map(|totals| totals.total).collect();
        let (cheaper, &mut limit, _) = times.select_nth_unstable(DROPPED);
        let mut ties = cheaper.iter().filter(|time| **time == limit).count();
        self.databases.retain(|_, all| {
            all.retain(|_, totals| {
                let is_dropped_tie = totals.total == limit && ties > 0;
                ties -= usize::from(is_dropped_tie);
                totals.total >= limit && !is_dropped_tie
            });
            !all.is_empty()
        });
        self.statements -= DROPPED;
    }

    pub(super) fn read(&mut self, reset: bool) -> Vec<(String, StatementTotals)> {
        let all = self.databases.values().flat_map(Clone::clone).collect();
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
        assert_eq!(statistics.read(false).len(), statistics.statements);
        assert!(statistics.statements > STATEMENTS_MAX - DROPPED);
        assert_eq!(statistics.databases[&None]["expensive"].calls, 2);
        assert!(!statistics.read(true).is_empty() && statistics.read(false).is_empty());
    }
}
