//! Reads Ed25519 public keys in the formats that libSQL's server accepts.

use crate::{AccessError, text};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use std::path::Path;

/// Maximum number of keys. An invalid token is checked against each of them.
const KEYS_MAX: usize = 16;

const KEY_BYTES: usize = 32;

/// The prefix that precedes an Ed25519 key in a `SubjectPublicKeyInfo` (RFC 8410).
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

const PEM_BEGIN: &str = "-----BEGIN";

const EXPECTED: &str = "expected Ed25519 public keys, either as PEM that begins with -----BEGIN \
    PUBLIC KEY-----, or as 32 bytes in URL-safe base64 on each line";

pub(super) fn read(path: &Path) -> Result<Vec<DecodingKey>, AccessError> {
    parse(&text::read(path)?).map_err(|what| AccessError::Content {
        path: path.to_owned(),
        what,
    })
}

fn parse(text: &str) -> Result<Vec<DecodingKey>, String> {
    if text.contains("PRIVATE KEY-----") {
        let advice = "the file contains a private key; extract its public key with `openssl pkey \
                      -in FILE -pubout`";
        return Err(advice.to_owned());
    }
    let keys = match text.contains(PEM_BEGIN) {
        true => from_pem(text),
        false => text.split_whitespace().map(from_base64).collect(),
    };
    match keys.ok_or_else(|| format!("the file contains an invalid key; {EXPECTED}"))? {
        keys if keys.is_empty() => Err(format!("the file is empty; {EXPECTED}")),
        keys if keys.len() > KEYS_MAX => Err(format!("the file has more than {KEYS_MAX} keys")),
        keys => Ok(keys),
    }
}

fn from_pem(text: &str) -> Option<Vec<DecodingKey>> {
    let keys = SubjectPublicKeyInfoDer::pem_slice_iter(text.as_bytes())
        .map(|block| from_bytes(block.ok()?.strip_prefix(&SPKI_PREFIX)?))
        .collect::<Option<Vec<_>>>()?;
    // The parser skips blocks of other types, such as certificates.
    (keys.len() == text.matches(PEM_BEGIN).count()).then_some(keys)
}

fn from_base64(line: &str) -> Option<DecodingKey> {
    from_bytes(&URL_SAFE_NO_PAD.decode(line.trim_end_matches('=')).ok()?)
}

fn from_bytes(key: &[u8]) -> Option<DecodingKey> {
    // Despite its name, the constructor takes the bare key.
    (key.len() == KEY_BYTES).then(|| DecodingKey::from_ed_der(key))
}
