//! Tests the choice of credentials and their protocols. Every request goes to a [`FakeCloud`].

use super::*;
use crate::fake_cloud::{FakeCloud, Received, lookup, response};
use object_store::client::HttpResponse;
use serde_json::json;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tempfile::TempDir;
use tokio::time::advance;

/// Overrides the test environment, which disables the instance metadata service.
const INSTANCE: [(&str, &str); 2] = [
    ("AWS_EC2_METADATA_DISABLED", "false"),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://instance.test/"),
];

fn in_an_hour() -> String {
    let now_ms = i64::try_from(SystemClock::start().wall().0).unwrap();
    Timestamp::from_millisecond(now_ms + 3_600_000)
        .unwrap()
        .to_string()
}

fn keys_json(id: &str) -> String {
    let keys = json!({
        "AccessKeyId": id, "SecretAccessKey": "hush", "Token": "session", "Expiration": in_an_hour()
    });
    keys.to_string()
}

/// Answers as the token services do. A key is named after its role or service. Stores are empty.
fn serve(request: &Received) -> HttpResponse {
    if let (Some(action), Some(role)) = (request.field("Action"), request.field("RoleArn")) {
        let body = format!(
            "<{action}Response xmlns=\"x\"><{action}Result><Credentials><AccessKeyId>{role}\
             </AccessKeyId><SecretAccessKey>hush</SecretAccessKey><SessionToken>session\
             </SessionToken><Expiration>{}</Expiration></Credentials></{action}Result>\
             <ResponseMetadata/></{action}Response>",
            in_an_hour()
        );
        return response(200, body);
    }
    let body = match request.head.uri.path() {
        "/latest/api/token" => "imds".to_owned(),
        "/latest/meta-data/iam/security-credentials/" => "web\n".to_owned(),
        "/latest/meta-data/iam/security-credentials/web" => keys_json("instance"),
        "/container" => keys_json("container"),
        "/impersonate" => json!({"accessToken": "account", "expireTime": in_an_hour()}).to_string(),
        path if path.ends_with("/token") => {
            json!({"access_token": "bearer", "expires_in": "3600"}).to_string()
        }
        _ => return response(404, ""),
    };
    response(200, body)
}

/// Reads from a destination, and returns the requests that this took.
async fn requests(url: &str, variables: &[(&str, &str)]) -> Result<Vec<Received>, String> {
    let cloud = FakeCloud::new(serve);
    let store = cloud.destination(url, variables).open();
    let note = store.map_err(|error| error.to_string())?.note("a").await;
    assert_eq!(note.map_err(|error| error.to_string())?, None);
    Ok(cloud.take())
}

/// Returns the id of the key that signed a request.
fn signer(request: &Received) -> &str {
    let credential = request.header("authorization").split_once("Credential=");
    credential.unwrap().1.split('/').next().unwrap()
}

fn write(directory: &TempDir, name: &str, text: &str) -> String {
    let path = directory.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn tests_run_without_metadata_services() {
    let variables = cloud_variables(&|_| None);
    let advice = "run the tests through cargo or .cargo/without-cloud";
    assert_eq!(variables(METADATA_VARIABLES[0]).expect(advice), "true");
    for name in &METADATA_VARIABLES[1..] {
        assert!(variables(name).expect(advice).ends_with("127.0.0.1:0"));
    }
}

#[test]
fn without_any_variable_the_metadata_services_are_chosen() {
    let none = |_: &str| None;
    let amazon = AmazonEnvironment::read(&none)
        .source(None, None, "r")
        .unwrap();
    let expected = "http://169.254.169.254";
    assert!(matches!(amazon, AmazonSource::Instance { endpoint, .. } if endpoint == expected));
    let google = GoogleAccess::find(&none).unwrap();
    assert!(matches!(google, GoogleAccess::Metadata(host) if host == "169.254.169.254"));
    let azure = AzureSource::find(&none).unwrap();
    let expected = "http://169.254.169.254/metadata/identity/oauth2/token?api-version=2018-02-01&";
    assert!(matches!(azure, AzureSource::Managed { url, .. } if url.starts_with(expected)));
}

#[tokio::test]
async fn aws_sources_are_tried_in_the_order_of_the_sdk() {
    let directory = TempDir::new().unwrap();
    let token = write(&directory, "token", "jwt\n");
    let keys = "[default]\naws_access_key_id=profile\naws_secret_access_key=hush";
    let file = write(&directory, "credentials", keys);
    let sources: [(&str, &[(&str, &str)]); 5] = [
        (
            "environment",
            &[
                ("AWS_ACCESS_KEY_ID", "environment\n"),
                ("AWS_SECRET_ACCESS_KEY", "hush"),
            ],
        ),
        (
            "web",
            &[
                ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
                ("AWS_ROLE_ARN", "web"),
            ],
        ),
        ("profile", &[("AWS_SHARED_CREDENTIALS_FILE", &file)]),
        (
            "container",
            &[
                (
                    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                    "http://127.0.0.1:0/container",
                ),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
            ],
        ),
        ("instance", &INSTANCE),
    ];
    for (first, (name, _)) in sources.iter().enumerate() {
        let variables = sources[first..]
            .iter()
            .flat_map(|(_, variables)| *variables);
        let variables: Vec<_> = variables.copied().collect();
        let sent = requests("s3://b/app?region=eu-west-1", &variables)
            .await
            .unwrap();
        let (store, before) = sent.split_last().unwrap();
        assert_eq!((signer(store), store.is_metadata), (*name, false));
        match (*name, before) {
            ("environment" | "profile", []) => {}
            ("web", [sts]) => {
                assert_eq!(sts.line(), "POST https://sts.eu-west-1.amazonaws.com/");
                assert_eq!(sts.field("WebIdentityToken").unwrap(), "jwt");
                assert_eq!(store.header("x-amz-security-token"), "session");
            }
            ("container", [agent]) => {
                assert_eq!(
                    (agent.header("authorization"), agent.is_metadata),
                    ("jwt", true)
                );
            }
            ("instance", [session, _, keys]) => {
                assert_eq!(session.line(), "PUT http://instance.test/latest/api/token");
                assert_eq!(
                    (keys.header("x-aws-ec2-metadata-token"), keys.is_metadata),
                    ("imds", true)
                );
            }
            _ => panic!("{name} took {} requests", before.len()),
        }
        let own = "s3://b/app?access-key-id=own&secret-access-key=hush";
        assert_eq!(signer(&requests(own, &variables).await.unwrap()[0]), "own");
    }
}

const CONFIG: &str = "\u{feff}# Saved on Windows.\r
[default]\r
region = eu-north-1 ; Stockholm\r
aws_access_key_id = overridden\r
[profile chained]\r
role_arn = outer\r
source_profile = inner\r
external_id = 'id#1'\r
services = local\r
[services local]\r
s3 =\r
  endpoint_url = http://store.test\r
[profile  inner]\r
role_arn = inner\r
source_profile = default\r
[profile ec2]\r
role_arn = from-instance\r
credential_source = Ec2InstanceMetadata\r
[profile process]\r
credential_process = echo '{\"AccessKeyId\": \"process\", \"SecretAccessKey\": \"hush\"}'\r
[profile failing]\r
credential_process = echo hush && exit 3\r
[profile sso]\r
sso_session = company\r
[profile loop]\r
role_arn = a\r
source_profile = back\r
[profile back]\r
role_arn = b\r
source_profile = loop\r
[profile half]\r
aws_secret_access_key = hush\r
";

#[cfg(unix)]
#[tokio::test]
async fn profiles_provide_keys_roles_regions_and_endpoints() {
    let directory = TempDir::new().unwrap();
    write(&directory, ".aws/config", CONFIG);
    let keys = "[default]\n  AWS_ACCESS_KEY_ID = \"base\"\n  aws_secret_access_key = hush\n";
    // Windows PowerShell saves files in UTF-16.
    let units = [0xfeff].into_iter().chain(keys.encode_utf16());
    let bytes: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    std::fs::write(directory.path().join(".aws/credentials"), bytes).unwrap();
    let home = directory.path().to_str().unwrap();
    let with = async |profile| {
        let variables = [
            ("HOME", home),
            ("AWS_PROFILE", profile),
            INSTANCE[0],
            INSTANCE[1],
        ];
        requests("s3://b/app", &variables).await
    };
    let sent = with("").await.unwrap();
    assert_eq!(
        sent[0].line(),
        "GET https://b.s3.eu-north-1.amazonaws.com/app/a"
    );
    assert_eq!(signer(&sent[0]), "base");

    let sent = with("chained").await.unwrap();
    assert_eq!(
        sent.iter().map(signer).collect::<Vec<_>>(),
        ["base", "inner", "outer"]
    );
    assert_eq!(sent[1].field("ExternalId").unwrap(), "id#1");
    assert_eq!(sent[2].line(), "GET http://store.test/b/app/a");

    assert_eq!(
        signer(with("ec2").await.unwrap().last().unwrap()),
        "from-instance"
    );
    assert_eq!(signer(&with("process").await.unwrap()[0]), "process");
    for (profile, expected) in [
        ("failing", "credential_process failed: exit status: 3"),
        ("sso", "single sign-on"),
        ("loop", "cycle"),
        ("half", "aws_access_key_id"),
        ("typo", "\"typo\" doesn't exist"),
    ] {
        let error = with(profile).await.err().unwrap();
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn variables_select_the_region_and_the_endpoint() {
    let url = "s3://b/app?access-key-id=a&secret-access-key=b";
    let all = [
        ("AWS_ENDPOINT_URL_S3", "http://s3.test", "http://s3.test/b"),
        ("AWS_ENDPOINT_URL", "http://any.test/", "http://any.test/b"),
        (
            "AWS_REGION",
            "cn-north-1",
            "https://b.s3.cn-north-1.amazonaws.com.cn",
        ),
        (
            "AWS_DEFAULT_REGION",
            "eu-west-2",
            "https://b.s3.eu-west-2.amazonaws.com",
        ),
        ("AWS_REGION", "", "https://b.s3.us-east-1.amazonaws.com"),
    ];
    for (first, (_, _, bucket)) in all.iter().enumerate() {
        let variables: Vec<_> = all[first..]
            .iter()
            .map(|(name, value, _)| (*name, *value))
            .collect();
        let sent = requests(url, &variables).await.unwrap();
        assert_eq!(sent[0].line(), format!("GET {bucket}/app/a"));
    }
}

#[test]
fn invalid_aws_variables_are_named() {
    for (name, value, expected) in [
        (
            "AWS_EC2_METADATA_DISABLED",
            "TRUE",
            "missing S3 credentials",
        ),
        ("AWS_ACCESS_KEY_ID", "id", "AWS_SECRET_ACCESS_KEY"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "token", "AWS_ROLE_ARN"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "http://remote.test/",
            "requires https",
        ),
    ] {
        let pairs = [(name, value)];
        let source = AmazonEnvironment::read(&lookup(&pairs)).source(None, None, "r");
        assert!(source.unwrap_err().contains(expected), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_are_refreshed_early_and_outlast_an_outage_of_their_source() {
    let (is_down, issued) = (Arc::new(AtomicBool::new(false)), AtomicUsize::new(0));
    let seen_down = is_down.clone();
    let cloud = FakeCloud::new(move |request| match request.head.uri.path() {
        _ if seen_down.load(Ordering::SeqCst) => response(503, "maintenance"),
        // This instance supports only version 1 of the protocol.
        "/latest/api/token" => response(403, ""),
        path if path.ends_with("/web") => response(
            200,
            keys_json(&issued.fetch_add(1, Ordering::SeqCst).to_string()),
        ),
        _ => serve(request),
    });
    let source = AmazonEnvironment::read(&lookup(&INSTANCE)).source(None, None, "r");
    let provider = Provider::new(source.unwrap(), &cloud.clients());
    let after = async |minutes: u64| {
        advance(Duration::from_secs(minutes * 60)).await;
        provider.get().await.map(|keys| keys.key_id.clone())
    };
    assert_eq!(after(0).await.unwrap(), "0");
    assert_eq!(after(54).await.unwrap(), "0");
    assert_eq!(after(2).await.unwrap(), "1");
    is_down.store(true, Ordering::SeqCst);
    assert_eq!(after(57).await.unwrap(), "1");
    assert!(after(4).await.unwrap_err().contains("maintenance"));
    is_down.store(false, Ordering::SeqCst);
    assert_eq!(after(0).await.unwrap(), "2");
}

#[tokio::test]
async fn a_rotated_identity_token_is_used_and_never_shown() {
    let directory = TempDir::new().unwrap();
    let path = write(&directory, "token", "first-hush");
    let cloud = FakeCloud::new(|request| response(400, request.body.clone()));
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*path),
        ("AWS_ROLE_ARN", "web"),
    ];
    let store = cloud.destination("s3://b/app", &variables).open().unwrap();
    for token in ["first-hush", "second-hush"] {
        write(&directory, "token", token);
        let error = store.note("a").await.unwrap_err().to_string();
        assert!(
            error.contains("failed to assume the role web") && !error.contains("hush"),
            "{error}"
        );
        assert_eq!(cloud.take()[0].field("WebIdentityToken").unwrap(), token);
    }
}

#[tokio::test]
async fn google_uses_the_attached_account_or_a_federated_identity() {
    let sent = requests("gs://b/app", &[("GCE_METADATA_HOST", "gce.test")])
        .await
        .unwrap();
    assert!(
        sent[0]
            .line()
            .starts_with("GET http://gce.test/computeMetadata/v1/")
    );
    assert_eq!(
        (sent[0].header("metadata-flavor"), sent[0].is_metadata),
        ("Google", true)
    );
    assert_eq!(sent[1].header("authorization"), "Bearer bearer");

    let directory = TempDir::new().unwrap();
    let file = json!({
        "type": "external_account", "audience": "pool", "subject_token_type": "jwt",
        "token_url": "https://sts.test/token",
        "service_account_impersonation_url": "https://iam.test/impersonate",
        "credential_source": {
            "file": write(&directory, "token", r#"{"id": "subject"}"#),
            "format": {"type": "json", "subject_token_field_name": "id"},
        },
    });
    let name = ".config/gcloud/application_default_credentials.json";
    write(&directory, name, &file.to_string());
    let home = [("HOME", directory.path().to_str().unwrap())];
    let sent = requests("gs://b/app", &home).await.unwrap();
    assert_eq!(sent[0].field("subject_token").unwrap(), "subject");
    assert_eq!(sent[1].header("authorization"), "Bearer bearer");
    assert_eq!(sent[2].header("authorization"), "Bearer account");

    write(&directory, name, r#"{"type": "other"}"#);
    let error = requests("gs://b/app", &home).await.err().unwrap();
    assert!(error.contains("unsupported type of credentials"), "{error}");
}

#[tokio::test]
async fn azure_uses_a_secret_a_workload_identity_or_a_managed_identity() {
    let directory = TempDir::new().unwrap();
    let token = write(&directory, "token", "jwt");
    let all = [
        ("AZURE_CLIENT_SECRET", "hush"),
        ("AZURE_FEDERATED_TOKEN_FILE", &token),
        ("IDENTITY_ENDPOINT", "http://app.test/token"),
        ("AZURE_MSI_ENDPOINT", "http://vm.test/token"),
        ("IDENTITY_HEADER", "header"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_CLIENT_ID", "client"),
    ];
    let mut sent = Vec::new();
    for first in 0..4 {
        let both = requests("abs://account@box/app", &all[first..])
            .await
            .unwrap();
        assert_eq!(both[1].header("authorization"), "Bearer bearer");
        assert_eq!(both[0].field("client_id").unwrap(), "client");
        assert_eq!(both[0].is_metadata, first >= 2);
        sent.push(both[0].clone());
    }
    assert_eq!(
        sent[0].line(),
        "POST https://login.microsoftonline.com/tenant/oauth2/v2.0/token"
    );
    assert_eq!(sent[0].field("client_secret").unwrap(), "hush");
    assert_eq!(sent[1].field("client_assertion").unwrap(), "jwt");
    assert_eq!(sent[2].header("x-identity-header"), "header");
    assert_eq!(sent[3].header("metadata"), "true");
}

#[tokio::test]
async fn the_authority_of_an_azure_identity_selects_the_cloud() {
    for line in [
        "https://login.microsoftonline.com/ core.windows.net",
        "https://login.microsoftonline.us/ core.usgovcloudapi.net",
        "https://login.chinacloudapi.cn core.chinacloudapi.cn",
        "login.partner.microsoftonline.cn core.chinacloudapi.cn",
    ] {
        let (authority, domain) = line.split_once(' ').unwrap();
        let variables = [
            ("AZURE_AUTHORITY_HOST", authority),
            ("AZURE_CLIENT_SECRET", "hush"),
            ("AZURE_TENANT_ID", "tenant"),
            ("AZURE_CLIENT_ID", "client"),
        ];
        for (query, host) in [
            ("", &*format!("account.blob.{domain}")),
            ("?endpoint=https://store.test", "store.test"),
            // A key has no authority, so the variable may be meant for another program.
            ("?account-key=a2V5", "account.blob.core.windows.net"),
        ] {
            let url = format!("abs://account@box/app{query}");
            let sent = requests(&url, &variables).await.unwrap();
            assert!(sent.iter().all(|it| it.line().contains(" https://")));
            let expected = format!("GET https://{host}/box/app/a");
            assert_eq!(sent.last().unwrap().line(), expected);
        }
    }
}

/// The hosts are those that botocore resolves.
#[tokio::test]
async fn variables_select_fips_and_dual_stack_hosts() {
    let directory = TempDir::new().unwrap();
    let token = write(&directory, "token", "jwt");
    for line in [
        "us-east-2 true false sts-fips.us-east-2.amazonaws.com s3-fips.us-east-2.amazonaws.com",
        "us-east-2 false true sts.us-east-2.api.aws s3.dualstack.us-east-2.amazonaws.com",
        "us-east-2 true true sts-fips.us-east-2.api.aws s3-fips.dualstack.us-east-2.amazonaws.com",
        "us-gov-west-1 true false sts.us-gov-west-1.amazonaws.com \
         s3-fips.us-gov-west-1.amazonaws.com",
        "cn-north-1 false true sts.cn-north-1.api.amazonwebservices.com.cn \
         s3.dualstack.cn-north-1.amazonaws.com.cn",
    ] {
        let words = Vec::from_iter(line.split(' '));
        let variables = [
            ("AWS_REGION", words[0]),
            ("AWS_USE_FIPS_ENDPOINT", words[1]),
            ("AWS_USE_DUALSTACK_ENDPOINT", words[2]),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
            ("AWS_ROLE_ARN", "web"),
        ];
        let sent = requests("s3://b/app", &variables).await.unwrap();
        let hosts = Vec::from_iter(sent.iter().map(|sent| sent.head.uri.host().unwrap()));
        assert_eq!(hosts, [words[3], &format!("b.{}", words[4])]);
    }
}

#[tokio::test]
async fn a_rotated_credentials_file_is_read_when_its_token_has_expired() {
    let directory = TempDir::new().unwrap();
    let keys = |id| format!("[default]\naws_access_key_id={id}\naws_secret_access_key=hush");
    let file = write(&directory, "credentials", &keys("old"));
    let is_expired = Arc::new(AtomicBool::new(false));
    let seen_expired = is_expired.clone();
    let cloud = FakeCloud::new(move |request| match signer(request) {
        "old" if seen_expired.load(Ordering::SeqCst) => response(400, "<Code>ExpiredToken</Code>"),
        _ => response(404, ""),
    });
    let destination = cloud.destination("s3://b/app", &[("AWS_SHARED_CREDENTIALS_FILE", &file)]);
    let store = destination.open().unwrap();
    store.note("a").await.unwrap();
    write(&directory, "credentials", &keys("new"));
    is_expired.store(true, Ordering::SeqCst);
    store.note("a").await.unwrap();
    assert_eq!(
        Vec::from_iter(cloud.take().iter().map(signer)),
        ["old", "old", "new"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_refresh_does_not_delay_other_requests() {
    struct Slow(AtomicUsize);

    #[async_trait]
    impl Source for Slow {
        type Credential = usize;

        async fn fetch(&self, _: &Clients) -> Result<(usize, Duration), String> {
            tokio::time::sleep(Duration::from_secs(9)).await;
            Ok((
                self.0.fetch_add(1, Ordering::SeqCst),
                Duration::from_secs(3600),
            ))
        }
    }

    let provider = Provider::new(Slow(AtomicUsize::new(0)), &FakeCloud::new(serve).clients());
    let get = async || *provider.get().await.unwrap();
    assert_eq!(tokio::join!(biased; get(), get()), (0, 0));
    advance(Duration::from_secs(3400)).await;
    assert_eq!(tokio::join!(biased; get(), get()), (1, 0));
    assert_eq!(get().await, 1);
}

#[tokio::test]
async fn a_google_user_can_impersonate_a_service_account() {
    let directory = TempDir::new().unwrap();
    let mut file = json!({
        "type": "impersonated_service_account",
        "service_account_impersonation_url": "https://iam.test/impersonate",
        "delegates": ["between"],
        "source_credentials": {
            "type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "r",
        },
    });
    let path = write(&directory, "file", &file.to_string());
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", &*path)];
    let sent = requests("gs://b/app", &variables).await.unwrap();
    assert_eq!(sent[0].line(), "POST https://oauth2.googleapis.com/token");
    assert_eq!(sent[0].field("refresh_token").unwrap(), "r");
    assert_eq!(sent[1].header("authorization"), "Bearer bearer");
    assert!(sent[1].body.starts_with(br#"{"delegates":["between"]"#));
    assert_eq!(sent[2].header("authorization"), "Bearer account");

    file["source_credentials"]["type"] = "service_account".into();
    write(&directory, "file", &file.to_string());
    let error = requests("gs://b/app", &variables).await.err().unwrap();
    assert!(error.contains("authorized_user"), "{error}");
}
