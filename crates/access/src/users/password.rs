//! Password hashing and constant-time verification, with a cache that avoids hashing a correct
//! password again.

use super::file::UserTable;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Argon2, PasswordHash};
use ring::hmac;
use sqlrep_env::Entropy;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use tokio::sync::Semaphore;

/// Maximum number of concurrent hash verifications, each of which takes 19 MiB.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Hashes a password for the users file, using Argon2id with the parameters that OWASP recommends.
///
/// # Panics
///
/// Never panics in practice, because any password can be hashed.
#[must_use]
pub fn hash_password(password: &str, entropy: &dyn Entropy) -> String {
    let salt = [entropy.next(), entropy.next()].map(u64::to_le_bytes);
    let hash: PasswordHash = Argon2::default()
        .hash_password_with_salt(password.as_bytes(), salt.as_flattened())
        .expect("hashing with a 16-byte salt can't fail");
    hash.to_string()
}

/// Verifies passwords and caches the correct ones.
pub(super) struct PasswordChecker {
    key: hmac::Key,
    /// For each user, an HMAC of the stored hash and the password that matched it.
    cache: Mutex<BTreeMap<String, hmac::Tag>>,
    hash_slots: Semaphore,
}

impl PasswordChecker {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let secret = [(); 4].map(|()| entropy.next().to_le_bytes());
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_flattened()),
            cache: Mutex::default(),
            hash_slots: Semaphore::new(CONCURRENT_HASHES_MAX),
        }
    }

    /// Returns whether `password` equals the value stored for `user`, without hashing it.
    pub(super) fn matches_stored(&self, table: &UserTable, user: &str, password: &str) -> bool {
        let known = table.user(user);
        let stored = known.map_or("", |user| user.password.as_str());
        self.is_same(stored, password) && known.is_some()
    }

    fn is_same(&self, stored: &str, password: &str) -> bool {
        let expected = hmac::sign(&self.key, stored.as_bytes());
        hmac::verify(&self.key, password.as_bytes(), expected.as_ref()).is_ok()
    }

    /// Returns whether `password` is correct for `user`. The check takes the same time whether or
    /// not the user exists.
    pub(super) async fn verify(&self, table: &UserTable, user: &str, password: &str) -> bool {
        let known = table.user(user);
        let stored = known.map(|user| user.password.as_str());
        let stored = stored.or_else(|| table.some_hash()).unwrap_or_default();
        if !stored.starts_with("$argon2") {
            return self.is_same(stored, password) && known.is_some();
        }
        let cache_input = [stored, password].join("\n");
        if known.is_some() && self.is_cached(user, &cache_input) {
            return true;
        }
        let _slot = self.hash_slots.acquire().await;
        // Another task may have verified the same password during the wait, which is common when a
        // client opens many connections at once.
        if known.is_some() && self.is_cached(user, &cache_input) {
            return true;
        }
        let is_correct = verify_hash(stored, password).await && known.is_some();
        if is_correct {
            let tag = hmac::sign(&self.key, cache_input.as_bytes());
            self.cache().insert(user.to_owned(), tag);
        }
        is_correct
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, hmac::Tag>> {
        // Poisoning is harmless: no update under this lock can panic halfway.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_cached(&self, user: &str, cache_input: &str) -> bool {
        let tag = self.cache().get(user).copied();
        tag.is_some_and(|tag| hmac::verify(&self.key, cache_input.as_bytes(), tag.as_ref()).is_ok())
    }
}

async fn verify_hash(stored: &str, password: &str) -> bool {
    let (stored, password) = (stored.to_owned(), password.to_owned());
    let verify = move || {
        let hash = PasswordHash::new(&stored);
        hash.is_ok_and(|hash| {
            let result = Argon2::default().verify_password(password.as_bytes(), &hash);
            result.is_ok()
        })
    };
    let result = tokio::task::spawn_blocking(verify).await;
    result.unwrap_or(false)
}
