//! Converts a node's metrics to an OTLP request. The metrics have the same names as in `/metrics`.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric as Series,
    NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use sqlrep_service::{Metric, MetricValue};

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The node that the metrics describe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The node's name.
    pub node: String,
    /// The version of sqlrep that the node runs.
    pub release: String,
    /// The time at which the node's counters started, in milliseconds since the Unix epoch.
    pub since_unix_ms: u64,
}

fn text(key: &str, value: &str) -> KeyValue {
    let value = any_value::Value::StringValue(value.to_owned());
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

/// The period that a data point covers, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
struct Span {
    start: u64,
    end: u64,
}

pub(crate) fn message(
    source: &Source,
    metrics: Vec<Metric>,
    now_unix_ms: u64,
) -> ExportMetricsServiceRequest {
    let span = Span {
        start: source.since_unix_ms.saturating_mul(NANOS_PER_MILLI),
        end: now_unix_ms.saturating_mul(NANOS_PER_MILLI),
    };
    let mut all: Vec<Series> = Vec::new();
    for metric in metrics {
        let next = series(metric, span);
        match all.last_mut() {
            // Metrics that differ only in their label become data points of one series.
            Some(last) if last.name == next.name => join(last, next),
            _ => all.push(next),
        }
    }
    let scope = ScopeMetrics {
        scope: Some(InstrumentationScope {
            name: "sqlrep".to_owned(),
            version: source.release.clone(),
            ..InstrumentationScope::default()
        }),
        metrics: all,
        ..ScopeMetrics::default()
    };
    let attributes = [
        ("service.name", "sqlrep"),
        ("service.instance.id", &source.node),
        ("service.version", &source.release),
    ];
    let resource = Resource {
        attributes: attributes.map(|(key, value)| text(key, value)).into(),
        ..Resource::default()
    };
    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(resource),
            scope_metrics: vec![scope],
            ..ResourceMetrics::default()
        }],
    }
}

fn join(series: &mut Series, more: Series) {
    if let (Some(Data::Gauge(all)), Some(Data::Gauge(more))) = (&mut series.data, more.data) {
        all.data_points.extend(more.data_points);
    }
}

fn series(metric: Metric, span: Span) -> Series {
    let help = metric.help().unwrap_or_default();
    let label = metric.label.map(|(key, value)| text(key, value));
    let number = |value| NumberDataPoint {
        attributes: label.iter().cloned().collect(),
        start_time_unix_nano: span.start,
        time_unix_nano: span.end,
        value: Some(Value::AsDouble(value)),
        ..NumberDataPoint::default()
    };
    let cumulative = AggregationTemporality::Cumulative.into();
    let data = match metric.value {
        MetricValue::Gauge(value) => Data::Gauge(Gauge {
            data_points: vec![number(value)],
        }),
        MetricValue::Total(value) => Data::Sum(Sum {
            data_points: vec![number(value)],
            aggregation_temporality: cumulative,
            is_monotonic: true,
        }),
        MetricValue::Times(times) => Data::Histogram(Histogram {
            data_points: vec![histogram(times, span)],
            aggregation_temporality: cumulative,
        }),
    };
    let unit = if metric.name.ends_with("_seconds") {
        "s"
    } else {
        ""
    };
    Series {
        name: format!("sqlrep_{}", metric.name),
        description: help,
        unit: unit.to_owned(),
        data: Some(data),
        ..Series::default()
    }
}

/// Converts Prometheus's cumulative bucket counts to OTLP's per-bucket counts.
fn histogram(times: sqlrep_service::Histogram, span: Span) -> HistogramDataPoint {
    let below = [0].into_iter().chain(times.counts.iter().copied());
    let counts = times.counts.iter().zip(below);
    HistogramDataPoint {
        start_time_unix_nano: span.start,
        time_unix_nano: span.end,
        count: times.counts.last().copied().unwrap_or(0),
        sum: Some(times.sum_seconds),
        bucket_counts: counts.map(|(to, below)| to.saturating_sub(below)).collect(),
        explicit_bounds: times.bounds_seconds,
        ..HistogramDataPoint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_counters_and_histograms_are_converted() {
        let gauge = |state: &'static str, value| Metric {
            name: "raft_state".to_owned(),
            label: Some(("state", state)),
            value: MetricValue::Gauge(value),
        };
        let metric = |name: &str, value| Metric {
            name: name.to_owned(),
            label: None,
            value,
        };
        let times = sqlrep_service::Histogram {
            bounds_seconds: vec![0.1, 1.0],
            counts: vec![3, 4, 9],
            sum_seconds: 12.5,
        };
        let metrics = vec![
            gauge("leader", 1.0),
            gauge("follower", 0.0),
            metric("queue_failures_total", MetricValue::Total(5.0)),
            metric("write_seconds", MetricValue::Times(times)),
        ];
        let source = Source {
            node: "db-0".to_owned(),
            release: "1".to_owned(),
            since_unix_ms: 1,
        };
        let sent = message(&source, metrics, 3);
        let [node] = &sent.resource_metrics[..] else {
            panic!("{sent:?}")
        };
        let [state, failures, writes] = &node.scope_metrics[0].metrics[..] else {
            panic!("{sent:?}")
        };
        assert_eq!(state.name, "sqlrep_raft_state");
        assert!(state.description.contains("role"), "{}", state.description);
        let Some(Data::Gauge(state)) = &state.data else {
            panic!("{sent:?}")
        };
        assert_eq!(state.data_points.len(), 2);
        assert_eq!(state.data_points[1].attributes, [text("state", "follower")]);
        assert!(matches!(&failures.data, Some(Data::Sum(sum)) if sum.is_monotonic));
        let Some(Data::Histogram(times)) = &writes.data else {
            panic!("{sent:?}")
        };
        let times = &times.data_points[0];
        assert_eq!((&times.bucket_counts[..], times.count), (&[3, 1, 5][..], 9));
        assert_eq!(
            (times.start_time_unix_nano, times.time_unix_nano),
            (1_000_000, 3_000_000)
        );
    }
}
