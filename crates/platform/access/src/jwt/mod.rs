//! Authentication with libSQL's JSON Web Tokens (RFC 7519), which are signed with Ed25519.
//!
//! Verifying a signature takes longer than a simple query, and every request is authenticated. The
//! claims of verified tokens are therefore cached.
//!
//! Invariant: the cache belongs to one version of the key file, and a token's period of validity is
//! checked on every use. Removing a key or reaching `exp` thus affects cached tokens too.

mod claims;
mod keys;
mod outcome;

use crate::AccessError;
use crate::databases::DEFAULT_DATABASE;
use crate::watched::Watched;
use claims::Claims;
use jsonwebtoken::crypto::{CryptoProvider, rust_crypto};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
pub use outcome::JwtAccess;
pub use outcome::JwtRejection;
use ring::digest::{SHA256, digest};
use sqlrep_env::{Clock, Lock};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, MutexGuard};

/// Maximum number of cached tokens. A full cache is emptied.
const CACHED_TOKENS_MAX: usize = 4096;

/// The public keys that verify clients' tokens.
pub struct JwtKeys {
    keys: Watched<KeySet>,
    clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for JwtKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JwtKeys")
    }
}

impl JwtKeys {
    /// Loads a file of Ed25519 public keys, which is reloaded whenever it changes. The keys are
    /// either PEM blocks, or lines of URL-safe base64.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, has no key, or contains anything but Ed25519 public keys.
    pub fn read(path: &Path, clock: Arc<dyn Clock>) -> Result<Self, AccessError> {
        // The library panics if an application enables a second provider without choosing one.
        if CryptoProvider::try_get_default().is_none() {
            // A failure means that another thread has just installed a provider.
            rust_crypto::DEFAULT_PROVIDER.install_default().ok();
        }
        let file = path.to_owned();
        let load = move || {
            Ok(KeySet {
                keys: keys::read(&file)?,
                verified: Lock::default(),
            })
        };
        Ok(Self {
            keys: Watched::new([path], load)?,
            clock,
        })
    }

    /// Returns a message if the file has changed and is invalid.
    #[must_use]
    pub fn reload_failure(&self) -> Option<String> {
        self.keys.failure()
    }

    /// Returns whether `token` is meant as a JWT rather than as
    /// [credentials](crate::Credentials::from_token), which contain a colon or are base64.
    #[must_use]
    pub fn is_jwt(token: &str) -> bool {
        token.contains('.') && !token.contains(':')
    }

    /// Returns the access to the default database that `token` grants at this moment.
    ///
    /// # Errors
    ///
    /// Returns the reason why the token grants no access.
    pub fn verify(&self, token: &str) -> Result<JwtAccess, JwtRejection> {
        self.verify_in(token, DEFAULT_DATABASE)
    }

    /// Like [`verify`](Self::verify), for any database.
    pub fn verify_in(&self, token: &str, database: &str) -> Result<JwtAccess, JwtRejection> {
        self.keys
            .get()
            .claims(token)?
            .access(database, self.clock.wall())
    }

    /// Checks that `token` grants the change feed of `database` at this moment.
    ///
    /// # Errors
    ///
    /// Returns the reason why the token doesn't grant the change feed.
    pub fn verify_changes_in(&self, token: &str, database: &str) -> Result<(), JwtRejection> {
        let claims = self.keys.get().claims(token)?;
        claims.access(database, self.clock.wall())?;
        let allowed = claims.allows_changes().then_some(());
        allowed.ok_or(JwtRejection::NoChanges)
    }
}

/// One version of the key file.
struct KeySet {
    keys: Vec<DecodingKey>,
    /// The tokens that these keys have verified. They are identified by their SHA-256 digests, so
    /// that the duration of a lookup reveals nothing about a token.
    verified: Lock<BTreeMap<Vec<u8>, Arc<Claims>>>,
}

impl KeySet {
    fn verified(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Arc<Claims>>> {
        self.verified.lock()
    }

    fn claims(&self, token: &str) -> Result<Arc<Claims>, JwtRejection> {
        let name = digest(&SHA256, token.as_bytes());
        if let Some(claims) = self.verified().get(name.as_ref()) {
            return Ok(claims.clone());
        }
        let claims = Arc::new(self.decode(token)?);
        let mut verified = self.verified();
        if verified.len() >= CACHED_TOKENS_MAX {
            verified.clear();
        }
        verified.insert(name.as_ref().to_vec(), claims.clone());
        Ok(claims)
    }

    /// Verifies the signature and parses the claims.
    fn decode(&self, token: &str) -> Result<Claims, JwtRejection> {
        // `Claims` checks the claims, because a cached token can expire too.
        let mut validation = Validation::new(Algorithm::EdDSA);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let decode = |key| jsonwebtoken::decode::<Claims>(token, key, &validation).ok();
        let decoded = self.keys.iter().find_map(decode);
        Ok(decoded.ok_or(JwtRejection::Invalid)?.claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use sqlrep_env::SimulatedClock;

    #[test]
    fn a_full_cache_makes_room_for_the_next_token() {
        let issuer = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let sign = |claims: &str| {
            let message = [r#"{"alg":"EdDSA"}"#, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
            let message = message.join(".");
            let signature = URL_SAFE_NO_PAD.encode(issuer.sign(message.as_bytes()));
            format!("{message}.{signature}")
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, URL_SAFE_NO_PAD.encode(issuer.public_key())).unwrap();
        let keys = JwtKeys::read(file.path(), Arc::new(SimulatedClock::counting())).unwrap();
        let keys = keys.keys.get();
        let claims = keys.claims(&sign("{}")).unwrap();
        let others =
            (1..CACHED_TOKENS_MAX).map(|number| (number.to_string().into(), claims.clone()));
        keys.verified().extend(others);
        assert!(keys.claims(&sign(r#"{"a":"ro"}"#)).is_ok());
        assert_eq!(keys.verified().len(), 1);
        assert!(keys.claims(&sign("{}")).is_ok());
    }
}
