//! The cases that get a verdict. A case is a workload under one condition.

use super::script::Script;
use super::work::{Mix, Work};
use crate::modes::Workload;
use crate::modes::verdict::Metric;
use crate::modes::workload::ROWS;
use std::num::NonZeroU32;

/// The names of the built-in workloads.
pub const WORKLOADS: [&str; 4] = ["insert", "mixed", "range", "aggregate"];

/// Default number of clients for short requests.
pub(super) const CLIENTS: usize = 16;

/// Little SQL that changes many pages. The texts keep their length, so the table doesn't grow.
const RANGE: &str =
    "UPDATE u SET b = substr(b, 1, 50) || hex(randomblob(25)) WHERE id BETWEEN :first AND :last";

/// Expensive SQL that changes one page.
const AGGREGATE: &str =
    "INSERT INTO t (b) SELECT max(lower(b)) FROM u WHERE id BETWEEN :first AND :last";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Normal,
    /// A follower misses a number of requests, and then catches up.
    CatchUp,
    SlowLink,
}

impl Condition {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::CatchUp => "catch-up",
            Self::SlowLink => "slow-link",
        }
    }
}

#[derive(Clone)]
pub(super) struct Case {
    /// The name of the workload in flags and in JSON.
    pub(super) name: &'static str,
    description: String,
    pub(super) work: Work,
    /// Default number of clients, or `None` if it depends on the duration of a request.
    pub(super) clients: Option<usize>,
    pub(super) condition: Condition,
}

impl Case {
    /// Returns the cases of the selected workloads. An empty selection means all.
    pub(super) fn built_in(selected: &[String]) -> Vec<Self> {
        let standard = |name, workload: Workload| Self {
            name,
            description: workload.title().to_owned(),
            work: Work::Standard(workload),
            clients: Some(CLIENTS),
            condition: Condition::Normal,
        };
        let [insert, mixed, range, aggregate] = WORKLOADS;
        let insert = standard(insert, Workload::Insert);
        let range = Self::over_rows(range, "UPDATE of 1,000 rows", RANGE, 1000);
        let aggregate = Self::over_rows(
            aggregate,
            "INSERT of an aggregate of 20,000 rows",
            AGGREGATE,
            20_000,
        );
        let mut all = vec![
            insert.clone(),
            standard(mixed, Workload::Mixed),
            range.clone(),
            aggregate.clone(),
            insert.under(Condition::CatchUp),
            aggregate.under(Condition::CatchUp),
            insert.under(Condition::SlowLink),
            range.under(Condition::SlowLink),
        ];
        all.retain(|case| selected.is_empty() || selected.iter().any(|name| name == case.name));
        all
    }

    /// Returns a case whose statement covers a random range of `rows` rows.
    fn over_rows(name: &'static str, description: &str, sql: &str, rows: u64) -> Self {
        let text =
            format!("\\set last random({rows}, {ROWS})\n\\set first :last - {rows} + 1\n{sql}");
        let script = Script::parse(name, text.as_bytes()).expect("a built-in script is valid");
        Self {
            name,
            description: description.to_owned(),
            work: Work::Scripts(Mix::single(script)),
            clients: Some(1),
            condition: Condition::Normal,
        }
    }

    pub(super) fn for_scripts(mix: &Mix) -> Vec<Self> {
        let case = Self {
            name: "scripts",
            description: mix.title(),
            work: Work::Scripts(mix.clone()),
            clients: None,
            condition: Condition::Normal,
        };
        if case.work.is_read_only() {
            return vec![case];
        }
        let conditions = [Condition::Normal, Condition::CatchUp, Condition::SlowLink];
        conditions.map(|condition| case.under(condition)).into()
    }

    fn under(&self, condition: Condition) -> Self {
        Self {
            condition,
            ..self.clone()
        }
    }

    pub(super) fn title(&self, link_mbit: NonZeroU32) -> String {
        match self.condition {
            Condition::Normal => self.description.clone(),
            Condition::CatchUp => format!("{}, lagging follower", self.description),
            Condition::SlowLink => format!("{}, {link_mbit} Mbit/s link", self.description),
        }
    }

    /// Returns the metrics that are judged. The others would mostly measure the heartbeats of nodes
    /// that have nothing to do.
    pub(super) fn metrics(&self) -> &'static [Metric] {
        use Metric::{Bytes, CatchUp, FollowerCpu, LeaderCpu, MedianLatency, Rate, TailLatency};
        match self.condition {
            Condition::Normal if self.work.is_read_only() => {
                &[Rate, LeaderCpu, MedianLatency, TailLatency]
            }
            Condition::Normal => &[
                Rate,
                Bytes,
                LeaderCpu,
                FollowerCpu,
                MedianLatency,
                TailLatency,
            ],
            Condition::CatchUp => &[CatchUp],
            Condition::SlowLink => &[Rate, MedianLatency, TailLatency],
        }
    }
}
