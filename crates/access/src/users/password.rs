//! Password hashing and constant-time verification, with a cache that avoids hashing a correct
//! password again.

use super::file::Book;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use argon2::{Argon2, PasswordHash};
use ring::hmac;
use sqlrep_env::Entropy;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use tokio::sync::Semaphore;

/// Maximum number of concurrent hash verifications, each of which takes 19 MiB.
const HASHED_AT_ONCE: usize = 2;

/// Hashes a password for the users file, using Argon2id with the parameters that OWASP recommends.
///
/// # Panics
///
/// Never panics in practice, because any password can be hashed.
#[must_use]
pub fn hashed(password: &str, entropy: &dyn Entropy) -> String {
    let salt = [entropy.next(), entropy.next()].map(u64::to_le_bytes);
    let hash: PasswordHash = Argon2::default()
        .hash_password_with_salt(password.as_bytes(), salt.as_flattened())
        .expect("hashing with a 16-byte salt can't fail");
    hash.to_string()
}

/// Verifies passwords and caches the correct ones.
pub(super) struct Checked {
    key: hmac::Key,
    /// For each user, an HMAC of the stored hash and the password that matched it.
    right: Mutex<BTreeMap<String, hmac::Tag>>,
    room: Semaphore,
}

impl Checked {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let secret = [(); 4].map(|()| entropy.next().to_le_bytes());
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_flattened()),
            right: Mutex::default(),
            room: Semaphore::new(HASHED_AT_ONCE),
        }
    }

    /// Returns whether `password` equals the value stored for `user`, without hashing it.
    pub(super) fn is_shown(&self, book: &Book, user: &str, password: &str) -> bool {
        let known = book.user(user);
        let stored = known.map_or("", |user| user.password.as_str());
        self.is_same(stored, password) && known.is_some()
    }

    fn is_same(&self, stored: &str, password: &str) -> bool {
        let expected = hmac::sign(&self.key, stored.as_bytes());
        hmac::verify(&self.key, password.as_bytes(), expected.as_ref()).is_ok()
    }

    /// Returns whether `password` is correct for `user`. The check takes as long if the user
    /// doesn't exist.
    pub(super) async fn is_right(&self, book: &Book, user: &str, password: &str) -> bool {
        let known = book.user(user);
        let stored = known.map(|user| user.password.as_str());
        let stored = stored.or_else(|| book.some_hash()).unwrap_or_default();
        if !stored.starts_with("$argon2") {
            return self.is_same(stored, password) && known.is_some();
        }
        let both = [stored, password].join("\n");
        if known.is_some() && self.was_right(user, &both) {
            return true;
        }
        let _room = self.room.acquire().await;
        // Another task may have verified the same password during the wait, which is common when a
        // client opens many connections at once.
        if known.is_some() && self.was_right(user, &both) {
            return true;
        }
        let right = verified(stored, password).await && known.is_some();
        if right {
            let tag = hmac::sign(&self.key, both.as_bytes());
            self.right().insert(user.to_owned(), tag);
        }
        right
    }

    fn right(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, hmac::Tag>> {
        // Poisoning is harmless: no update under this lock can panic halfway.
        self.right.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn was_right(&self, user: &str, both: &str) -> bool {
        let tag = self.right().get(user).copied();
        tag.is_some_and(|tag| hmac::verify(&self.key, both.as_bytes(), tag.as_ref()).is_ok())
    }
}

async fn verified(stored: &str, password: &str) -> bool {
    let (stored, password) = (stored.to_owned(), password.to_owned());
    let verify = move || {
        let hash = PasswordHash::new(&stored);
        hash.is_ok_and(|hash| {
            let verified = Argon2::default().verify_password(password.as_bytes(), &hash);
            verified.is_ok()
        })
    };
    let verified = tokio::task::spawn_blocking(verify).await;
    verified.unwrap_or(false)
}
