//! Authentication and authorization with hashed and plaintext passwords.

use sqlrep_access::{Credentials, Permission, Users, hash_password};
use sqlrep_env::Env;
use std::time::Duration;
use tokio::time::Instant;

fn credentials(pair: &str) -> Option<Credentials> {
    Credentials::from_pair(pair)
}

async fn is_permitted(users: &Users, pair: &str, permission: Permission) -> bool {
    users.allow(credentials(pair).as_ref(), &[permission]).await
}

#[tokio::test(start_paused = true)]
async fn hashed_and_plaintext_passwords_are_verified() {
    let env = Env::real();
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |password: &str| {
        let hash = hash_password(password, &*env.entropy);
        let text = format!(
            r#"[{{"username":"ann","password":"{hash}","perms":["query"]}},
                {{"username":"bob","password":"a:b","perms":["all"]}},
                {{"username":"*","perms":["ready"]}}]"#
        );
        std::fs::write(&file, text).unwrap();
    };
    write("first");
    let users = Users::read(file.path(), &*env.entropy).unwrap();
    assert!(users.allow(None, &[Permission::Ready]).await);
    assert!(!users.allow(None, &[Permission::Query]).await);
    for _ in 0..2 {
        assert!(is_permitted(&users, "ann:first", Permission::Query).await);
        assert!(is_permitted(&users, "bob:a:b", Permission::Execute).await);
        assert!(!is_permitted(&users, "ann:second", Permission::Query).await);
        assert!(!is_permitted(&users, "*:", Permission::Query).await);
    }
    write("second");
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert!(is_permitted(&users, "ann:second", Permission::Query).await);
    assert!(!is_permitted(&users, "ann:first", Permission::Query).await);
}

/// The response time doesn't reveal whether the user, the password or the permission was wrong.
#[tokio::test(start_paused = true)]
async fn every_rejection_takes_the_minimum_time() {
    let env = Env::real();
    let file = tempfile::NamedTempFile::new().unwrap();
    let hash = hash_password("right", &*env.entropy);
    let text = format!(r#"[{{"username":"ann","password":"{hash}","perms":["query"]}}]"#);
    std::fs::write(&file, text).unwrap();
    let users = Users::read(file.path(), &*env.entropy).unwrap();
    assert!(is_permitted(&users, "ann:right", Permission::Query).await);
    for pair in ["ann:right", "ann:wrong", "eve:right"] {
        let started = Instant::now();
        assert!(!is_permitted(&users, pair, Permission::Load).await);
        assert!(started.elapsed() >= Duration::from_millis(200), "{pair}");
    }
}

#[test]
fn credentials_are_read_from_a_header_and_never_shown() {
    let ann = credentials("ann:a:b").unwrap();
    assert_eq!(
        Credentials::from_basic_header(ann.header().as_bytes()),
        credentials("ann:a:b")
    );
    assert_eq!(ann.header(), "Basic YW5uOmE6Yg==");
    for wrong in [
        "",
        "Basic",
        "Bearer YW5uOmE6Yg==",
        "Basic %%%",
        "Basic YQ==",
    ] {
        assert_eq!(Credentials::from_basic_header(wrong.as_bytes()), None);
    }
    assert_eq!(format!("{ann:?}"), "Credentials");
}

#[test]
fn token_is_plain_text_or_any_base64() {
    for token in ["é?:>a", "w6k/Oj5h", "w6k_Oj5h"] {
        assert_eq!(
            Credentials::from_token(token),
            credentials("é?:>a"),
            "{token}"
        );
    }
    let header = |text: &str| Credentials::from_bearer_header(text.as_bytes());
    assert_eq!(header("bearer ann:a"), credentials("ann:a"));
    assert_eq!(header("Bearer YW5uOmE="), credentials("ann:a"));
    for wrong in ["", "Bearer", "Bearer None", "Bearer YQ==", "Basic YW5uOmE="] {
        assert_eq!(header(wrong), None, "{wrong}");
    }
}

/// A missing optional permission is reported without the rejection delay.
#[tokio::test(start_paused = true)]
async fn optional_permissions_are_reported() {
    let env = Env::real();
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = r#"[{"username":"ann","password":"a","perms":["query"]}, {"username":"bob","password":"b","perms":["all"]},
        {"username":"*","perms":["ready"]}]"#;
    std::fs::write(&file, text).unwrap();
    let users = Users::read(file.path(), &*env.entropy).unwrap();
    let (needs, more) = ([Permission::Query], [Permission::Execute]);
    let given = async |pair: &str| {
        let given = users
            .allowed(credentials(pair).as_ref(), &needs, &more)
            .await;
        given.map(|given| given.len())
    };
    let started = Instant::now();
    assert_eq!(
        (given("ann:a").await, given("bob:b").await),
        (Some(0), Some(1))
    );
    assert_eq!(started.elapsed(), Duration::ZERO);
    assert_eq!((given("ann:b").await, given("").await), (None, None));
    let ready = [Permission::Ready];
    assert_eq!(
        users
            .allowed(None, &ready, &more)
            .await
            .map(|given| given.len()),
        Some(0)
    );
}

#[tokio::test(start_paused = true)]
async fn cached_authorization_does_not_apply_to_other_requests() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = r#"[{"username":"ann","password":"pw","perms":["query"]}]"#;
    std::fs::write(&file, text).unwrap();
    let users = Users::read(file.path(), &*Env::real().entropy).unwrap();
    let connection = sqlrep_access::AuthCache::default();
    let is_allowed = async |pair: &str, needs| {
        let header = Credentials::from_pair(pair)
            .map_or_else(String::new, |credentials| credentials.header());
        connection.allows(&users, header.as_bytes(), needs).await
    };
    let (query, execute): (&[_], &[_]) = (&[Permission::Query], &[Permission::Execute]);
    for (pair, needs) in [("ann:px", query), ("", query), ("ann:pw", execute)] {
        assert!(is_allowed("ann:pw", query).await && is_allowed("ann:pw", query).await);
        assert!(!is_allowed(pair, needs).await && !is_allowed(pair, needs).await);
    }
    assert!(is_allowed("ann:pw", query).await);
    std::fs::write(&file, text.replace("pw", "another")).unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    assert!(!is_allowed("ann:pw", query).await);
}

/// A starting node asks this for each request of a replicated user.
#[tokio::test]
async fn a_name_that_the_file_lacks_costs_no_hash() {
    let (env, file) = (Env::real(), tempfile::NamedTempFile::new().unwrap());
    let hash = hash_password("secret", &*env.entropy);
    let text = format!(r#"[{{"username":"ann","password":"{hash}","perms":["all"]}}]"#);
    std::fs::write(&file, text).unwrap();
    let users = Users::read(file.path(), &*env.entropy).unwrap();
    assert!(users.is_in_file(&credentials("ann:secret").unwrap()).await);
    assert!(!users.is_in_file(&credentials("ann:wrong").unwrap()).await);
    let other = credentials("bob:secret").unwrap();
    tokio::select! {
        biased;
        is_in_file = users.is_in_file(&other) => assert!(!is_in_file),
        () = std::future::ready(()) => panic!("the check waits for a hash"),
    }
}
