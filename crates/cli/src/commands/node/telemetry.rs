//! The `--otlp-*` flags, which configure the export of metrics to an OpenTelemetry collector.

use super::arguments::NodeArguments;
use super::security::identity;
use sqlrep_access::{Connector, Trust};
use sqlrep_otlp::Collector;
use sqlrep_server::MetricsExporter;
use std::sync::Arc;
use std::time::Duration;

/// The default of `--otlp-interval`, as in rqlite.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the metrics exporter, or `None` if `--otlp-endpoint` is not set.
pub(super) fn exporter(arguments: &NodeArguments) -> Result<Option<MetricsExporter>, String> {
    let (certificate, key) = (arguments.otlp_cert.as_ref(), arguments.otlp_key.as_ref());
    let identity = identity("otlp", certificate, key)?;
    let interval = arguments
        .otlp_interval
        .map_or(DEFAULT_INTERVAL, |period| period.0);
    if interval.is_zero() {
        return Err("--otlp-interval is 0; it must be positive".to_owned());
    }
    let Some(address) = &arguments.otlp_endpoint else {
        return Ok(None);
    };
    let trust = Trust {
        authorities: arguments.otlp_ca_cert.clone(),
        any: arguments.otlp_no_verify.unwrap_or(false),
        ..Trust::default()
    };
    let tls = match arguments.otlp_insecure {
        Some(true) if address.starts_with("https://") => {
            return Err("--otlp-insecure conflicts with an https:// --otlp-endpoint".to_owned());
        }
        Some(true) => None,
        _ => Some(Arc::new(
            Connector::new(trust, identity).map_err(|error| error.to_string())?,
        )),
    };
    let collector = Collector::new(address, tls);
    let collector = collector.map_err(|error| format!("--otlp-endpoint: {error}"))?;
    Ok(Some(MetricsExporter::new(collector, interval)))
}
