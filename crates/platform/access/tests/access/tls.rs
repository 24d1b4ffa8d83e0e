//! TLS handshakes with CA-signed certificates, self-signed certificates and shared secrets.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use sqlrep_access::{Acceptor, Connector, Identity, Trust};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["db.test".to_owned()]).unwrap();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params
}

fn authority() -> Issuer {
    let mut params = params("authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn identity(&self, name: &str, certificate: &str, key: &KeyPair) -> Identity {
        Identity::Files {
            certificate: self.write(&format!("{name}.pem"), certificate),
            key: self.write(&format!("{name}.key"), &key.serialize_pem()),
        }
    }

    /// Issues a certificate for server authentication only, as most CAs do.
    fn signed(&self, name: &str, issuer: &Issuer) -> Identity {
        let (mut params, key) = (params(name), KeyPair::generate().unwrap());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = params.signed_by(&key, issuer).unwrap();
        self.identity(name, &certificate.pem(), &key)
    }
}

fn trusting(authorities: &Path) -> Trust {
    Trust {
        authorities: Some(authorities.to_owned()),
        ..Trust::default()
    }
}

/// Performs a handshake and exchanges one byte in each direction.
async fn exchange(acceptor: &Acceptor, connector: &Connector, host: &str) -> Result<(), String> {
    let (near, far) = duplex(1 << 16);
    let server = async {
        let mut tls = acceptor.accept(far).await?;
        let byte = tls.read_u8().await?;
        tls.write_u8(byte + 1).await?;
        tls.flush().await
    };
    let client = async {
        let mut tls = connector.connect(host, near).await?;
        tls.write_u8(1).await?;
        tls.flush().await?;
        tls.read_u8().await
    };
    let (server, reply) = tokio::join!(server, client);
    server.map_err(|error| error.to_string())?;
    match reply {
        Ok(2) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[tokio::test(start_paused = true)]
async fn ca_signed_certificate_is_accepted_only_for_its_name() {
    let (files, issuer) = (Files::new(), authority());
    let root = files.write("root.pem", &issuer.pem());
    let server = files.signed("server", &issuer);
    let acceptor = Acceptor::new(server, None).unwrap();
    let connector = |trust| Connector::new(trust, None).unwrap();
    let right = connector(trusting(&root));
    exchange(&acceptor, &right, "db.test").await.unwrap();
    exchange(&acceptor, &right, "other.test").await.unwrap_err();
    let named = connector(Trust {
        server_name: Some("db.test".to_owned()),
        ..trusting(&root)
    });
    exchange(&acceptor, &named, "10.0.0.1").await.unwrap();
    let other = files.write("other.pem", &authority().pem());
    exchange(&acceptor, &connector(trusting(&other)), "db.test")
        .await
        .unwrap_err();
    let any = Trust {
        any: true,
        ..Trust::default()
    };
    exchange(&acceptor, &connector(any), "[::1]").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn mutual_tls_requires_a_trusted_client_certificate() {
    let (files, issuer) = (Files::new(), authority());
    let root = files.write("root.pem", &issuer.pem());
    let acceptor = |common_name: Option<&str>| {
        let clients = Trust {
            common_name: common_name.map(str::to_owned),
            ..trusting(&root)
        };
        Acceptor::new(files.signed("server", &issuer), Some(clients)).unwrap()
    };
    let connector = |own| Connector::new(trusting(&root), own).unwrap();
    let friend = connector(Some(files.signed("friend", &issuer)));
    let anonymous = connector(None);
    let stranger = connector(Some(files.signed("stranger", &authority())));
    exchange(&acceptor(None), &friend, "db.test").await.unwrap();
    exchange(&acceptor(Some("friend")), &friend, "db.test")
        .await
        .unwrap();
    for (common_name, caller) in [
        (None, &anonymous),
        (None, &stranger),
        (Some("ann"), &friend),
    ] {
        let result = exchange(&acceptor(common_name), caller, "db.test").await;
        result.unwrap_err();
    }
}

/// `openssl req -x509` creates a CA certificate, which all nodes can use as their own.
#[tokio::test(start_paused = true)]
async fn one_self_signed_certificate_serves_all_nodes() {
    let (files, issuer) = (Files::new(), authority());
    let own = files.identity("node", &issuer.pem(), issuer.key());
    let trust = trusting(&files.0.path().join("node.pem"));
    let acceptor = Acceptor::new(own.clone(), Some(trust.clone())).unwrap();
    let node = Connector::new(trust.clone(), Some(own)).unwrap();
    exchange(&acceptor, &node, "10.0.0.1").await.unwrap();
    let client = Connector::new(trust, None).unwrap();
    exchange(&acceptor, &client, "db.test").await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn renewed_certificate_is_reloaded_and_invalid_files_are_reported() {
    let (files, issuer) = (Files::new(), authority());
    let root = files.write("root.pem", &issuer.pem());
    let own = files.signed("server", &issuer);
    let acceptor = Acceptor::new(own.clone(), None).unwrap();
    let connector = Connector::new(trusting(&root), None).unwrap();
    exchange(&acceptor, &connector, "db.test").await.unwrap();
    let next = authority();
    files.write("root.pem", &next.pem());
    files.signed("server", &next);
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    exchange(&acceptor, &connector, "db.test").await.unwrap();

    let wrong = |certificate: &str, key: &str| {
        let identity = Identity::Files {
            certificate: files.write("wrong.pem", certificate),
            key: files.write("wrong.key", key),
        };
        let made = Acceptor::new(identity, None);
        made.unwrap_err().to_string()
    };
    let (good, key) = (issuer.pem(), issuer.key().serialize_pem());
    let crlf = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert!(wrong("", &key).contains("no certificate found"));
    assert!(wrong(&good, &good).contains("no private key found"));
    let other = KeyPair::generate().unwrap().serialize_pem();
    assert!(wrong(&good, &other).contains("doesn't match the key"));
    let identity = Identity::Files {
        certificate: files.write("dos.pem", &crlf(&good)),
        key: files.write("dos.key", &crlf(&key)),
    };
    assert!(Acceptor::new(identity, None).is_ok());
}

/// During a rotation, any two nodes may be one step apart.
#[tokio::test(start_paused = true)]
async fn nodes_authenticate_each_other_during_secret_rotation() {
    let files = Files::new();
    let (old, new) = ("correct horse battery", "staple by heart and hand");
    let [before, both, after, stranger] = [
        ("before", old.to_owned()),
        ("both", format!("{new}\r\n{old}\n\n")),
        ("after", new.to_owned()),
        ("stranger", format!("{new}?\n{old}?")),
    ]
    .map(|(name, text)| {
        let own = Identity::Secret(files.write(name, &text));
        let acceptor = Acceptor::new(own.clone(), Some(Trust::default())).unwrap();
        let connector = Connector::new(Trust::default(), Some(own)).unwrap();
        (acceptor, connector)
    });
    for (one, other, know) in [
        (&before, &both, true),
        (&both, &both, true),
        (&both, &after, true),
        (&before, &after, false),
        (&before, &stranger, false),
        (&both, &stranger, false),
        (&after, &stranger, false),
    ] {
        for (server, caller) in [(one, other), (other, one)] {
            let result = exchange(&server.0, &caller.1, "10.0.0.1").await;
            assert_eq!(result.is_ok(), know, "{result:?}");
        }
    }
}

/// Nodes with the same secret accept each other and reject all other peers.
#[tokio::test(start_paused = true)]
async fn shared_secret_replaces_certificates() {
    let files = Files::new();
    let sides = |name: &str, secret: &str| {
        let own = Identity::Secret(files.write(name, secret));
        let acceptor = Acceptor::new(own.clone(), Some(Trust::default())).unwrap();
        let connector = Connector::new(Trust::default(), Some(own)).unwrap();
        (acceptor, connector)
    };
    let one = sides("one", "correct horse battery\n");
    let same = sides("same", "\u{feff}correct horse battery\r\n");
    exchange(&one.0, &same.1, "10.0.0.1").await.unwrap();
    exchange(&same.0, &one.1, "node.test").await.unwrap();
    let other = sides("other", "correct horse batteries");
    exchange(&one.0, &other.1, "10.0.0.1").await.unwrap_err();
    exchange(&other.0, &one.1, "10.0.0.1").await.unwrap_err();
    for (text, expected) in [
        ("too short", "16 characters"),
        ("correct horse battery\ntoo short", "16 characters"),
        ("\n", "16 characters"),
        (&"correct horse battery\n".repeat(3), "3 lines"),
    ] {
        let invalid = Identity::Secret(files.write("unfit", text));
        let error = Acceptor::new(invalid, None).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("short") && !error.contains("horse"),
            "{error}"
        );
    }
}

#[test]
fn version_1_certificate_is_not_blamed_on_its_key() {
    let (files, key) = (Files::new(), KeyPair::generate().unwrap());
    let mut der = params("a").self_signed(&key).unwrap().der().to_vec();
    let version_3 = der.windows(5).position(|it| it == [0xa0, 3, 2, 1, 2]);
    der[version_3.unwrap() + 4] = 0;
    let text = BASE64_STANDARD.encode(der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    let error = Acceptor::new(files.identity("a", &pem, &key), None).unwrap_err();
    assert!(error.to_string().contains("version 3"), "{error}");
}
