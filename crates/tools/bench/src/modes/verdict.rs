//! The rule that decides which of two clusters is better. The clusters are the *sides* 0 and 1.
//!
//! Each round gives one ratio of side 1 to side 0. The sign test turns those ratios into a
//! confidence interval for their median. It assumes no distribution, which matters because a
//! checkpoint or a busy neighbor makes single rounds arbitrarily slow.

use super::chart::brief;
use crate::report::{Row, median};

/// Maximum probability that an interval misses the true median.
const ERROR_MAX: f64 = 0.01;

/// The factor that the whole interval must exceed. All rounds use the same two clusters, so more
/// rounds can't average out a small accidental difference, such as the placement of their files.
const MARGIN: f64 = 1.05;

/// The smallest number of rounds that has an interval.
const ROUNDS_MIN: usize = 8;

const WITHHELD: &str = "no verdict";

/// The rule, for the readers of a report.
pub(crate) const RULE: &str =
    "A difference is clear if it exceeds 5% with 99% confidence, by a sign test on paired rounds.";

/// A figure by which the sides are judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    Rate,
    Bytes,
    LeaderCpu,
    FollowerCpu,
    TotalCpu,
    CatchUp,
    MedianLatency,
    TailLatency,
}

impl Metric {
    /// Returns the name, which is also a key in JSON, and the unit.
    pub(crate) fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Rate => ("requests", "/s"),
            Self::Bytes => ("bytes sent", "B"),
            Self::LeaderCpu => ("CPU, leader", "us"),
            Self::FollowerCpu => ("CPU, follower", "us"),
            Self::TotalCpu => ("CPU, all nodes", "us"),
            Self::CatchUp => ("catch-up time", "ms"),
            Self::MedianLatency => ("median latency", "ms"),
            Self::TailLatency => ("p99 latency", "ms"),
        }
    }

    pub(crate) fn is_latency(self) -> bool {
        matches!(self, Self::MedianLatency | Self::TailLatency)
    }

    fn advantage(self) -> &'static str {
        match self {
            Self::Rate => "the rate",
            Self::Bytes => "fewer bytes sent",
            Self::LeaderCpu => "less leader CPU",
            Self::FollowerCpu => "less follower CPU",
            Self::TotalCpu => "less CPU",
            Self::CatchUp => "faster catch-up",
            Self::MedianLatency => "lower median latency",
            Self::TailLatency => "lower p99 latency",
        }
    }
}

/// Returns how many ratios at each end lie outside the interval, or `None` for too few rounds.
fn count_outliers(rounds: usize) -> Option<usize> {
    // The number of ratios below the true median has a binomial distribution.
    let (mut exactly, mut at_most) = (0.5_f64.powf(rounds as f64), 0.0);
    let is_unlikely = |below: &usize| {
        at_most += exactly;
        exactly *= (rounds - below) as f64 / (below + 1) as f64;
        2.0 * at_most <= ERROR_MAX
    };
    (0..rounds / 2).take_while(is_unlikely).last()
}

/// The ratio of side 1 to side 0 in one metric.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finding {
    pub(crate) metric: Metric,
    pub(crate) median: f64,
    /// The confidence interval of the median, if there are enough rounds.
    pub(crate) interval: Option<(f64, f64)>,
}

impl Finding {
    /// Evaluates the ratios of at least one round.
    pub(crate) fn of(metric: Metric, mut ratios: Vec<f64>) -> Self {
        ratios.sort_by(f64::total_cmp);
        let ends = |outliers: usize| (ratios[outliers], ratios[ratios.len() - 1 - outliers]);
        Self {
            metric,
            median: median(&ratios),
            interval: count_outliers(ratios.len()).map(ends),
        }
    }

    /// Evaluates a row of ratios. A row keeps only the range, which contains the interval.
    pub(crate) fn of_range(metric: Metric, ratios: &Row, rounds: usize) -> Self {
        Self {
            metric,
            median: ratios.median,
            interval: count_outliers(rounds).map(|_| ratios.range),
        }
    }

    /// Returns the side that is clearly better.
    pub(crate) fn better(&self) -> Option<usize> {
        let (low, high) = self.interval?;
        let is_clear = low > MARGIN || high < MARGIN.recip();
        is_clear.then_some(usize::from((low > 1.0) == (self.metric == Metric::Rate)))
    }

    pub(crate) fn describe(&self) -> String {
        let factor = self.median.max(self.median.recip());
        format!("{}x {}", brief(factor), self.metric.advantage())
    }
}

/// The conclusion for one workload.
#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    /// The side that is better in some respect and worse in none.
    pub(crate) better: Option<usize>,
    pub(crate) summary: String,
    /// Lines of explanation, which may contain the user's text.
    pub(crate) reasons: Vec<String>,
}

impl Verdict {
    /// Combines the findings for two named sides.
    pub(crate) fn of(sides: &[String; 2], findings: &[Finding]) -> Self {
        if findings.iter().all(|one| one.interval.is_none()) {
            return Self::withheld(format!(
                "fewer than {ROUNDS_MIN} stable rounds; raise --rounds"
            ));
        }
        let reasons = [0, 1].map(|side| {
            let won = findings.iter().filter(|one| one.better() == Some(side));
            let won: Vec<String> = won.map(Finding::describe).collect();
            (!won.is_empty()).then(|| format!("{}: {}", sides[side], won.join(", ")))
        });
        let (better, summary) = match reasons {
            [None, None] => (None, "no clear difference"),
            [Some(_), None] => (Some(0), &*sides[0]),
            [None, Some(_)] => (Some(1), &*sides[1]),
            [Some(_), Some(_)] => (None, "trade-off"),
        };
        Self {
            better,
            summary: summary.to_owned(),
            reasons: reasons.into_iter().flatten().collect(),
        }
    }

    pub(crate) fn is_withheld(&self) -> bool {
        self.summary == WITHHELD
    }

    /// Returns the verdict for measurements that allow no conclusion.
    pub(crate) fn withheld(reason: String) -> Self {
        Self {
            better: None,
            summary: WITHHELD.to_owned(),
            reasons: vec![reason],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::modes::is_reversed;
    use sqlrep_env::{Entropy, SimulatedEntropy};

    /// Returns how many of 10,000 runs have a winner if side 1 is `factor` times as fast. One slice
    /// in 50 stalls, and the slice that goes first gains the factor `drift`.
    fn count_winners(rounds: usize, factor: f64, noise: f64, drift: f64) -> usize {
        let entropy = SimulatedEntropy::new(7);
        let uniform = || entropy.next() as f64 / u64::MAX as f64;
        let slice = || (noise * uniform()).exp() * if uniform() < 0.02 { 0.2 } else { 1.0 };
        let order = |round| {
            if is_reversed(round, 0) {
                drift
            } else {
                drift.recip()
            }
        };
        let ratio = |round| factor * order(round) * slice() / slice();
        let run = |_| Finding::of(Metric::Rate, (0..rounds).map(ratio).collect()).better();
        (0..10_000).filter_map(run).count()
    }

    #[test]
    fn equal_sides_have_a_winner_in_less_than_one_percent_of_runs() {
        for rounds in [8, 12, 30] {
            for (noise, drift) in [(0.1, 1.0), (0.1, 1.5), (0.5, 1.0), (5.0, 1.0)] {
                let winners = count_winners(rounds, 1.0, noise, drift);
                assert!(winners < 100, "{rounds}, {noise}, {drift}: {winners}");
            }
        }
    }

    #[test]
    fn real_difference_is_found_unless_it_is_within_the_margin() {
        assert!(count_winners(12, 1.3, 0.2, 1.0) > 9500);
        assert_eq!(count_winners(30, 1.04, 0.0, 1.0), 0);
    }

    #[test]
    fn outliers_are_the_critical_values_of_the_sign_test() {
        assert_eq!([0, ROUNDS_MIN - 1].map(count_outliers), [None; 2]);
        let found = [ROUNDS_MIN, 11, 12, 20, 100, 1000].map(count_outliers);
        assert_eq!(found, [0, 0, 1, 3, 36, 458].map(Some));
    }

    #[test]
    fn verdict_prefers_a_high_rate_and_low_costs() {
        let verdict = |rate, bytes, rounds| {
            let findings = [(Metric::Rate, rate), (Metric::Bytes, bytes)];
            let findings = findings.map(|(metric, ratio)| Finding::of(metric, vec![ratio; rounds]));
            Verdict::of(&["a", "b"].map(String::from), &findings)
        };
        assert_eq!(
            verdict(2.0, 0.25, 8).reasons,
            ["b: 2.00x the rate, 4.00x fewer bytes sent"]
        );
        assert_eq!(verdict(0.5, 1.0, 8).summary, "a");
        assert_eq!(verdict(2.0, 2.0, 8).summary, "trade-off");
        assert_eq!(verdict(1.0, 1.0, 8).summary, "no clear difference");
        assert_eq!(verdict(2.0, 1.0, 7).summary, "no verdict");
    }
}
