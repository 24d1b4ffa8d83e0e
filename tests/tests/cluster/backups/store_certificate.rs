//! An object store whose certificate is self-signed.

use crate::harness::command::{program, run};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use sqlrep_access::{Acceptor, Identity};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// Rejects every request with an error that proves the handshake.
async fn serve(listener: TcpListener, acceptor: Acceptor) {
    let response =
        "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 7\r\n\r\nreached";
    loop {
        let stream = listener.accept().await.unwrap().0;
        let exchange = async {
            let (mut stream, mut header) = (acceptor.accept(stream).await?, Vec::new());
            while !header.ends_with(b"\r\n\r\n") {
                header.push(stream.read_u8().await?);
            }
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await
        };
        // The client rejects some handshakes, and abandons other requests at its first error.
        exchange.await.ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn self_signed_store_is_trusted_only_if_a_variable_names_its_certificate() {
    let files = tempfile::tempdir().unwrap();
    let [certificate, key, output] = ["cert", "key", "out"].map(|name| files.path().join(name));
    // As from `openssl req -x509`, the certificate is its own authority.
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pair = KeyPair::generate().unwrap();
    std::fs::write(&certificate, params.self_signed(&pair).unwrap().pem()).unwrap();
    std::fs::write(&key, pair.serialize_pem()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "s3://b/app?endpoint=https://{}",
        listener.local_addr().unwrap()
    );
    let own = certificate.clone();
    let acceptor = Acceptor::new(Identity::Files { certificate, key }, None).unwrap();
    tokio::spawn(serve(listener, acceptor));
    for (variable, expected) in [
        ("SSL_CERT_FILE", "reached"),
        ("AWS_CA_BUNDLE", "reached"),
        ("UNRELATED", "certificate"),
    ] {
        let mut command = program();
        command.args(["restore", "-o"]).arg(&output).arg(&url);
        command.envs([("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        command.env(variable, &own);
        let restore = run(command, "");
        assert!(restore.err.contains(expected), "{variable}: {restore:?}");
    }
}
