//! The keys of an encrypted store, for code that is built without the cipher.

use super::StoredFile;
use crate::error::BackupError;
use async_trait::async_trait;

/// The public keys of a store at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyState {
    /// The keys that decrypt, in the order of their file.
    pub all: Vec<String>,
    /// The key of new files.
    pub encrypting: String,
    /// A hash of all keys, regardless of their order. Nodes of different releases compare it.
    pub fingerprint: u64,
}

impl KeyState {
    /// Returns whether the first key waits for [`Keyring::approve`].
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.all.first() != Some(&self.encrypting)
    }
}

/// The keys of a store, which can change while it is open.
#[async_trait]
pub trait Keyring: Send + Sync {
    /// Returns the current keys.
    fn state(&self) -> KeyState;

    /// Returns why the current contents of the identity file aren't in effect, if they aren't.
    fn reload_failure(&self) -> Option<String>;

    /// Lets the first key encrypt, if the keys are still those of `state`. After the first call, no
    /// other key begins to encrypt without a further call.
    fn approve(&self, state: &KeyState);

    /// Returns the key that decrypts a file, or `None` if there is none or the header is damaged.
    async fn key_of(&self, file: StoredFile) -> Result<Option<String>, BackupError>;
}
