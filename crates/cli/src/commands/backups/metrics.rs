//! The metrics of `sqlrep replicate`, in Prometheus's text format. A metric that Litestream also
//! has keeps Litestream's name and label, so that existing dashboards and alerts work.

use super::databases::wal_bytes;
use super::health::Health;
use futures_util::StreamExt;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use sqlrep_backup::{BackupError, ReplicateStatus};
use sqlrep_transport_tcp::binding::{self, ALL_INTERFACES};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Maximum number of connections that are served at a time. Others wait in the listen queue.
const CONNECTIONS_MAX: usize = 64;

/// Maximum lifetime of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay after a failure to accept a connection, such as a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The name, type and description of a metric, and the function that returns its value.
type Metric = (
    &'static str,
    &'static str,
    &'static str,
    fn(&Path, &ReplicateStatus) -> u64,
);

const METRICS: [Metric; 8] = [
    (
        "litestream_db_size",
        "gauge",
        "Size of the database file in bytes.",
        |path, _| path.metadata().map_or(0, |file| file.len()),
    ),
    (
        "litestream_wal_size",
        "gauge",
        "Size of the WAL file in bytes.",
        |path, _| wal_bytes(path),
    ),
    (
        "litestream_txid",
        "gauge",
        "Newest transaction in the backup.",
        |_, status| status.txid.0,
    ),
    (
        "litestream_sync_count",
        "counter",
        "Times that the backup was brought up to date or was found to be.",
        |_, status| status.syncs,
    ),
    (
        "litestream_sync_error_count",
        "counter",
        "Failed attempts to read the database, upload its changes or maintain the backup.",
        |_, status| status.errors,
    ),
    (
        "sqlrep_replicate_failing",
        "gauge",
        "1 if the latest attempt failed, otherwise 0.",
        |_, status| status.failing.is_some().into(),
    ),
    (
        "sqlrep_replicate_synced_timestamp_seconds",
        "gauge",
        "Unix time at which the backup was last up to date, or 0.",
        |_, status| status.synced_unix_ms.unwrap_or_default() / 1000,
    ),
    (
        "sqlrep_replicate_validations_total",
        "counter",
        "Successful validations of the backup.",
        |_, status| status.validations,
    ),
];

/// Listens on `HOST:PORT`, or on all interfaces for `:PORT`.
pub(super) async fn listen(address: &str) -> Result<TcpListener, BackupError> {
    let bound = match address.starts_with(':') {
        true => binding::listen(&format!("{ALL_INTERFACES}{address}")).await,
        false => binding::listen(address).await,
    };
    bound.map_err(|source| BackupError::Local {
        path: format!("failed to listen on addr {address}"),
        source,
    })
}

/// Serves `/metrics` for as long as the future is polled.
pub(super) async fn serve(listener: TcpListener, health: watch::Receiver<Health>) {
    let accept = || async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => break stream,
                Err(error) => tracing::warn!(%error, "failed to accept a connection for metrics"),
            }
            sleep(ACCEPT_RETRY_DELAY).await;
        }
    };
    futures_util::stream::repeat(())
        .then(|()| accept())
        .for_each_concurrent(CONNECTIONS_MAX, |stream| serve_one(stream, &health))
        .await;
}

async fn serve_one(stream: TcpStream, health: &watch::Receiver<Health>) {
    let service = service_fn(|request| {
        std::future::ready(Ok::<_, Infallible>(respond(&request, &health.borrow())))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
        tracing::debug!(%error, "failed to serve a request for metrics");
    }
}

fn respond(request: &Request<Incoming>, health: &Health) -> Response<String> {
    let (status, text) = match request.uri().path() {
        "/metrics" => (StatusCode::OK, render(health)),
        _ => (StatusCode::NOT_FOUND, "see /metrics\n".to_owned()),
    };
    let mut response = Response::new(text);
    *response.status_mut() = status;
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

fn render(health: &Health) -> String {
    let mut lines = Vec::new();
    for (name, kind, help, value) in METRICS {
        lines.push(format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        for ((path, destination), database) in &health.databases {
            let value = value(path, &database.status.borrow());
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            let (db, replica) = (escape(&path.to_string_lossy()), escape(destination));
            let labels = format!("db=\"{db}\",replica=\"{replica}\"");
            lines.push(format!("{name}{{{labels}}} {value}\n"));
        }
    }
    lines.concat()
}

/// Escapes the value of a label.
fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\\\");
    text.replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_end_its_label() {
        assert_eq!(escape("/a\\\"\n"), r#"/a\\\"\n"#);
    }

    #[test]
    fn the_manual_lists_every_metric() {
        let page = include_str!("../../../../../docs/migrating/litestream.md");
        for (name, ..) in METRICS {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
