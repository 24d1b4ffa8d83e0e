//! Tests values that end with a newline, as a secret made with `echo VALUE | base64` does.

use super::*;
use crate::fake_cloud::{FakeCloud, lookup, response};

type Pairs<'a> = &'a [(&'a str, &'a str)];

const AZURE: Pairs<'_> = &[("type", "abs"), ("bucket", "backups")];

/// Reads from a destination, and returns its name and the parts of its requests that don't depend
/// on the time.
async fn requests(given: Pairs<'_>, variables: Pairs<'_>, end: &str) -> Vec<String> {
    let cloud = FakeCloud::new(
        |request| match request.head.uri.path().ends_with("/token") {
            true => response(200, r#"{"access_token": "bearer", "expires_in": "3600"}"#),
            false => response(404, ""),
        },
    );
    let given = given.iter();
    let given = Vec::from_iter(given.map(|(name, value)| (*name, format!("{value}{end}"))));
    let variables = |name: &str| lookup(variables)(name).map(|value| value + end);
    let destination = Destination::from_settings(&given, &variables).unwrap();
    let store = destination.with_clients(cloud.clients()).open().unwrap();
    assert_eq!(store.note("a").await.unwrap(), None);
    let mut seen = vec![store.name()];
    for request in cloud.take() {
        let signer = request.header("authorization").split([':', '/']).next();
        seen.push(format!("{} {signer:?} {:?}", request.line(), request.body));
    }
    seen
}

#[tokio::test]
async fn a_final_newline_changes_no_request() {
    let account = ("LITESTREAM_AZURE_ACCOUNT_NAME", "account");
    let azure_with = |more: Pairs<'static>| [AZURE, more].concat();
    let cases: [(Pairs<'_>, Pairs<'_>); 7] = [
        (AZURE, &[account, ("LITESTREAM_AZURE_ACCOUNT_KEY", "a2V5")]),
        (AZURE, &[account, ("LITESTREAM_AZURE_SAS_TOKEN", "sig=s")]),
        (
            &azure_with(&[
                ("account-name", "account"),
                ("account-key", "a2V5"),
                ("endpoint", "http://store.test"),
            ]),
            &[],
        ),
        (
            AZURE,
            &[
                account,
                ("AZURE_TENANT_ID", "tenant"),
                ("AZURE_CLIENT_ID", "client"),
                ("AZURE_CLIENT_SECRET", "hush"),
                ("AZURE_AUTHORITY_HOST", "https://login.test"),
            ],
        ),
        (
            &[("type", "gs"), ("bucket", "backups")],
            &[("STORAGE_EMULATOR_HOST", "store.test:9000")],
        ),
        (
            &[
                ("type", "s3"),
                ("bucket", "backups"),
                ("region", "eu-west-1"),
                ("endpoint", "http://store.test"),
                ("access-key-id", "id"),
                ("secret-access-key", "hush"),
                ("force-path-style", "true"),
                ("storage-class", "STANDARD_IA"),
                ("sse-kms-key-id", "kms"),
            ],
            &[],
        ),
        (
            &[("type", "s3"), ("bucket", "backups")],
            &[
                ("AWS_ACCESS_KEY_ID", "id"),
                ("AWS_SECRET_ACCESS_KEY", "hush"),
                ("AWS_ENDPOINT_URL", "http://store.test"),
            ],
        ),
    ];
    for (given, variables) in cases {
        let expected = requests(given, variables, "").await;
        assert_eq!(requests(given, variables, "\r\n").await, expected);
    }
}

#[test]
fn a_newline_within_a_name_is_rejected() {
    for (kind, name) in [
        ("abs", "account-name"),
        ("abs", "bucket"),
        ("abs", "endpoint"),
        ("gs", "bucket"),
        ("s3", "endpoint"),
    ] {
        let given = [("type", kind), ("bucket", "backups"), (name, "one\ntwo")];
        let given = given.map(|(name, value)| (name, value.to_owned()));
        let variables = lookup(&[("LITESTREAM_AZURE_ACCOUNT_NAME", "account")]);
        let error = Destination::from_settings(&given, &variables).unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
    }
}

#[test]
fn an_sftp_login_is_trimmed_but_its_path_is_not() {
    let given = [
        ("type", "sftp"),
        ("host", "host:2222\n"),
        ("user", "ann\n"),
        ("path", "/srv/app "),
    ];
    let given = given.map(|(name, value)| (name, value.to_owned()));
    let destination = Destination::from_settings(&given, &|_| None).unwrap();
    assert_eq!(destination.to_string(), "sftp://ann@host:2222/srv/app ");
}
