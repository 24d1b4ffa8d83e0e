//! The totals of each normalized statement.

use sqlrep_service::monitor::StatementTotals;
use std::collections::BTreeMap;

/// Maximum number of statements for which a node keeps totals.
const STATEMENTS_MAX: usize = 1000;

/// Number of statements that are dropped at once, so that a stream of distinct statements doesn't
/// search the table for each of them.
const DROPPED: usize = STATEMENTS_MAX / 10;

#[derive(Default)]
pub(super) struct Statistics(BTreeMap<String, StatementTotals>);

impl Statistics {
    pub(super) fn add(&mut self, text: &str, totals: &StatementTotals) {
        if let Some(known) = self.0.get_mut(text) {
            return known.add(totals);
        }
        if self.0.len() >= STATEMENTS_MAX {
            self.drop_cheapest();
        }
        self.0.insert(text.to_owned(), totals.clone());
    }

    fn drop_cheapest(&mut self) {
        let mut times: Vec<_> = self.0.values().map(|totals| totals.total).collect();
        let (cheaper, &mut limit, _) = times.select_nth_unstable(DROPPED);
        let mut ties = cheaper.iter().filter(|time| **time == limit).count();
        self.0.retain(|_, totals| {
            let is_dropped_tie = totals.total == limit && ties > 0;
            ties -= usize::from(is_dropped_tie);
            totals.total >= limit && !is_dropped_tie
        });
    }

    pub(super) fn read(&mut self, reset: bool) -> Vec<(String, StatementTotals)> {
        match reset {
            true => std::mem::take(&mut self.0).into_iter().collect(),
            false => self.0.clone().into_iter().collect(),
        }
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
        statistics.add("expensive", &once(9));
        for number in 0..5000 {
            statistics.add(&number.to_string(), &once(1));
            assert!(statistics.0.len() <= STATEMENTS_MAX);
        }
        statistics.add("expensive", &once(9));
        assert!(statistics.0.len() > STATEMENTS_MAX - DROPPED);
        assert_eq!(statistics.0["expensive"].calls, 2);
        assert!(!statistics.read(true).is_empty() && statistics.read(false).is_empty());
    }
}
