//! TLS for servers and clients. Certificates are reloaded when their files change, which doesn't
//! affect established connections.

use crate::expiry::Expiry;
use crate::identity::LoadedIdentity;
use crate::trust::CertificateVerifier;
use crate::watched::Watched;
use crate::{AccessError, Trust, certificates, secret};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use sqlrep_env::UnixMillis;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The only ALPN protocol that the server offers.
const HTTP: &[u8] = b"http/1.1";

/// Returns whether the first byte of a connection starts a TLS handshake record.
#[must_use]
pub const fn begins_tls(first: u8) -> bool {
    first == 0x16
}

/// The source of this endpoint's certificate and private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A certificate file and a key file, both in PEM format.
    Files {
        /// Path of the certificate chain, with the leaf certificate first.
        certificate: PathBuf,
        /// Path of the private key.
        key: PathBuf,
    },
    /// A file with a secret shared by all nodes, from which the certificate and the key are
    /// derived. During a rotation, the second line holds the previous secret.
    Secret(PathBuf),
}

impl Identity {
    fn files(&self) -> Vec<PathBuf> {
        match self {
            Self::Files { certificate, key } => vec![certificate.clone(), key.clone()],
            Self::Secret(path) => vec![path.clone()],
        }
    }

    fn read(&self) -> Result<LoadedIdentity, AccessError> {
        match self {
            Self::Files { certificate, key } => Ok(LoadedIdentity {
                chain: certificates::certificates(certificate)?,
                key: certificates::key(key)?,
                secrets: Vec::new(),
            }),
            Self::Secret(path) => secret::load_identity(path),
        }
    }

    fn mismatch(&self, error: &rustls::Error) -> AccessError {
        match self {
            Self::Files { certificate, key } => AccessError::Content {
                path: certificate.clone(),
                what: match error {
                    rustls::Error::InvalidCertificate(why) => format!(
                        "the certificate is not a valid X.509 version 3 certificate ({why}); \
                         issue it again, with a subjectAltName"
                    ),
                    _ => format!(
                        "the certificate doesn't match the key in {}: {error}",
                        key.display()
                    ),
                },
            },
            Self::Secret(_) => tls_error(error),
        }
    }
}

/// Returns the cryptography provider. `ring` builds in seconds with just a C compiler. The provider
/// that rustls prefers adds post-quantum key exchange, but takes minutes to build.
#[expect(deprecated, reason = "ring lacks only post-quantum key exchange")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn tls_error(error: impl std::fmt::Display) -> AccessError {
    AccessError::Tls(format!("failed to set up TLS: {error}"))
}

fn watched_files(own: Option<&Identity>, trust: Option<&Trust>) -> Vec<PathBuf> {
    let own = own.into_iter().flat_map(Identity::files);
    let trusted = trust.and_then(|trust| trust.authorities.clone());
    own.chain(trusted).collect()
}

/// TLS configuration of a client-facing port.
#[derive(Clone)]
pub struct Tls {
    /// Performs the server side of handshakes.
    pub acceptor: Arc<Acceptor>,
    /// Whether plaintext connections are accepted too, for use while clients migrate to TLS.
    pub plain_too: bool,
}

impl Tls {
    /// Returns whether every client must present a trusted certificate.
    #[must_use]
    pub fn authenticates(&self) -> bool {
        self.acceptor.verifies_clients() && !self.plain_too
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls")
            .field("plain_too", &self.plain_too)
            .finish_non_exhaustive()
    }
}

/// The server side of TLS.
pub struct Acceptor {
    config: Watched<(Arc<ServerConfig>, Option<Expiry>)>,
    verifies_clients: bool,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Acceptor")
    }
}

impl Acceptor {
    /// Creates an acceptor that presents the certificate of `own`. If `clients` is set, every
    /// client must present a certificate that this policy accepts (mutual TLS).
    ///
    /// # Errors
    ///
    /// Fails if a file can't be read or is invalid, or if the certificate doesn't match the key.
    pub fn new(own: Identity, clients: Option<Trust>) -> Result<Self, AccessError> {
        let files = watched_files(Some(&own), clients.as_ref());
        let verifies_clients = clients.as_ref().is_some_and(|trust| !trust.any);
        let build = move || server_config(&own, clients.as_ref());
        Ok(Self {
            config: Watched::new(files, build)?,
            verifies_clients,
        })
    }

    /// Returns whether a handshake requires a trusted certificate from the client.
    #[must_use]
    pub const fn verifies_clients(&self) -> bool {
        self.verifies_clients
    }

    /// Performs the handshake with a client.
    ///
    /// # Errors
    ///
    /// Fails if the client doesn't use TLS, isn't trusted, or disconnects.
    pub async fn accept<S>(&self, stream: S) -> io::Result<server::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.config.current().await.0.clone();
        TlsAcceptor::from(config).accept(stream).await
    }

    /// Returns the time until the certificate expires, unless it is derived from a secret.
    #[must_use]
    pub fn seconds_until_expiry(&self, now: UnixMillis) -> Option<f64> {
        Some(self.config.get().1.as_ref()?.seconds_left(now))
    }

    /// Returns a message if the certificate has expired or is about to.
    #[must_use]
    pub fn expiry_warning(&self, now: UnixMillis) -> Option<String> {
        self.config.get().1.as_ref()?.warning(now)
    }

    /// Returns a message if the files have changed and are invalid.
    #[must_use]
    pub fn reload_failure(&self) -> Option<String> {
        self.config.failure()
    }
}

fn server_config(
    own: &Identity,
    clients: Option<&Trust>,
) -> Result<(Arc<ServerConfig>, Option<Expiry>), AccessError> {
    let loaded = own.read()?;
    let expiry = match own {
        Identity::Files { certificate, .. } => Expiry::of(certificate, &loaded.chain),
        Identity::Secret(_) => None,
    };
    let provider = provider();
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(trust) => {
            let verifier = CertificateVerifier::new(trust, Some(&loaded), provider, false)?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let config = builder.with_single_cert(loaded.chain, loaded.key);
    let mut config = config.map_err(|error| own.mismatch(&error))?;
    config.alpn_protocols = vec![HTTP.to_vec()];
    Ok((Arc::new(config), expiry))
}

/// The client side of TLS.
pub struct Connector {
    config: Watched<ClientConfig>,
    server_name: Option<ServerName<'static>>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Connector {
    /// Creates a connector that verifies servers according to `trust`. It presents the certificate
    /// of `own` to servers that request one.
    ///
    /// # Errors
    ///
    /// Fails if a file can't be read or is invalid, the certificate doesn't match the key, or the
    /// server name is invalid.
    pub fn new(trust: Trust, own: Option<Identity>) -> Result<Self, AccessError> {
        let server_name = trust.server_name.as_deref().map(name).transpose()?;
        let files = watched_files(own.as_ref(), Some(&trust));
        let use_system_roots = trust.authorities.is_none() && !trust.any;
        let build = move || client_config(&trust, own.as_ref(), use_system_roots);
        Ok(Self {
            config: Watched::new(files, build)?,
            server_name,
        })
    }

    /// Creates a connector that trusts the system's certificates and those in `file`.
    pub fn with_more_roots(file: PathBuf) -> Result<Self, AccessError> {
        let trust = Trust {
            authorities: Some(file),
            ..Trust::default()
        };
        let files = watched_files(None, Some(&trust));
        Ok(Self {
            config: Watched::new(files, move || client_config(&trust, None, true))?,
            server_name: None,
        })
    }

    /// Performs the handshake with the server at `host`. The server's certificate must be valid for
    /// `host`, or for [`Trust::server_name`] if that is set.
    ///
    /// # Errors
    ///
    /// Fails if the server doesn't use TLS, isn't trusted, or disconnects.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.config.current().await;
        self.handshake(host, config, stream).await
    }

    /// Like [`connect`](Self::connect), and negotiates `protocol` through ALPN.
    ///
    /// # Errors
    ///
    /// See [`connect`](Self::connect). Also fails if the server rejects the protocol.
    pub async fn connect_for<S>(
        &self,
        protocol: &[u8],
        host: &str,
        stream: S,
    ) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut config = ClientConfig::clone(&*self.config.current().await);
        config.alpn_protocols = vec![protocol.to_vec()];
        self.handshake(host, Arc::new(config), stream).await
    }

    async fn handshake<S>(
        &self,
        host: &str,
        config: Arc<ClientConfig>,
        stream: S,
    ) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let server_name = match &self.server_name {
            Some(name) => name.clone(),
            None => name(host).map_err(io::Error::other)?,
        };
        TlsConnector::from(config)
            .connect(server_name, stream)
            .await
    }

    /// Returns the current configuration, for clients that perform the handshake themselves.
    #[must_use]
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.get()
    }
}

/// Parses a host name or an IP address, which may be in brackets.
fn name(host: &str) -> Result<ServerName<'static>, AccessError> {
    let bare = host.trim_matches(['[', ']']).to_owned();
    ServerName::try_from(bare).map_err(|_| {
        AccessError::Tls(format!(
            "invalid TLS server name {host:?}: expected a DNS name or an IP address"
        ))
    })
}

fn client_config(
    trust: &Trust,
    own: Option<&Identity>,
    use_system_roots: bool,
) -> Result<ClientConfig, AccessError> {
    let provider = provider();
    let loaded = own.map(Identity::read).transpose()?;
    let verifier =
        CertificateVerifier::new(trust, loaded.as_ref(), provider.clone(), use_system_roots)?;
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let (Some(own), Some(loaded)) = (own, loaded) else {
        return Ok(builder.with_no_client_auth());
    };
    let config = builder.with_client_auth_cert(loaded.chain, loaded.key);
    config.map_err(|error| own.mismatch(&error))
}
