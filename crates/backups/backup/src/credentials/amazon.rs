//! The sources of AWS credentials, and the protocol of each.

use super::profiles::{ProfileFiles, Profiles, Section};
use super::request::{Document, TokenRequest, header_text, lifetime_until};
use super::{Clients, Source, read_trimmed};
use crate::secret::Secret;
use async_trait::async_trait;
use hyper::Method;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpClient;
use serde::Deserialize;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// Timeout for a request to the instance metadata service.
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a profile's `credential_process`.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

/// An access key, with its session token if it is temporary.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    id: String,
    key: Secret,
    token: Option<Secret>,
}

impl Keys {
    pub(super) fn new(id: &str, key: &str, token: Option<&str>) -> Result<Self, String> {
        let token = token.map(|token| header_text("session token", token));
        Ok(Self {
            id: header_text("access key id", id)?,
            key: Secret::new(key.trim().to_owned()),
            token: token.transpose()?.map(Secret::new),
        })
    }

    pub(super) fn of_profile(profile: &Section) -> Result<Option<Self>, String> {
        let setting = |name: &str| profile.get(name).map(String::as_str);
        match (
            setting("aws_access_key_id"),
            setting("aws_secret_access_key"),
        ) {
            (Some(id), Some(key)) => Self::new(id, key, setting("aws_session_token")).map(Some),
            (None, None) => Ok(None),
            _ => Err("it needs both aws_access_key_id and aws_secret_access_key".into()),
        }
    }

    fn into_credential(self) -> AwsCredential {
        AwsCredential {
            key_id: self.id,
            secret_key: self.key.reveal().to_owned(),
            token: self.token.map(|token| token.reveal().to_owned()),
        }
    }
}

/// A role, and the Security Token Service (STS) that issues its credentials.
#[derive(Clone, Debug)]
pub(crate) struct Role {
    pub(super) endpoint: String,
    pub(super) region: String,
    pub(super) arn: String,
    pub(super) session: String,
    pub(super) external_id: Option<String>,
    pub(super) seconds: Option<String>,
}

/// A source of AWS credentials.
#[derive(Clone, Debug)]
pub(crate) enum AmazonSource {
    Keys(Keys),
    /// The keys of the named profile, which another program may rotate.
    Profile(ProfileFiles, String),
    /// A role that is assumed with the OpenID Connect token in a file, as on EKS.
    WebIdentity(Role, PathBuf),
    /// A role that is assumed with other credentials.
    AssumedRole(Role, Box<Self>),
    /// A shell command that prints credentials.
    Process(Secret),
    /// The role of an ECS task, or an EKS Pod Identity.
    Container {
        url: String,
        token: Option<Secret>,
        token_file: Option<PathBuf>,
    },
    /// The role of an EC2 instance.
    Instance {
        endpoint: String,
        /// Whether version 1 of the protocol, which has no session token, is ruled out.
        requires_token: bool,
    },
}

type Fetched = Result<(Keys, Duration), String>;

#[async_trait]
impl Source for AmazonSource {
    type Credential = AwsCredential;

    async fn fetch(&self, clients: &Clients) -> Result<(AwsCredential, Duration), String> {
        let (keys, lifetime) = match self {
            Self::Keys(keys) => (keys.clone(), Duration::MAX),
            Self::Profile(files, name) => {
                let profiles = Profiles::read_files(files.clone());
                let keys = profiles
                    .section("profile", name)
                    .map_or(Ok(None), Keys::of_profile);
                let keys = keys.and_then(|keys| keys.ok_or_else(|| "it has no keys".to_owned()));
                let invalid = |why| format!("invalid AWS profile {name:?}: {why}");
                (keys.map_err(invalid)?, Duration::MAX)
            }
            Self::WebIdentity(role, path) => {
                let token = read_trimmed(path)?;
                let request = role.request("AssumeRoleWithWebIdentity", Some(&token));
                role.assume(request.hide(&token), &clients.remote).await?
            }
            Self::AssumedRole(role, base) => {
                let (base, _) = base.fetch(clients).await?;
                let request = role.request("AssumeRole", None);
                let request = request.hide(base.token.as_deref().unwrap_or_default());
                let request = request.sign(AwsAuthorizer::new(&base, "sts", &role.region));
                role.assume(request, &clients.remote).await?
            }
            Self::Process(command) => {
                let fetched = run_process(command.reveal()).await;
                fetched.map_err(|why| format!("the credential_process failed: {why}"))?
            }
            Self::Container {
                url,
                token,
                token_file,
            } => {
                let rotated = token_file.as_deref().map(read_trimmed).transpose()?;
                let mut request = TokenRequest::new(Method::GET, url);
                if let Some(token) = rotated.as_deref().or(token.as_ref().map(Secret::reveal)) {
                    request = request.header("authorization", token).hide(token);
                }
                let response = request.send(&clients.metadata).await;
                let fetched = response.and_then(|text| parse_json(&text, "Token"));
                fetched.map_err(|why| format!("failed to get the container's role: {why}"))?
            }
            Self::Instance {
                endpoint,
                requires_token,
            } => {
                let fetched = fetch_instance(&clients.metadata, endpoint, *requires_token).await;
                fetched.map_err(|why| {
                    format!(
                        "missing S3 credentials: AWS_ACCESS_KEY_ID isn't set, no profile has \
                         credentials, and the request for the instance's role failed: {why}"
                    )
                })?
            }
        };
        Ok((keys.into_credential(), lifetime))
    }
}

#[derive(Deserialize)]
struct StsResponse {
    #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
    result: StsResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResult {
    credentials: StsCredentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsCredentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    expiration: String,
}

impl Role {
    fn request<'a>(&self, action: &str, identity: Option<&str>) -> TokenRequest<'a> {
        let fields = [
            ("Action", Some(action)),
            ("Version", Some("2011-06-15")),
            ("RoleArn", Some(&self.arn)),
            ("RoleSessionName", Some(&self.session)),
            ("DurationSeconds", self.seconds.as_deref()),
            (
                "ExternalId",
                self.external_id.as_deref().filter(|_| identity.is_none()),
            ),
            ("WebIdentityToken", identity),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        TokenRequest::form(&self.endpoint, &fields.collect::<Vec<_>>())
    }

    async fn assume(&self, request: TokenRequest<'_>, client: &HttpClient) -> Fetched {
        let fetched = request.send(client).await.and_then(|text| {
            let response = quick_xml::de::from_str::<StsResponse>(&text);
            let found = response
                .map_err(|_| "the response has no credentials")?
                .result
                .credentials;
            let token = Some(&*found.session_token);
            let keys = Keys::new(&found.access_key_id, &found.secret_access_key, token)?;
            Ok((keys, lifetime_until(&found.expiration)?))
        });
        fetched.map_err(|why| format!("failed to assume the role {}: {why}", self.arn))
    }
}

/// Parses credentials in JSON. `token` is the name of the field with the session token.
fn parse_json(text: &str, token: &str) -> Fetched {
    let document = Document::parse(text)?;
    let (id, key) = (
        document.required("AccessKeyId")?,
        document.required("SecretAccessKey")?,
    );
    let lifetime = document.optional("Expiration").map(lifetime_until);
    let keys = Keys::new(id, key, document.optional(token))?;
    Ok((keys, lifetime.transpose()?.unwrap_or(Duration::MAX)))
}

async fn run_process(command: &str) -> Fetched {
    let (shell, flag) = if cfg!(windows) {
        ("cmd", "/C")
    } else {
        ("sh", "-c")
    };
    let mut process = Command::new(shell);
    let command = sqlrep_disk::descriptors::with_inherited_limit(command);
    process.args([flag, &command]).kill_on_drop(true);
    let child = process.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let child = child.map_err(|error| error.to_string())?;
    let output = timeout(PROCESS_TIMEOUT, child.wait_with_output()).await;
    let output = output
        .map_err(|_| "it timed out")?
        .map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(output.status.to_string());
    }
    parse_json(&String::from_utf8_lossy(&output.stdout), "SessionToken")
}

async fn fetch_instance(client: &HttpClient, endpoint: &str, requires_token: bool) -> Fetched {
    let request = |method, path: &str| {
        TokenRequest::new(method, &format!("{endpoint}/latest/{path}")).timeout(INSTANCE_TIMEOUT)
    };
    let session = request(Method::PUT, "api/token");
    let session = session.header("x-aws-ec2-metadata-token-ttl-seconds", "300");
    // The response doesn't reach a container if the instance's hop limit is 1. Version 1 of the
    // protocol then still works, if the instance allows it.
    let token = match session.send(client).await {
        Err(error) if requires_token => return Err(error),
        token => token.ok(),
    };
    let get = |role: &str| {
        let request = request(
            Method::GET,
            &format!("meta-data/iam/security-credentials/{role}"),
        );
        match &token {
            Some(token) => request.header("x-aws-ec2-metadata-token", token.trim()),
            None => request,
        }
    };
    let roles = get("").send(client).await?;
    let role = roles.lines().next().ok_or("the instance has no role")?;
    parse_json(&get(role.trim()).send(client).await?, "Token")
}
