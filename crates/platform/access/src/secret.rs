//! TLS between nodes based on a shared secret instead of certificate files.
//!
//! Every node derives the same signing key from the secret, and presents a certificate signed with
//! that key. A peer that authenticates with the same public key must know the secret. Anyone who
//! connects can see the public key and guess secrets offline, so short secrets are rejected, and
//! the key is derived with a password hash that makes each guess expensive.
//!
//! During a rotation the file holds two secrets, the new one first, and both are accepted. The node
//! presents the new key in a certificate signed by the old key, so nodes that have only the old
//! secret accept it too.
//!
//! Invariant: the key derivation never changes. Otherwise nodes of different releases could not
//! authenticate each other.

use crate::identity::LoadedIdentity;
use crate::{AccessError, text};
use argon2::Argon2;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use std::path::Path;

/// Minimum length of a secret. Shorter secrets can be guessed.
const CHARACTERS_MIN: usize = 16;

/// Maximum number of secrets in a file: the new one and the old one.
const SECRETS_MAX: usize = 2;

const SALT: &[u8] = b"sqlrep node secret 1";

/// The prefix that precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

/// Derives a certificate and a private key from the secrets in a file.
pub(crate) fn load_identity(path: &Path) -> Result<LoadedIdentity, AccessError> {
    let text = text::read(path)?;
    let secrets: Vec<&str> = lines(&text).map_err(|what| AccessError::Content {
        path: path.to_owned(),
        what,
    })?;
    let derived = secrets.into_iter().map(DerivedKey::new);
    let mut keys = derived.collect::<Result<Vec<_>, _>>()?;
    let own = keys.iter().map(|key| key.issue_for(key));
    let secrets = own.collect::<Result<Vec<_>, _>>()?;
    let signer = keys.pop().expect("the file has at least one secret");
    let (certificate, key) = match keys.pop() {
        None => (secrets[0].clone(), signer.der),
        Some(first) => (signer.issue_for(&first)?, first.der),
    };
    Ok(LoadedIdentity {
        chain: vec![certificate],
        key: key.into(),
        secrets,
    })
}

/// Parses and validates the secrets in a file, one per line.
fn lines(text: &str) -> Result<Vec<&str>, String> {
    let lines = text.lines().map(str::trim);
    let secrets: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    if secrets.len() > SECRETS_MAX {
        return Err(format!(
            "the file has {} lines; expected the secret, optionally followed by the previous \
             secret",
            secrets.len()
        ));
    }
    let is_short = |secret: &&str| secret.chars().count() < CHARACTERS_MIN;
    if secrets.is_empty() || secrets.iter().any(is_short) {
        return Err(format!(
            "a secret must have at least {CHARACTERS_MIN} characters; generate one with `umask \
             077; openssl rand -hex 32`"
        ));
    }
    Ok(secrets)
}

/// The key pair derived from one secret.
struct DerivedKey {
    pair: KeyPair,
    der: PrivatePkcs8KeyDer<'static>,
    params: CertificateParams,
}

fn tls_error(error: impl std::fmt::Display) -> AccessError {
    AccessError::Tls(format!(
        "failed to derive a certificate from the secret: {error}"
    ))
}

impl DerivedKey {
    fn new(secret: &str) -> Result<Self, AccessError> {
        let der = PrivatePkcs8KeyDer::from(key(secret).map_err(tls_error)?);
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, "sqlrep node");
        Ok(Self {
            pair: KeyPair::try_from(&der).map_err(tls_error)?,
            der,
            params,
        })
    }

    /// Issues a certificate for the key of `other`, which may be this key itself.
    fn issue_for(&self, other: &Self) -> Result<CertificateDer<'static>, AccessError> {
        let issuer = Issuer::from_params(&self.params, &self.pair);
        let signed = other.params.signed_by(&other.pair, &issuer);
        signed.map(Into::into).map_err(tls_error)
    }
}

fn key(secret: &str) -> Result<Vec<u8>, argon2::Error> {
    let mut key = PKCS8_PREFIX.to_vec();
    key.resize(PKCS8_PREFIX.len() + 32, 0);
    let (_, seed) = key.split_at_mut(PKCS8_PREFIX.len());
    Argon2::default().hash_password_into(secret.as_bytes(), SALT, seed)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the key derivation is stable.
    #[test]
    fn key_derivation_is_stable() {
        let key = key("0123456789abcdef").unwrap();
        let digits: String = key[PKCS8_PREFIX.len()..]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(
            digits,
            "eb553d12147ba54be11a3775fe889f295913728511bd6b298a9973c812a3c8ef"
        );
    }
}
