//! Periodically exports the metrics that `/metrics` reports to an OpenTelemetry collector.

use sqlrep_env::Env;
use sqlrep_node::Node;
use sqlrep_otlp::{Collector, Source};
use std::time::Duration;

/// The destination and schedule of the metrics export.
#[derive(Clone, Debug)]
pub struct MetricsExporter {
    collector: Collector,
    interval: Duration,
}

impl MetricsExporter {
    /// Returns an exporter that sends to `collector` once per `interval`, which must not be zero.
    #[must_use]
    pub fn new(collector: Collector, interval: Duration) -> Self {
        Self {
            collector,
            interval,
        }
    }

    /// Exports the metrics that `http` reports. Never returns.
    pub(crate) async fn run(&self, node: &Node, http: &sqlrep_http_api::Server) {
        let clock = Env::real().clock;
        let status = node.status();
        let uptime_ms = u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX);
        let source = Source {
            node: status.node.to_string(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            since_unix_ms: clock.wall().0.saturating_sub(uptime_ms),
        };
        let collect = || http.metrics();
        let export = self
            .collector
            .follow(self.interval, &source, &*clock, collect);
        match export.await {}
    }
}
