//! Password hashing and constant-time verification, with a cache that avoids hashing a correct
//! password again.

use super::file::UserTable;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Argon2, Params, PasswordHash};
use ring::hmac;
use sqlrep_env::{Entropy, Lock};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum number of concurrent hash verifications, each of which takes 19 MiB.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Number of cached passwords at which the cache is emptied, because removed users stay in it.
const CACHED_MAX: usize = 200_000;

/// The start of a hash with the lowest cost that Argon2 allows.
const CHEAP_HASH: &str = "$argon2id$v=19$m=8,t=1,p=1$";

/// Hashes a password for the users file, using Argon2id with the parameters that OWASP recommends.
///
/// # Panics
///
/// Never panics in practice, because any password can be hashed.
#[must_use]
pub fn hash_password(password: &str, entropy: &dyn Entropy) -> String {
    hash_with(&Argon2::default(), password, entropy)
}

/// Returns a password and its hash. Nobody can guess 128 random bits, so the hash is a cheap one,
/// and thousands of users can log in at once after a restart.
pub(super) fn generate_password(entropy: &dyn Entropy) -> (String, String) {
    let password = format!("{:016x}{:016x}", entropy.next(), entropy.next());
    let cheapest = Params::new(8, 1, 1, None).expect("these are Argon2's minimums");
    let hash = hash_with(&cheapest.into(), &password, entropy);
    (password, hash)
}

fn hash_with(argon2: &Argon2<'_>, password: &str, entropy: &dyn Entropy) -> String {
    let salt = [entropy.next(), entropy.next()].map(u64::to_le_bytes);
    let hash: PasswordHash = argon2
        .hash_password_with_salt(password.as_bytes(), salt.as_flattened())
        .expect("hashing with a 16-byte salt can't fail");
    hash.to_string()
}

/// Verifies passwords and caches the correct ones.
pub(super) struct PasswordChecker {
    key: hmac::Key,
    /// For each user, an HMAC of the stored hash and the password that matched it.
    cache: Lock<BTreeMap<String, hmac::Tag>>,
    hash_slots: Semaphore,
}

impl PasswordChecker {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let secret = [(); 4].map(|()| entropy.next().to_le_bytes());
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_flattened()),
            cache: Lock::default(),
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
        let _slot = match stored.starts_with(CHEAP_HASH) {
            true => None,
            false => Some(self.hash_slots.acquire().await),
        };
        // Another task may have verified the same password during the wait, which is common when a
        // client opens many connections at once.
        if known.is_some() && self.is_cached(user, &cache_input) {
            return true;
        }
        let is_correct = verify_hash(stored, password).await && known.is_some();
        if is_correct {
            let tag = hmac::sign(&self.key, cache_input.as_bytes());
            let mut cache = self.cache();
            if cache.len() >= CACHED_MAX {
                cache.clear();
            }
            cache.insert(user.to_owned(), tag);
        }
        is_correct
    }

    /// Like [`hash_password`], within the limit for concurrent hashes.
    pub(super) async fn hash(
        &self,
        password: String,
        entropy: Arc<dyn Entropy>,
    ) -> Result<String, String> {
        let _slot = self.hash_slots.acquire().await;
        let hash = tokio::task::spawn_blocking(move || hash_password(&password, &*entropy)).await;
        hash.map_err(|error| format!("failed to hash the password: {error}"))
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, hmac::Tag>> {
        self.cache.lock()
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

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_env::SimulatedEntropy;

    #[tokio::test]
    async fn a_full_cache_makes_room_for_the_next_user() {
        let entropy = SimulatedEntropy::new(1);
        let checker = PasswordChecker::new(&entropy);
        let tag = hmac::sign(&checker.key, b"");
        *checker.cache() = (0..CACHED_MAX)
            .map(|user| (user.to_string(), tag))
            .collect();
        let (password, hash) = generate_password(&entropy);
        let users = serde_json::json!([{"username": "ann", "password": hash, "perms": ["all"]}]);
        let table = UserTable::parse(&users.to_string()).unwrap();
        assert!(checker.verify(&table, "ann", &password).await);
        assert!(!checker.verify(&table, "ann", "wrong").await);
        assert_eq!(Vec::from_iter(checker.cache().keys()), ["ann"]);
    }
}
