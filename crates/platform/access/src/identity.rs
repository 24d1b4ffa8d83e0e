//! A certificate chain and its private key, after they have been read.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// An [`Identity`] that has been loaded from its files.
pub(crate) struct LoadedIdentity {
    /// The certificate chain, with the leaf certificate first.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    /// A self-signed certificate for each shared secret, or empty if there is no secret. A peer
    /// proves that it knows a secret by presenting either the key of one of these certificates or a
    /// certificate signed by that key.
    pub(crate) secrets: Vec<CertificateDer<'static>>,
}
