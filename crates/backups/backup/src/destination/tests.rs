//! Tests that URLs and configuration files are parsed correctly and never leak a secret.

mod whitespace;

use super::*;
use crate::secret::Secret;
use proptest::prelude::*;
use std::time::Duration;

fn variables(name: &str) -> Option<String> {
    let value = match name {
        "AWS_ACCESS_KEY_ID" => "AKIAEXAMPLE",
        "AWS_SECRET_ACCESS_KEY" | "PASSWORD" => "hush: #1",
        "LITESTREAM_AZURE_ACCOUNT_KEY" => "aHVzaA==",
        "GOOGLE_APPLICATION_CREDENTIALS" => "~/google.json",
        "HOME" => "/home/ann",
        "BUCKET" => "backups",
        _ => return None,
    };
    Some(value.to_owned())
}

fn destination(text: &str) -> Result<Destination, String> {
    Destination::parse(text, &variables).map_err(|error| error.to_string())
}

#[test]
fn litestream_urls_are_parsed() {
    for (url, name) in [
        ("/srv/backup", "/srv/backup"),
        ("file:///srv/backup", "/srv/backup"),
        ("s3://bucket/app/db", "s3://bucket/app/db"),
        (
            "s3://bucket.s3.eu-west-1.amazonaws.com/app",
            "s3://bucket/app",
        ),
        ("s3://bucket.localhost:9000/app", "s3://bucket/app"),
        ("s3://bucket.s3.fr-par.scw.cloud/app", "s3://bucket/app"),
        (
            "s3://bucket/app?endpoint=http://127.0.0.1:9000&forcePathStyle=true",
            "s3://bucket/app",
        ),
        ("gs://bucket/app", "gs://bucket/app"),
        ("sftp://ann@host/~/app/", "sftp://ann@host:22/~/app"),
        ("abs://account@container/app", "abs://account@container/app"),
        (
            "sftp://ann:hush@host/srv/a%20b",
            "sftp://ann@host:22/srv/a b",
        ),
        (
            "sftp://ann@[::1]:2222/srv?key-path=~/key",
            "sftp://ann@::1:2222/srv",
        ),
    ] {
        assert_eq!(
            destination(url)
                .map(|destination| destination.to_string())
                .as_deref(),
            Ok(name),
            "{url}"
        );
    }
}

#[test]
fn unsupported_urls_are_rejected_with_a_specific_error() {
    for (url, expected) in [
        ("webdav://host/path", "unsupported destination type webdav"),
        ("nats://host/bucket", "nats"),
        (
            "s3://arn:aws:s3:eu-west-1:1:accesspoint/name/path",
            "access points",
        ),
        (
            "s3://bucket/app?skip-verify=true",
            "skip-verify isn't supported",
        ),
        ("s3://bucket/app?sseCustomerKey=aHVzaA==", "32 bytes"),
        ("s3://bucket/app?sse-customer-algorithm=AES256", "missing"),
        ("s3://bucket/app?storage-class=GLACIER", "GLACIER_IR"),
        ("s3://bucket/app?part-size=6GiB", "part-size"),
        ("s3://bucket/app?concurrency=0", "concurrency"),
        ("s3://bucket/app?region=a/b", "invalid region"),
        ("s3://a%20b/app", "invalid bucket name"),
        ("s3://bucket/app?colour=blue", "unknown setting colour"),
        ("s3://bucket/app?endpoint=ftp://x", "http://"),
        ("sftp://host/srv", "missing setting user"),
        ("sftp://ann@host/srv?host-key=none", "ssh-ed25519"),
    ] {
        let error = destination(url).unwrap_err();
        assert!(error.contains(expected), "{url}: {error}");
    }
    let no_role = |name: &str| (name == "AWS_EC2_METADATA_DISABLED").then(|| "true".to_owned());
    let without = Destination::parse("s3://bucket/app", &no_role).unwrap();
    let without = without.open().unwrap_err().to_string();
    assert!(without.contains("AWS_ACCESS_KEY_ID"), "{without}");
}

#[test]
fn endpoints_default_to_https_unless_they_are_private() {
    for (given, expected) in [
        ("localhost:9000", "http://localhost:9000"),
        ("10.1.2.3:9000", "http://10.1.2.3:9000"),
        ("minio.example.com", "https://minio.example.com"),
        ("http://minio.example.com/", "http://minio.example.com"),
    ] {
        assert_eq!(url::endpoint(given).unwrap(), expected);
    }
    assert!(url::endpoint("http://ann:hush@host").is_err());
}

#[test]
fn debug_output_of_a_store_contains_no_credentials() {
    for url in [
        "s3://bucket/app",
        "abs://account@container/app",
        "sftp://ann:hush@host/srv",
    ] {
        let shown = format!("{:?}", destination(url).unwrap().open().unwrap());
        let keys = ["hush", "aHVzaA", "AKIA"];
        assert!(keys.iter().all(|key| !shown.contains(key)), "{shown}");
    }
}

const FILE: &str = "
access-key-id: 0123
levels: [{interval: 10s}, {interval: 1m30s}]
snapshot: {interval: 1h, retention: 48h}
dbs:
  - path: ~/app.db
    replicas:
      - url: s3://${BUCKET}/app
        secret-access-key: $PASSWORD
        sync-interval: 500ms
  - path: /srv/other.db
    replica: {type: sftp, host: 'host:2222', user: ann, password: \"${PASSWORD}\", path: srv/backup}
";

#[test]
fn configuration_maps_databases_to_destinations() {
    let config = Config::parse(FILE, &variables).unwrap();
    let app = config.database("/home/ann/app.db".as_ref()).unwrap();
    assert_eq!(app.place.to_string(), "s3://backups/app");
    assert_eq!(app.sync_interval, Some(Duration::from_millis(500)));
    assert_eq!(app.levels.merge, [10, 90].map(Duration::from_secs));
    assert_eq!(app.levels.keep, Duration::from_secs(48 * 3600));
    let other = config.database("/srv/other.db".as_ref()).unwrap();
    assert_eq!(other.place.to_string(), "sftp://ann@host:2222/~/srv/backup");
    let Kind::Sftp(login, _) = &other.place.kind else {
        panic!("{other:?}");
    };
    assert_eq!(login.password.as_ref().unwrap().reveal(), "hush: #1");
    config.check().unwrap();
    let shown = format!("{config:?} {login:?}");
    assert!(
        !shown.contains("hush") && shown.contains("a secret"),
        "{shown}"
    );
}

#[test]
fn invalid_configuration_is_rejected_with_a_specific_error() {
    for (text, expected) in [
        ("dbs: [{path: a}]", "no replica"),
        (
            "dbs: [{path: a, replicas: [{path: b}, {path: c}]}]",
            "several replicas",
        ),
        ("dbs: [{path: a, colour: b}]", "colour"),
        ("dbs: [{path: a, replica: {path: b, colour: c}}]", "colour"),
        (
            "dbs: [{path: a, replica: {path: b, age: {recipients: [x]}}}]",
            "age: recipient 1 is invalid",
        ),
        (
            "dbs: [{path: a, replica: {url: 'file:///b', path: c}}]",
            "not both",
        ),
        ("snapshot: {interval: soon}", "24h"),
        ("secret: hush\n  x: [", "line 2"),
        ("dbs: hush", "dbs must be a list"),
    ] {
        let error = Config::parse(text, &variables)
            .map(|_| ())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{text}: {error}"
        );
    }
    // An unsupported service must not prevent a restore, so only `check` rejects it.
    let config = Config::parse(
        "mcp-addr: ':9090'\ndbs: [{path: a, replica: {path: b}}]",
        &variables,
    )
    .unwrap();
    assert_eq!(config.databases.len(), 1);
    assert!(
        config
            .check()
            .unwrap_err()
            .to_string()
            .contains("mcp-addr isn't supported")
    );
}

#[test]
fn zero_or_disabled_retention_keeps_files_as_in_litestream() {
    let levels = |top: &str| {
        let text = format!("{top}\ndbs: [{{path: a, replica: {{path: b}}}}]");
        Config::parse(&text, &variables).map(|config| config.databases[0].levels.clone())
    };
    for zero in ["0", "0s", "0h"] {
        let kept = levels(&format!("l0-retention: {zero}")).unwrap();
        assert_eq!(kept.keep_changes, Duration::MAX);
        let kept = levels(&format!("snapshot: {{retention: {zero}}}")).unwrap();
        assert_eq!(kept.keep, Duration::MAX);
    }
    let deletes = |word: &str| levels(&format!("retention: {{enabled: {word}}}"));
    for word in ["false", "False", "FALSE", "no", "Off", "n"] {
        assert!(!deletes(word).unwrap().delete, "{word}");
    }
    assert!(deletes("True").unwrap().delete);
    assert!(deletes("flase").is_err());
}

#[test]
fn a_mistyped_url_or_configuration_shows_no_secret() {
    for url in [
        "sftp:/ann:hush@host/srv",
        " sftp://ann:hush@host/srv",
        "sftp+ssh://ann:hush@host/srv",
        "sftp://ann:x@hush/hush@host/srv",
        "sftp://ann:x@hush?hush@host/srv",
        "sftp://ann:x@hush#hush@host/srv",
        "s3://key:12/hush@bucket/app",
        "s3://bucket/app?secret-access-key:hush",
        "s3://bucket/app?secretAccessKey=x&hush",
        "abs://account@container/app?endpoint=https://host/?sig=hush",
    ] {
        let error = destination(url).unwrap_err();
        assert!(!error.contains("hush"), "{url}: {error}");
    }
    for replica in [
        "{path: 'sftp://ann:hush@host/srv'}",
        "{type: 'sftp://ann:hush@host/srv'}",
        "{type: sftp, user: ann, host: 'ann:hush@host:22'}",
        "{type: sftp, user: ann, host: host, password:hush}",
        "{type: sftp, user: ann, host: host, key-path: '-----BEGIN PRIVATE KEY-----hush'}",
    ] {
        let text = format!("dbs: [{{path: a, replica: {replica}}}]");
        let error = Config::parse(&text, &variables).unwrap_err().to_string();
        assert!(!error.contains("hush"), "{replica}: {error}");
    }
    let error = Config::parse("password=hush: x", &variables).unwrap_err();
    assert!(!error.to_string().contains("hush"), "{error}");
    let contents = |name: &str| name.starts_with("GOOGLE").then(|| "{hush}".to_owned());
    assert!(Destination::parse("gs://bucket/app", &contents).is_err());
    // An `@` is accepted where it can't be the remainder of a truncated password.
    destination("sftp://ann@host:22/srv/a@b").unwrap();
    destination("sftp://ann:p@ss@host/srv/a%40b").unwrap();
}

#[test]
fn secrets_that_a_server_quotes_are_removed_from_its_error() {
    let secrets = ["hush/hush", "?sv=1&sig=mum%2Bmum"].map(|text| Secret::new(text.to_owned()));
    let error = "x-amz-security-token:hush/hush, GET /a?sig=mum%2bmum&sv=1";
    let scrubbed = Secret::scrub(&secrets, error.into()).to_string();
    assert_eq!(scrubbed, "x-amz-security-token:***, GET /a?sig=***&sv=1");
}

proptest! {
    #[test]
    fn parsing_arbitrary_text_never_panics(text in "\\PC{0,60}|(s3|sftp|abs|gs)://[ -~]{0,40}|([a-z{}:,\\[\\]$\n -]{0,60})") {
        destination(&text).ok();
        Config::parse(&text, &variables).ok();
    }
}
