//! `/metrics` in the [Prometheus text
//! format](https://prometheus.io/docs/instrumenting/exposition_formats/).
//!
//! A metric whose name ends in `_total` is a counter, and any other scalar metric is a gauge. Names
//! get the prefix `sqlrep_`, and characters that Prometheus doesn't allow are replaced with `_`.

use crate::monitoring::change_feed::FeedReport;
use crate::response::{Response, plain};
use crate::router::Router;
use hyper::StatusCode;
use sqlrep_core::EntryId;
use sqlrep_env::{Env, memory};
use sqlrep_service::monitor::ProblemKind;
use sqlrep_service::{Histogram, Metric, MetricValue, Role};
use std::fmt::Write;

const ROLES: [(Role, &str); 5] = [
    (Role::Leader, "leader"),
    (Role::Follower, "follower"),
    (Role::Candidate, "candidate"),
    (Role::Learner, "learner"),
    (Role::Shutdown, "shutdown"),
];

/// Collects all metrics of a node.
pub(crate) fn collect(router: &Router) -> Vec<Metric> {
    let feed = FeedReport::of(router);
    let (status, queued) = (&router.api.admin.status(), router.queue.counts());
    let mut all = MetricList(Vec::with_capacity(128));
    // Raft's leader keeps its role without a quorum, but leads nothing.
    let own_role = match (status.role, &status.leader) {
        (Role::Leader, None) => Role::Candidate,
        (role, _) => role,
    };
    for (role, name) in ROLES {
        all.0.push(Metric {
            name: "raft_state".to_owned(),
            label: Some(("state", name)),
            value: MetricValue::Gauge(f64::from(u8::from(own_role == role))),
        });
    }
    let problems = super::problems::own(router);
    for kind in ProblemKind::ALL.iter().map(|kind| kind.name()) {
        let is_present = problems.iter().any(|problem| problem.kind == kind);
        all.0.push(Metric {
            name: "problem".to_owned(),
            label: Some(("kind", kind)),
            value: MetricValue::Gauge(f64::from(u8::from(is_present))),
        });
    }
    let (tls, now) = (router.api.options.tls.as_ref(), Env::real().clock.wall());
    if let Some(left) = tls.and_then(|tls| tls.acceptor.seconds_until_expiry(now)) {
        all.gauge("http_certificate_expiry_seconds", left);
    }
    all.gauge("raft_term", number(status.term.0));
    all.gauge("raft_voter", f64::from(u8::from(status.voter)));
    all.gauge("raft_members", number(status.members.len() as u64));
    all.index("raft_last_log_index", status.log.last);
    if let Some(committed) = status.log.committed {
        all.gauge("raft_commit_index", number(committed.0));
    }
    all.index("raft_applied_index", status.log.applied);
    all.index("raft_durable_index", status.log.durable);
    all.index("raft_purged_index", status.log.purged);
    all.gauge("raft_log_bytes", number(status.log.bytes));
    if let Some(contact) = status.last_contact {
        all.gauge("raft_last_contact_seconds", contact.as_secs_f64());
    }
    all.gauge("database_pages", f64::from(status.sqlite.pages));
    all.gauge("database_page_bytes", f64::from(status.sqlite.page_bytes));
    all.gauge(
        "database_version_bytes",
        number(status.sqlite.version_bytes),
    );
    if let Some(bytes) = memory::resident_of(std::process::id()) {
        all.gauge("memory_bytes", number(bytes));
    }
    all.gauge("uptime_seconds", status.uptime.as_secs_f64());
    let dropped_lines = sqlrep_service::logging::dropped_lines();
    all.named("logging_dropped_lines_total", number(dropped_lines));
    all.named("queue_waiting_requests", number(queued[0]));
    all.named("queue_failures_total", number(queued[1]));
    for (name, value) in feed.metrics() {
        all.named(name, value);
    }
    for (name, value) in &status.metrics {
        all.named(name, *value);
    }
    for (name, histogram) in &status.histograms {
        all.push(name.to_string(), MetricValue::Times(histogram.clone()));
    }
    all.0
}

/// Converts a count to a float, which is exact up to 2^53.
const fn number(count: u64) -> f64 {
    count as f64
}

struct MetricList(Vec<Metric>);

impl MetricList {
    fn push(&mut self, name: String, value: MetricValue) {
        self.0.push(Metric {
            name,
            label: None,
            value,
        });
    }

    fn gauge(&mut self, name: &str, value: f64) {
        self.push(name.to_owned(), MetricValue::Gauge(value));
    }

    fn index(&mut self, name: &str, entry: Option<EntryId>) {
        if let Some(entry) = entry {
            self.gauge(name, number(entry.index.0));
        }
    }

    /// Adds a counter or a gauge, depending on the name's suffix.
    fn named(&mut self, name: &str, value: f64) {
        let name = name.strip_prefix("sqlrep_").unwrap_or(name);
        let allowed = |c: char| {
            if c.is_ascii_alphanumeric() || c == ':' {
                c
            } else {
                '_'
            }
        };
        let name: String = name.chars().map(allowed).collect();
        let kind = match name.ends_with("_total") {
            true => MetricValue::Total,
            false => MetricValue::Gauge,
        };
        self.push(name, kind(value));
    }
}

pub(crate) fn handle(metrics: &[Metric]) -> Response {
    let mut out = Exposition(String::with_capacity(8192));
    let mut last = "";
    for metric in metrics {
        if metric.name != last {
            out.kind(metric);
            last = &metric.name;
        }
        out.metric(metric);
    }
    let mut response = plain(StatusCode::OK, out.0);
    response.headers_mut().insert(
        hyper::header::CONTENT_TYPE,
        hyper::header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"),
    );
    response
}

struct Exposition(String);

impl Exposition {
    fn kind(&mut self, metric: &Metric) {
        let name = &metric.name;
        let kind = match metric.value {
            MetricValue::Gauge(_) => "gauge",
            MetricValue::Total(_) => "counter",
            MetricValue::Times(_) => "histogram",
        };
        if let Some(help) = metric.help() {
            writeln!(self.0, "# HELP sqlrep_{name} {help}")
                .expect("writing to a String can't fail");
        }
        writeln!(self.0, "# TYPE sqlrep_{name} {kind}").expect("writing to a String can't fail");
    }

    fn line(&mut self, name: &str, value: impl std::fmt::Display) {
        writeln!(self.0, "sqlrep_{name} {value}").expect("writing to a String can't fail");
    }

    fn metric(&mut self, metric: &Metric) {
        let name = match metric.label {
            Some((key, value)) => format!("{}{{{key}=\"{value}\"}}", metric.name),
            None => metric.name.clone(),
        };
        match &metric.value {
            MetricValue::Times(times) => self.histogram(&name, times),
            MetricValue::Gauge(value) | MetricValue::Total(value) => match *value {
                value if value.is_nan() => self.line(&name, "NaN"),
                f64::INFINITY => self.line(&name, "+Inf"),
                f64::NEG_INFINITY => self.line(&name, "-Inf"),
                value => self.line(&name, value),
            },
        }
    }

    fn histogram(&mut self, name: &str, histogram: &Histogram) {
        for (bound, count) in histogram.bounds_seconds.iter().zip(&histogram.counts) {
            self.line(&format!("{name}_bucket{{le=\"{bound}\"}}"), count);
        }
        let all = histogram.counts.last().copied().unwrap_or(0);
        self.line(&format!("{name}_bucket{{le=\"+Inf\"}}"), all);
        self.line(&format!("{name}_sum"), histogram.sum_seconds);
        self.line(&format!("{name}_count"), all);
    }
}
