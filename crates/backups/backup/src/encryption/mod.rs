//! Encrypts backup files in the format of [age](https://age-encryption.org/v1), one by one, so that
//! the `age` command turns them into an ordinary backup. Names and metadata files stay readable.
//!
//! Invariant: a file that can't be read because of the key is reported as [`BackupError::Key`], and
//! never as damaged or missing. A writer would otherwise replace the backup. Only a writer that can
//! read the newest file adds a snapshot because of such a file.

#[cfg(feature = "destinations")]
mod key;
#[cfg(feature = "destinations")]
mod range;
#[cfg(feature = "destinations")]
mod store;
#[cfg(feature = "destinations")]
mod stream;

#[cfg(feature = "destinations")]
pub use key::{BackupKey, generate_age_key};
#[cfg(feature = "destinations")]
pub use stream::decrypt_if_encrypted;
#[cfg(feature = "destinations")]
pub(crate) use stream::{check_key, decrypt_download};

use crate::error::BackupError;
use std::fmt::Display;

/// The start of every encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// The start of a file from `age --armor`, cut to the length of [`MAGIC`].
const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE ENCR";

/// Maximum size of the header of an encrypted file, which grows with the number of recipients.
#[cfg(feature = "destinations")]
pub(crate) const HEADER_BYTES_MAX: usize = 16 << 10;

/// Returns whether a file that begins with `start` is encrypted.
#[must_use]
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MAGIC) || start.starts_with(ARMOR_MAGIC)
}

fn reject_armor(file: &dyn Display, start: &[u8]) -> Result<(), BackupError> {
    let what = "it has age's ASCII armor, which isn't supported; decrypt it with age -d";
    match start.starts_with(ARMOR_MAGIC) {
        true => Err(key_error(file, what)),
        false => Ok(()),
    }
}

/// Fails if `file`, which begins with `start` and is read without a key, is encrypted.
pub(crate) fn reject_ciphertext(file: &dyn Display, start: &[u8]) -> Result<(), BackupError> {
    reject_armor(file, start)?;
    match is_encrypted(start) {
        true => Err(key_error(
            file,
            "it is encrypted; pass its key with --backup-key",
        )),
        false => Ok(()),
    }
}

/// Returns the error for a file that isn't encrypted, although there is a key.
#[cfg(feature = "destinations")]
fn plaintext_error(file: &dyn Display) -> BackupError {
    let what = "it isn't encrypted, but a key is set; omit the key, or use a new destination for \
                the encrypted backup";
    key_error(file, what)
}

fn key_error(file: &dyn Display, what: &str) -> BackupError {
    BackupError::Key {
        file: file.to_string(),
        what: what.to_owned(),
    }
}

#[cfg(feature = "destinations")]
fn damage_error(file: &dyn Display, cause: impl Display) -> BackupError {
    BackupError::Damaged {
        file: file.to_string(),
        source: sqlrep_ltx::LtxError::Invalid {
            what: format!("failed to decrypt it: {cause}"),
        },
    }
}
