//! The security setup for one test run: a certificate authority, a server certificate and a user.

use crate::task::TaskResult;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use serde_json::json;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

pub(crate) const USER: &str = "app";

/// The password contains URL delimiters, to detect clients that fail to escape it.
pub(crate) const PASSWORD: &str = "not:a/simple@one";

/// The permissions that rqlite's and gorqlite's documentation require for a client that reads,
/// writes, backs up and loads.
const PERMISSIONS: [&str; 5] = ["query", "execute", "status", "backup", "load"];

pub(crate) struct Access {
    pub(crate) authority: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
    users: PathBuf,
}

impl Access {
    /// Writes the certificate, key and user files into `directory`.
    pub(crate) fn new(directory: &Path) -> TaskResult<Self> {
        let [authority, certificate, key] =
            signed().map_err(|error| format!("failed to generate certificates: {error}"))?;
        let users = json!([{"username": USER, "password": PASSWORD, "perms": PERMISSIONS}]);
        let write = |name: &str, text: String| {
            let path = directory.join(name);
            std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok::<_, String>(path)
        };
        Ok(Self {
            authority: write("authority.pem", authority)?,
            certificate: write("certificate.pem", certificate)?,
            key: write("key.pem", key)?,
            users: write("users.json", users.to_string())?,
        })
    }

    /// Returns the node flags that enable TLS and authentication. Plaintext connections are
    /// accepted too, because rqdb does not support TLS.
    pub(crate) fn flags(&self) -> Vec<String> {
        let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
        vec![
            flag("http-cert", &self.certificate),
            flag("http-key", &self.key),
            flag("auth", &self.users),
            "--tls-optional".to_owned(),
        ]
    }

    /// Returns the environment of a client test: the credentials, and the trusted authority under
    /// the variable names used by Python and Go, by requests, and by Node.js.
    pub(crate) fn environment(&self) -> [(&'static str, OsString); 5] {
        let authority = || self.authority.clone().into_os_string();
        [
            ("SSL_CERT_FILE", authority()),
            ("REQUESTS_CA_BUNDLE", authority()),
            ("NODE_EXTRA_CA_CERTS", authority()),
            ("CLIENT_USER", USER.into()),
            ("CLIENT_PASSWORD", PASSWORD.into()),
        ]
    }
}

/// Generates the authority's certificate, the server certificate and the server key, with all
/// extensions that strict clients require.
fn signed() -> Result<[String; 3], rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, "sqlrep test authority");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;

    let mut server = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    server.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    let server = server.signed_by(&key, &authority)?;
    Ok([authority.pem(), server.pem(), key.serialize_pem()])
}
