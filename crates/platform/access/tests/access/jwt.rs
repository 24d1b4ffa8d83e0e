//! libSQL's tokens: key files, signatures and claims.

use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use sqlrep_access::JwtAccess::{ReadOnly, ReadWrite};
use sqlrep_access::JwtRejection::{Audience, Expired, Immature, Invalid, OtherNamespace};
use sqlrep_access::{AccessError, Credentials, JwtKeys};
use sqlrep_env::{Clock, SimulatedClock};
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;

/// Issues tokens without the library that verifies them.
struct Issuer(Ed25519KeyPair);

impl Issuer {
    fn new(seed: u8) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap())
    }

    fn public_key(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0.public_key())
    }

    fn token(&self, claims: &Value) -> String {
        let message = message("EdDSA", claims);
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(message.as_bytes()));
        format!("{message}.{signature}")
    }
}

/// Returns the signed part of a token.
fn message(algorithm: &str, claims: &Value) -> String {
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let header = json!({"alg": algorithm, "typ": "JWT"});
    format!("{}.{}", encode(&header), encode(claims))
}

struct Fixture {
    keys: JwtKeys,
    file: NamedTempFile,
    clock: Arc<SimulatedClock>,
}

fn load(text: &str) -> Result<Fixture, AccessError> {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let clock = Arc::new(SimulatedClock::counting());
    let keys = JwtKeys::read(file.path(), clock.clone())?;
    Ok(Fixture { keys, file, clock })
}

#[test]
fn claims_determine_the_access() {
    let issuer = Issuer::new(1);
    let Fixture { keys, clock, .. } = load(&issuer.public_key()).unwrap();
    let now = clock.wall().0 / 1000;
    let (own, other) = (json!({"ns": ["x", "default"]}), json!({"ns": ["x"]}));
    for (claims, expected) in [
        (json!({}), Ok(ReadWrite)),
        (json!({"a": "rw", "iat": now, "sub": "ann"}), Ok(ReadWrite)),
        (json!({"a": null, "p": null, "exp": null}), Ok(ReadWrite)),
        (json!({"a": "ro"}), Ok(ReadOnly)),
        (json!({"a": "roa"}), Err(Invalid)),
        (json!({"a": 1}), Err(Invalid)),
        (json!({"id": "default", "a": "ro"}), Ok(ReadOnly)),
        (json!({"id": "x"}), Err(OtherNamespace)),
        (json!({"p": {"ro": own, "rw": other}}), Ok(ReadOnly)),
        (json!({"p": {"roa": own}, "a": "rw"}), Ok(ReadOnly)),
        (json!({"p": {"ro": own, "rw": own}}), Ok(ReadWrite)),
        (json!({"p": {"rwa": own}}), Ok(ReadWrite)),
        (json!({"p": {"ddl": own}}), Ok(ReadWrite)),
        (json!({"p": {"rw": own}, "a": "ro"}), Ok(ReadOnly)),
        (json!({"p": {"rw": own}, "id": "x"}), Err(OtherNamespace)),
        (json!({"p": {"rw": other}}), Err(OtherNamespace)),
        (json!({"p": {"rw": {"tags": ["x"]}}}), Err(OtherNamespace)),
        (json!({"p": {}}), Err(OtherNamespace)),
        (json!({"aud": "mail"}), Err(Audience)),
        (json!({"exp": now + 10, "nbf": now + 30}), Ok(ReadWrite)),
        (json!({"exp": now}), Err(Expired)),
        (json!({"exp": -1.5}), Err(Expired)),
        (json!({"exp": "1"}), Err(Invalid)),
        (json!({"nbf": now + 90}), Err(Immature)),
        (json!({"nbf": "99999999999"}), Err(Invalid)),
    ] {
        let token = issuer.token(&claims);
        // The second result may come from the cache.
        let results = [keys.verify(&token), keys.verify(&token)];
        assert_eq!(results, [expected; 2], "{claims}");
    }
}

#[test]
fn only_an_ed25519_signature_of_a_known_key_is_accepted() {
    let issuer = Issuer::new(1);
    let keys = load(&issuer.public_key()).unwrap().keys;
    let read_only = issuer.token(&json!({"a": "ro"}));
    assert_eq!(keys.verify(&read_only), Ok(ReadOnly));
    let (_, signature) = read_only.rsplit_once('.').unwrap();
    let all = json!({});
    let symmetric = message("HS256", &all);
    let public = hmac::Key::new(hmac::HMAC_SHA256, issuer.0.public_key().as_ref());
    let tag = URL_SAFE_NO_PAD.encode(hmac::sign(&public, symmetric.as_bytes()));
    for token in [
        Issuer::new(2).token(&all),
        format!("{}.{signature}", message("EdDSA", &all)),
        format!("{}.", message("EdDSA", &all)),
        format!("{}.", message("none", &all)),
        format!("{symmetric}.{tag}"),
        "..".to_owned(),
        String::new(),
    ] {
        assert_eq!(keys.verify(&token), Err(Invalid), "{token}");
    }
}

#[tokio::test(start_paused = true)]
async fn cached_token_ends_when_it_expires_or_its_key_is_removed() {
    let (old, new) = (Issuer::new(1), Issuer::new(2));
    let both = format!("{}\n{}\n", new.public_key(), old.public_key());
    let Fixture { keys, file, clock } = load(&both).unwrap();
    let claims = json!({"exp": clock.wall().0 / 1000 + 100});
    let tokens = [old.token(&claims), new.token(&claims)];
    let verify = || tokens.each_ref().map(|token| keys.verify(token));
    assert_eq!(verify(), [Ok(ReadWrite); 2]);
    // An invalid file leaves the previous keys in effect.
    for text in [new.public_key(), String::new()] {
        std::fs::write(&file, text).unwrap();
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(verify(), [Err(Invalid), Ok(ReadWrite)]);
    }
    clock.jump(Duration::from_secs(100));
    assert_eq!(verify(), [Err(Invalid), Err(Expired)]);
}

#[test]
fn key_file_holds_pem_or_base64() {
    let generate = || rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let (first, second) = (generate(), generate());
    let issuer = Issuer(Ed25519KeyPair::from_pkcs8(&second.serialize_der()).unwrap());
    let pem = second.public_key_pem();
    for text in [
        pem.clone(),
        format!("{}\n{pem}", first.public_key_pem()).replace('\n', "\r\n"),
        format!("{}\n", issuer.public_key()),
        URL_SAFE.encode(issuer.0.public_key()),
    ] {
        let keys = load(&text).unwrap().keys;
        assert_eq!(keys.verify(&issuer.token(&json!({}))), Ok(ReadWrite));
    }
    let ecdsa = rcgen::KeyPair::generate().unwrap().public_key_pem();
    let certificate = pem.replace("PUBLIC KEY", "CERTIFICATE");
    for (text, expected) in [
        ("\n".to_owned(), "is empty"),
        (second.serialize_pem(), "private key"),
        (ecdsa, "invalid key"),
        (format!("{pem}{certificate}"), "invalid key"),
        (URL_SAFE_NO_PAD.encode([1; 31]), "invalid key"),
        (pem.repeat(17), "more than 16 keys"),
    ] {
        let error = load(&text).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn jwt_is_distinguished_from_a_password() {
    let token = Issuer::new(1).token(&json!({}));
    assert!(JwtKeys::is_jwt(&token) && Credentials::from_token(&token).is_none());
    assert!(!JwtKeys::is_jwt("ann:a.b.c"));
    assert!(!JwtKeys::is_jwt(&URL_SAFE.encode("ann:a.b.c")));
}
