//! The measurements of one metric in one case.

use crate::http::REPLICATED;
use crate::modes::cluster::Measurement;
use crate::modes::verdict::{Finding, Metric};
use crate::report::{Row, short};

/// One metric of both sides.
pub(super) struct Figure {
    pub(super) rows: [Row; 2],
    pub(super) finding: Finding,
}

impl Figure {
    /// Returns `None` if there is no round, or if the platform lacks the metric.
    pub(super) fn of(metric: Metric, rounds: &[[Measurement; 2]]) -> Option<Self> {
        let value = |it: &Measurement| match metric {
            Metric::Rate => Some(it.applied_per_second()),
            Metric::Bytes => Some(it.wire_bytes()),
            Metric::LeaderCpu => it.cpu_us_of(0),
            Metric::FollowerCpu => Some(f64::midpoint(it.cpu_us_of(1)?, it.cpu_us_of(2)?)),
            Metric::TotalCpu => it.cpu_us(),
            Metric::CatchUp => Some(it.drain.as_secs_f64() * 1e3),
            Metric::MedianLatency => Some(it.slice.times.p50.as_secs_f64() * 1e3),
            Metric::TailLatency => Some(it.slice.times.p99.as_secs_f64() * 1e3),
        };
        let side = |side: usize| {
            rounds
                .iter()
                .map(|both| value(&both[side]))
                .collect::<Option<_>>()
        };
        let values: [Vec<f64>; 2] = [side(0)?, side(1)?];
        let ratios = values[0]
            .iter()
            .zip(&values[1])
            .map(|(a, b)| b / a)
            .collect();
        let (name, unit) = metric.label();
        (!rounds.is_empty()).then(|| Self {
            rows: values.map(|values| Row::of(name, REPLICATED, unit, &values)),
            finding: Finding::of(metric, ratios),
        })
    }

    pub(super) fn caption(&self) -> String {
        let (name, unit) = self.finding.metric.label();
        match self.finding.metric {
            Metric::Rate => format!("{name}{unit}"),
            Metric::CatchUp | Metric::MedianLatency | Metric::TailLatency => {
                format!("{name} ({unit})")
            }
            _ => format!("{name} ({unit}/request)"),
        }
    }

    /// Formats the ratio with its confidence interval.
    pub(super) fn format_ratio(&self) -> String {
        let ratio = short(self.finding.median);
        match self.finding.interval {
            Some((low, high)) => format!("{ratio} ({} to {})", short(low), short(high)),
            None => ratio,
        }
    }
}

#[cfg(test)]
impl Figure {
    /// Returns a figure whose sides have the same values in every round.
    pub(super) fn steady(metric: Metric, values: [f64; 2]) -> Self {
        let (name, unit) = metric.label();
        Self {
            rows: values.map(|value| Row::of(name, REPLICATED, unit, &[value])),
            finding: Finding::of(metric, vec![values[1] / values[0]; 12]),
        }
    }
}
