//! Reads certificates and private keys from PEM files.

use crate::{AccessError, text};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::Path;

fn invalid(path: &Path, what: &str) -> AccessError {
    AccessError::Content {
        path: path.to_owned(),
        what: what.to_owned(),
    }
}

/// Reads all certificates in a file, which must contain at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, AccessError> {
    let pem = text::read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(invalid(
            path,
            "no certificate found; expected PEM that begins with -----BEGIN CERTIFICATE-----",
        )),
        Err(_) => Err(invalid(path, "the file contains a malformed certificate")),
    }
}

pub(crate) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, AccessError> {
    let pem = text::read(path)?;
    if pem.contains("ENCRYPTED") {
        return Err(invalid(
            path,
            "the key is encrypted; remove its passphrase, for example with `openssl pkey -in \
             FILE`",
        ));
    }
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
        invalid(
            path,
            "no private key found; expected PEM such as -----BEGIN PRIVATE KEY-----",
        )
    })
}

pub(crate) fn roots(known: &[CertificateDer<'static>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // Skip old root certificates that can't be parsed, as browsers do.
    roots.add_parsable_certificates(known.iter().cloned());
    roots
}
