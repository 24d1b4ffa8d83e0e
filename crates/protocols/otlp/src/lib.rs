//! Exports a node's metrics to an OpenTelemetry collector, using OTLP over gRPC
//! (<https://opentelemetry.io/docs/specs/otlp/>).
//!
//! ```text
//!   metrics of /metrics ─► export request ─► Collector ─► MetricsService/Export, periodically
//! ```
//!
//! An unreachable or slow collector neither blocks the node nor makes it buffer data. All metrics
//! are cumulative totals or current values, so the next export makes up for a lost one.
//!
//! The caller supplies the metrics and the configuration.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]

mod collector;
mod error;
mod message;

pub use collector::Collector;
pub use error::OtlpError;
pub use message::Source;
