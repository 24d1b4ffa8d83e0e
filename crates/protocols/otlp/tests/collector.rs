//! Exports to a collector that is implemented with tonic, with and without TLS.
#![allow(clippy::unwrap_used, reason = "an error fails the test")]

use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
};
use rcgen::{CertificateParams, KeyPair};
use sqlrep_access::{Connector, Trust};
use sqlrep_env::Env;
use sqlrep_otlp::{Collector, Source};
use sqlrep_service::{Metric, MetricValue};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tonic::{Request, Response, Status};

/// A collector that rejects the first request.
struct RejectsFirst(mpsc::UnboundedSender<ExportMetricsServiceRequest>);

#[async_trait::async_trait]
impl MetricsService for RejectsFirst {
    async fn export(
        &self,
        request: Request<ExportMetricsServiceRequest>,
    ) -> Result<Response<ExportMetricsServiceResponse>, Status> {
        let request = request.into_inner();
        let is_first = request.resource_metrics[0].scope_metrics[0].metrics[0].name == "sqlrep_m0";
        self.0.send(request).unwrap();
        match is_first {
            true => Err(Status::unavailable("starting up")),
            false => Ok(Response::new(ExportMetricsServiceResponse::default())),
        }
    }
}

/// Starts a collector for one connection. Returns its address and a channel with the requests that
/// it receives.
async fn collector(
    tls: Option<TlsAcceptor>,
) -> (String, mpsc::UnboundedReceiver<ExportMetricsServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (received, requests) = mpsc::unbounded_channel();
    let (mut inner, outer) = duplex(4096);
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        match tls {
            None => copy_bidirectional(&mut stream, &mut inner).await,
            Some(tls) => {
                let mut stream = tls.accept(stream).await.unwrap();
                assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                copy_bidirectional(&mut stream, &mut inner).await
            }
        }
    });
    let one = futures_util::stream::iter([Ok::<DuplexStream, io::Error>(outer)]);
    let service = MetricsServiceServer::new(RejectsFirst(received));
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, one));
    (address, requests)
}

/// Creates a self-signed certificate for 127.0.0.1, and also writes it to `ca.pem` in `directory`.
#[expect(deprecated, reason = "the product uses the same crypto provider")]
fn self_signed_acceptor(directory: &Path) -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    std::fs::write(directory.join("ca.pem"), certificate.pem()).unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let provider = Arc::new(ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key);
    let mut config = config.unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

async fn export_three_times(certificate: Option<&Path>) {
    let (address, mut requests) = collector(certificate.map(self_signed_acceptor)).await;
    let tls = certificate.map(|directory| {
        let trust = Trust {
            authorities: Some(directory.join("ca.pem")),
            ..Trust::default()
        };
        Arc::new(Connector::new(trust, None).unwrap())
    });
    let collector = Collector::new(&address, tls).unwrap();
    let source = Source {
        node: "db-0".to_owned(),
        release: "1".to_owned(),
        since_unix_ms: 5,
    };
    let sent = std::cell::Cell::new(0);
    let measure = || {
        let metric = Metric {
            name: format!("m{}", sent.replace(sent.get() + 1)),
            label: None,
            value: MetricValue::Gauge(1.5),
        };
        vec![metric]
    };
    let clock = Env::real().clock;
    let received = async {
        for number in 0..3 {
            let message = requests.recv().await.unwrap();
            let metric = &message.resource_metrics[0].scope_metrics[0].metrics[0];
            assert_eq!(metric.name, format!("sqlrep_m{number}"));
        }
    };
    tokio::select! {
        never = collector.follow(Duration::from_millis(5), &source, &*clock, measure) => match never {},
        () = received => {}
    }
}

#[tokio::test]
async fn export_continues_after_a_rejected_request() {
    export_three_times(None).await;
}

#[tokio::test]
async fn export_works_over_tls_with_a_trusted_certificate() {
    let directory = tempfile::tempdir().unwrap();
    export_three_times(Some(directory.path())).await;
}

#[test]
fn invalid_addresses_are_rejected() {
    for wrong in ["", "http://", "ftp://a:1", "a b:1", "https://a:1"] {
        let error = Collector::new(wrong, None).unwrap_err().to_string();
        assert!(error.contains("HOST:PORT"), "{wrong}: {error}");
    }
}
