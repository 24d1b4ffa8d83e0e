//! Verification of peer certificates.
//!
//! A certificate is accepted if a trusted certificate authority (CA) signed it, or if it is itself
//! one of the trusted CA certificates. The latter supports the self-signed certificates from
//! `openssl req -x509`, which act as their own CA.
//!
//! A certificate is also accepted, regardless of its host name, if it has this node's own public
//! key, or a key that is derived from or signed by one of this node's shared secrets.
//!
//! Each node uses one certificate for both incoming and outgoing connections, so a server
//! certificate is accepted from a client too.

use crate::identity::LoadedIdentity;
use crate::{AccessError, certificates};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use std::path::PathBuf;
use std::sync::Arc;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

/// Policy for accepting peer certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// File of trusted CA certificates. With `None`, servers are verified against the operating
    /// system's CAs, and a client must present this node's own certificate.
    pub authorities: Option<PathBuf>,
    /// Accept any certificate. The connection is encrypted, but the peer is not authenticated.
    pub any: bool,
    /// The name that a server's certificate must be valid for. With `None`, the host name of the
    /// connection is used.
    pub server_name: Option<String>,
    /// The common name that the certificate's subject must have.
    pub common_name: Option<String>,
}

/// A certificate verifier that implements a [`Trust`] policy.
#[derive(Debug)]
pub(crate) struct CertificateVerifier {
    named: Vec<CertificateDer<'static>>,
    /// This endpoint's own public keys: the key in its certificate, and the keys derived from its
    /// secrets.
    own: Vec<Vec<u8>>,
    /// Certificates of the shared secrets. A certificate signed by one of them is trusted like this
    /// node's own.
    secrets: RootCertStore,
    roots: Arc<RootCertStore>,
    /// Standard verifier for client certificates. `None` if no CA is configured.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    any: bool,
    common_name: Option<String>,
    provider: Arc<CryptoProvider>,
}

fn certificate_error(cause: CertificateError) -> Error {
    Error::InvalidCertificate(cause)
}

fn read(certificate: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(certificate).map_err(|_| certificate_error(CertificateError::BadEncoding))
}

/// Returns the certificate's DER-encoded `SubjectPublicKeyInfo`.
fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let read = read(certificate).ok()?;
    read.tbs_certificate()
        .subject_public_key_info()
        .to_der()
        .ok()
}

/// Checks a certificate's validity period. A directly trusted certificate skips chain verification,
/// which normally does this.
fn check_validity_period(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let read = read(certificate)?;
    let validity = read.tbs_certificate().validity();
    let now_secs = now.as_secs();
    if now_secs < validity.not_before.to_unix_duration().as_secs() {
        return Err(certificate_error(CertificateError::NotValidYet));
    }
    if now_secs > validity.not_after.to_unix_duration().as_secs() {
        return Err(certificate_error(CertificateError::Expired));
    }
    Ok(())
}

impl CertificateVerifier {
    pub(crate) fn new(
        trust: &Trust,
        own: Option<&LoadedIdentity>,
        provider: Arc<CryptoProvider>,
        use_system_roots: bool,
    ) -> Result<Self, AccessError> {
        let mut named = match &trust.authorities {
            Some(path) => certificates::certificates(path)?,
            None => Vec::new(),
        };
        if use_system_roots {
            named.extend(rustls_native_certs::load_native_certs().certs);
        }
        let secrets = own.map_or(&[][..], |own| &own.secrets);
        let own = own.and_then(|own| own.chain.first()).into_iter();
        let own = own.chain(secrets).filter_map(public_key).collect();
        let secrets = certificates::roots(secrets);
        let roots = Arc::new(certificates::roots(&named));
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        Ok(Self {
            named,
            own,
            secrets,
            roots,
            clients: clients.ok(),
            any: trust.any,
            common_name: trust.common_name.clone(),
            provider,
        })
    }

    fn is_own(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
        let is_own_key = |key| self.own.contains(&key);
        public_key(certificate).is_some_and(is_own_key)
            || !self.secrets.is_empty()
                && self
                    .verify_chain(&self.secrets, certificate, &[], now)
                    .is_ok()
    }

    fn verify_chain(
        &self,
        roots: &RootCertStore,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
    }

    /// Checks that a certificate is signed by a trusted CA or is directly trusted.
    fn verify_trusted(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.any {
            return Ok(());
        }
        if self.is_own(certificate, now) || self.named.contains(certificate) {
            return check_validity_period(certificate, now);
        }
        self.verify_chain(&self.roots, certificate, intermediates, now)
    }

    fn verify_common_name(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let Some(wanted) = &self.common_name else {
            return Ok(());
        };
        let read = read(certificate)?;
        let found = read.tbs_certificate().subject().common_name();
        match found {
            Ok(Some(name)) if name.value() == wanted.as_str() => Ok(()),
            _ => Err(certificate_error(CertificateError::NotValidForName)),
        }
    }
}

/// Implements the signature checks that the client and server verifiers share.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls12_signature(message, certificate, signed, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            let algorithms = &self.provider.signature_verification_algorithms;
            algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_trusted(certificate, intermediates, now)?;
        if !self.any && !self.is_own(certificate, now) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        }
        self.verify_common_name(certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for CertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let as_client = |clients: &Arc<dyn ClientCertVerifier>| {
            let result = clients.verify_client_cert(certificate, intermediates, now);
            result.is_ok()
        };
        if !self.clients.as_ref().is_some_and(as_client) {
            self.verify_trusted(certificate, intermediates, now)?;
        }
        self.verify_common_name(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
