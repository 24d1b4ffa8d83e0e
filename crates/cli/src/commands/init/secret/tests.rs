//! Tests that damaged secrets are rejected, with and without a checksum.

use super::*;
use sqlrep_backup::{BackupKey, generate_age_key};

fn generate() -> ClusterSecret {
    let mut secret = ClusterSecret::generate(&Env::real(), "https://db1:4001".to_owned()).unwrap();
    secret.backup = Some(Backup {
        url: "s3://bucket/app".to_owned(),
        key: generate_age_key() + &generate_age_key(),
    });
    secret
}

fn refresh(secret: &mut ClusterSecret) {
    secret.users = Some(secret.users_file());
    secret.node_secret = "a secret that the operator has chosen\n".to_owned();
}

fn encode_json(json: &str) -> String {
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
}

/// The usual widths of a line. Only the last one is enough for an entry of the users file.
const WIDTHS: [usize; 5] = [64, 72, 76, 80, 100];

/// Returns the secrets that are accepted although they lack one line of `text`.
fn accepted_without_a_line(text: &str, widths: &[usize]) -> Vec<ClusterSecret> {
    let mut accepted = Vec::new();
    for &width in widths {
        for start in (0..text.len()).step_by(width) {
            let rest = text.get(start + width..).unwrap_or_default();
            accepted.extend(ClusterSecret::decode(&format!(
                "{}\n{rest}",
                &text[..start]
            )));
        }
    }
    accepted
}

#[test]
fn a_secret_survives_line_breaks_and_a_byte_order_mark() {
    let text = generate().encode();
    let wrapped = format!("\u{feff} {}\r\n{}\r\n", &text[..80], &text[80..]);
    let utf16 = wrapped.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in [wrapped.into_bytes(), utf16] {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(ClusterSecret::read(file.path()).unwrap().encode(), text);
    }
    for (text, fragment) in [(&text[..400], "incomplete"), (&text[1..], "begins with")] {
        assert!(
            ClusterSecret::decode(text)
                .err()
                .unwrap()
                .contains(fragment)
        );
    }
}

#[test]
fn a_secret_that_has_lost_a_line_is_rejected() {
    let mut secret = generate();
    refresh(&mut secret);
    secret
        .names
        .extend((0..30).map(|at| format!("db{at}.example.com")));
    assert_eq!(accepted_without_a_line(&secret.encode(), &WIDTHS).len(), 0);
}

#[test]
fn a_secret_without_a_checksum_may_have_rewritten_files() {
    let mut secret = generate();
    let retired = generate_age_key().replace("\nAGE-", "\n# AGE-");
    secret.backup.as_mut().unwrap().key += &retired;
    for users in [
        secret.users_file().replace('$', "\\u0024"),
        generate().users_file(),
    ] {
        secret.users = Some(users);
        let text = encode_json(&serde_json::to_string(&secret).unwrap());
        assert_eq!(ClusterSecret::decode(&text).unwrap().users, secret.users);
    }
}

#[test]
fn the_checksum_has_a_fixed_format() {
    assert_eq!(with_checksum(""), r#"{"checksum":"2d06800538d394c2","#);
}

#[test]
fn a_secret_without_a_checksum_works_unless_it_has_lost_a_line() {
    let identities = |secret: &ClusterSecret| {
        let keys = BackupKey::identities_in(secret.backup_key().unwrap());
        Vec::from_iter(keys.into_iter().map(|(public, _)| public))
    };
    let mut secret = generate();
    let new = serde_json::to_string(&secret).unwrap();
    let oldest = new.replace(r#","names":[],"users":null,"config":{}"#, "");
    assert_ne!(oldest, new);
    refresh(&mut secret);
    let refreshed = serde_json::to_string(&secret).unwrap();
    for (json, widths) in [
        (oldest, &WIDTHS[..]),
        (new, &WIDTHS[..]),
        (refreshed, &WIDTHS[..4]),
    ] {
        let text = encode_json(&json);
        let intact = ClusterSecret::decode(&text).unwrap();
        // The loss of a part of a comment is harmless.
        for mut accepted in accepted_without_a_line(&text, widths) {
            assert_eq!(identities(&accepted), identities(&intact));
            accepted.backup.as_mut().unwrap().key = intact.backup_key().unwrap().to_owned();
            assert_eq!(accepted.users, intact.users);
            assert_eq!(accepted.encode(), intact.encode());
        }
    }
}
