//! The gRPC client for a collector.

use crate::OtlpError;
use crate::message::{Source, message};
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use sqlrep_access::Connector;
use sqlrep_env::Clock;
use sqlrep_service::Metric;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

/// The default port of OTLP over gRPC.
const PORT: u16 = 4317;

/// Timeout for connecting, and for one export request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The ALPN identifier of HTTP/2, which gRPC servers require.
const HTTP_2: &[u8] = b"h2";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// An OpenTelemetry collector to which metrics are exported.
#[derive(Clone, Debug)]
pub struct Collector {
    endpoint: Endpoint,
    /// The TLS configuration, or `None` to connect without TLS.
    tls: Option<Arc<Connector>>,
}

impl Collector {
    /// Creates a client for `address`, which is `HOST:PORT`, `http://…` or `https://…`. An address
    /// without a scheme uses TLS if `tls` is given.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid, or if it starts with `https://` and `tls` is `None`.
    pub fn new(address: &str, tls: Option<Arc<Connector>>) -> Result<Self, OtlpError> {
        let invalid = || OtlpError::Address {
            address: address.to_owned(),
        };
        let full = match (address.contains("://"), &tls) {
            (true, _) => address.to_owned(),
            (false, Some(_)) => format!("https://{address}"),
            (false, None) => format!("http://{address}"),
        };
        let uri: Uri = full.parse().map_err(|_| invalid())?;
        let tls = match (uri.scheme_str(), tls) {
            (Some("http"), _) => None,
            (Some("https"), Some(tls)) => Some(tls),
            _ => return Err(invalid()),
        };
        if uri.host().is_none_or(str::is_empty) {
            return Err(invalid());
        }
        let endpoint = Endpoint::from(uri)
            .connect_timeout(TIMEOUT)
            .timeout(TIMEOUT);
        Ok(Self { endpoint, tls })
    }

    /// Calls `measure` once per `every`, and exports the result. Never returns.
    pub async fn follow(
        &self,
        every: Duration,
        source: &Source,
        clock: &dyn Clock,
        measure: impl Fn() -> Vec<Metric>,
    ) -> Infallible {
        let tls = self.tls.clone();
        let connect = tower::service_fn(move |uri: Uri| connect_stream(uri, tls.clone()));
        let channel = self.endpoint.connect_with_connector_lazy(connect);
        let mut client = MetricsServiceClient::new(channel);
        let mut is_failing = false;
        loop {
            tokio::time::sleep(every).await;
            let message = message(source, measure(), clock.wall().0);
            let sent = send(&mut client, message).await;
            // Log only the transitions between success and failure.
            match &sent {
                Err(error) if !is_failing => {
                    tracing::warn!(%error, "metrics export failed; retrying at the next interval")
                }
                Ok(()) if is_failing => {
                    tracing::warn!("metrics export to the OpenTelemetry collector has recovered")
                }
                _ => {}
            }
            is_failing = sent.is_err();
        }
    }
}

async fn send(
    client: &mut MetricsServiceClient<Channel>,
    message: ExportMetricsServiceRequest,
) -> Result<(), OtlpError> {
    let response = client.export(message).await;
    let response = response
        .map_err(|status| status_error(&status))?
        .into_inner();
    match response.partial_success {
        Some(part) if part.rejected_data_points > 0 => Err(OtlpError::Rejected(part.error_message)),
        _ => Ok(()),
    }
}

async fn connect_stream(
    uri: Uri,
    tls: Option<Arc<Connector>>,
) -> io::Result<TokioIo<Box<dyn Stream>>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(PORT))).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(TokioIo::new(Box::new(stream)));
    };
    let stream = tls.connect_for(HTTP_2, host, stream).await?;
    Ok(TokioIo::new(Box::new(stream)))
}

/// Converts a status to an error that includes all causes, because "transport error" alone explains
/// nothing.
fn status_error(status: &Status) -> OtlpError {
    let mut text = status.message().to_owned();
    let mut error = std::error::Error::source(status);
    while let Some(cause) = error {
        text = format!("{text}: {cause}");
        error = cause.source();
    }
    OtlpError::Rejected(text)
}
