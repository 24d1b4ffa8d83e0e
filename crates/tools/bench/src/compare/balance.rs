//! Weighs the clear differences of one case by their size.
//!
//! Each difference counts as its factor, raised to the weight of its metric. The balance is the
//! product of those, so twice the rate outweighs a tenth more bytes by far.

use super::figure::Figure;
use crate::modes::verdict::{Finding, Metric};

/// The balance from which a side is better.
const MARGIN: f64 = 1.1;

/// The weighed differences of one case.
#[derive(Clone, Debug, Default)]
pub(super) struct Balance {
    /// Each clear difference, and the logarithm of what it counts for side 1.
    parts: Vec<(Finding, f64)>,
}

impl Balance {
    pub(super) fn of(figures: &[Figure]) -> Self {
        let all_cpu: f64 = figures.iter().map(cpu_of_its_nodes).sum();
        let weigh = |figure: &Figure| {
            let finding = figure.finding;
            let weight = match finding.metric {
                Metric::Rate => 1.0,
                // A fixed number of clients makes this another view of the rate.
                Metric::MedianLatency => return None,
                Metric::TailLatency => 0.25,
                // A few microseconds can be a large factor of an idle follower's time.
                Metric::LeaderCpu | Metric::FollowerCpu | Metric::TotalCpu => {
                    0.5 * cpu_of_its_nodes(figure) / all_cpu
                }
                // The slow link shows where bytes limit the rate, and followers rarely lag.
                Metric::Bytes | Metric::CatchUp => 0.1,
            };
            let size = weight * finding.median.ln().abs();
            Some((finding, [-size, size][finding.better()?]))
        };
        let parts = figures.iter().filter_map(weigh).collect();
        Self { parts }
    }

    /// Returns the logarithm of the balance, which is positive if it favors side 1.
    pub(super) fn log(&self) -> f64 {
        self.parts.iter().map(|(_, size)| size).sum()
    }

    pub(super) fn better(&self) -> Option<usize> {
        (self.log().abs() >= MARGIN.ln()).then_some(usize::from(self.log() > 0.0))
    }

    /// Describes the difference that counts most for `side`.
    pub(super) fn main_advantage(&self, side: usize) -> Option<String> {
        let own = self
            .parts
            .iter()
            .filter(|(finding, _)| finding.better() == Some(side));
        let (finding, _) = own.max_by(|one, other| one.1.abs().total_cmp(&other.1.abs()))?;
        Some(finding.describe())
    }
}

/// Returns the CPU time per request of the nodes that `figure` stands for, on both sides together.
fn cpu_of_its_nodes(figure: &Figure) -> f64 {
    let nodes = match figure.finding.metric {
        Metric::LeaderCpu | Metric::TotalCpu => 1.0,
        Metric::FollowerCpu => 2.0,
        _ => 0.0,
    };
    nodes * (figure.rows[0].median + figure.rows[1].median)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balance<const N: usize>(figures: [(Metric, [f64; 2]); N]) -> Balance {
        Balance::of(&figures.map(|(metric, values)| Figure::steady(metric, values)))
    }

    #[test]
    fn twice_the_rate_outweighs_a_few_more_bytes() {
        let balance = balance([
            (Metric::Bytes, [100.0, 111.0]),
            (Metric::Rate, [500.0, 1000.0]),
        ]);
        assert_eq!(balance.better(), Some(1));
        assert_eq!(balance.main_advantage(1).unwrap(), "2.00x the rate");
        assert_eq!(balance.main_advantage(0).unwrap(), "1.11x fewer bytes sent");
    }

    #[test]
    fn a_followers_time_counts_by_its_share_of_all_nodes() {
        for (follower, better) in [([20.0, 10.0], None), ([300.0, 150.0], Some(1))] {
            let leader = (Metric::LeaderCpu, [300.0, 300.0]);
            assert_eq!(
                balance([leader, (Metric::FollowerCpu, follower)]).better(),
                better
            );
        }
    }

    #[test]
    fn many_more_bytes_outweigh_a_slightly_higher_rate() {
        let figures = [
            (Metric::Bytes, [1.0, 200.0]),
            (Metric::Rate, [100.0, 110.0]),
        ];
        assert_eq!(balance(figures).better(), Some(0));
    }
}
