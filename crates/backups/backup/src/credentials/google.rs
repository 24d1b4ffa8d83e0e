//! Google's Application Default Credentials: a credentials file, or else the service account of the
//! instance or of the GKE workload.

use super::request::{Document, TokenRequest, lifetime_until};
use super::{Clients, METADATA_ADDRESS, Source, read_trimmed};
use crate::environment::{Variables, expand_home};
use async_trait::async_trait;
use hyper::Method;
use object_store::gcp::GcpCredential;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

const USER_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";

const IMPERSONATION_URL_FIELD: &str = "service_account_impersonation_url";

/// The place of the credentials. A file isn't read until the destination is opened.
#[derive(Clone)]
pub(crate) enum GoogleAccess {
    File(PathBuf),
    /// The metadata server at this host.
    Metadata(String),
}

impl GoogleAccess {
    pub(crate) fn find(variables: Variables<'_>) -> Result<Self, String> {
        if let Some(path) = variables("GOOGLE_APPLICATION_CREDENTIALS") {
            if path.trim_start().starts_with('{') {
                return Err(
                    "GOOGLE_APPLICATION_CREDENTIALS must be the path of a key file, not its \
                            contents"
                        .into(),
                );
            }
            return Ok(Self::File(expand_home(&path, variables)));
        }
        let gcloud = variables("CLOUDSDK_CONFIG")
            .or_else(|| Some(format!("{}/gcloud", variables("APPDATA")?)))
            .or_else(|| Some(format!("{}/.config/gcloud", variables("HOME")?)));
        let file = gcloud.map(|path| Path::new(&path).join("application_default_credentials.json"));
        if let Some(file) = file.filter(|file| file.exists()) {
            return Ok(Self::File(file));
        }
        let host = variables("GCE_METADATA_HOST").or_else(|| variables("GCE_METADATA_IP"));
        Ok(Self::Metadata(
            host.unwrap_or_else(|| METADATA_ADDRESS.to_owned()),
        ))
    }
}

/// A source of access tokens.
pub(crate) enum GoogleSource {
    /// The metadata server at this host.
    Metadata(String),
    /// Workload Identity Federation, which exchanges another provider's token. The value is the
    /// credentials file.
    Federation(Value),
    /// A user who acts as a service account. The value is the credentials file.
    Impersonation(Value),
}

impl GoogleSource {
    /// Reads a credentials file. Returns `None` for the key of a service account or a user, which
    /// `object_store` handles.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>, String> {
        let invalid = |why: String| format!("{}: {why}", path.display());
        let file = Document::parse(&read_trimmed(path)?).map_err(invalid)?;
        match file.required("type").map_err(invalid)? {
            "service_account" | "authorized_user" => return Ok(None),
            "external_account" => {}
            "impersonated_service_account" => {
                if file.0["source_credentials"]["type"] != "authorized_user" {
                    return Err(invalid(
                        "source_credentials must have the type authorized_user".into(),
                    ));
                }
                return Ok(Some(Self::Impersonation(file.0)));
            }
            other => {
                return Err(invalid(format!(
                    "unsupported type of credentials {other:?}"
                )));
            }
        }
        let source = &file.0["credential_source"];
        let is_supported = source["file"].is_string() || source["url"].is_string();
        if !is_supported || source.get("environment_id").is_some() {
            return Err(invalid(
                "credential_source must be a file or a URL with a token".into(),
            ));
        }
        Ok(Some(Self::Federation(file.0)))
    }
}

#[async_trait]
impl Source for GoogleSource {
    type Credential = GcpCredential;

    async fn fetch(&self, clients: &Clients) -> Result<(GcpCredential, Duration), String> {
        let (bearer, lifetime) = match self {
            Self::Metadata(host) => {
                let path = "computeMetadata/v1/instance/service-accounts/default/token";
                let request = TokenRequest::new(Method::GET, &format!("http://{host}/{path}"));
                let response = request
                    .header("metadata-flavor", "Google")
                    .send(&clients.metadata);
                let token = response
                    .await
                    .and_then(|text| Document::parse(&text)?.access_token());
                token.map_err(|why| {
                    format!(
                        "missing Google Cloud Storage credentials: GOOGLE_APPLICATION_CREDENTIALS \
                         isn't set, and the request for the attached service account failed: {why}"
                    )
                })?
            }
            Self::Federation(file) => {
                let token = federate(&Document(file.clone()), clients).await;
                token.map_err(|why| format!("failed to get a federated Google token: {why}"))?
            }
            Self::Impersonation(file) => {
                let token = impersonate_as_user(&Document(file.clone()), clients).await;
                token.map_err(|why| format!("failed to impersonate the service account: {why}"))?
            }
        };
        Ok((GcpCredential { bearer }, lifetime))
    }
}

/// Exchanges the workload's token for one of Google's, and that for a service account's if the file
/// names one.
async fn federate(file: &Document, clients: &Clients) -> Result<(String, Duration), String> {
    let subject = subject_token(&Document(file.0["credential_source"].clone()), clients).await?;
    let fields = [
        (
            "grant_type",
            "urn:ietf:params:oauth:grant-type:token-exchange",
        ),
        (
            "requested_token_type",
            "urn:ietf:params:oauth:token-type:access_token",
        ),
        ("audience", file.required("audience")?),
        ("scope", SCOPE),
        ("subject_token_type", file.required("subject_token_type")?),
        ("subject_token", &subject),
    ];
    let request = TokenRequest::form(file.required("token_url")?, &fields).hide(&subject);
    let (token, lifetime) =
        Document::parse(&request.send(&clients.remote).await?)?.access_token()?;
    match file.optional(IMPERSONATION_URL_FIELD) {
        Some(_) => impersonate(file, &token, clients).await,
        None => Ok((token, lifetime)),
    }
}

async fn impersonate_as_user(
    file: &Document,
    clients: &Clients,
) -> Result<(String, Duration), String> {
    let user = Document(file.0["source_credentials"].clone());
    let (secret, refresh) = (
        user.required("client_secret")?,
        user.required("refresh_token")?,
    );
    let fields = [
        ("grant_type", "refresh_token"),
        ("client_id", user.required("client_id")?),
        ("client_secret", secret),
        ("refresh_token", refresh),
    ];
    let url = user.optional("token_uri").unwrap_or(USER_TOKEN_URL);
    let request = TokenRequest::form(url, &fields).hide(secret).hide(refresh);
    let (token, _) = Document::parse(&request.send(&clients.remote).await?)?.access_token()?;
    impersonate(file, &token, clients).await
}

/// Exchanges `token` for a token of the service account that `file` names.
async fn impersonate(
    file: &Document,
    token: &str,
    clients: &Clients,
) -> Result<(String, Duration), String> {
    let delegates = file.0["delegates"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let body = json!({ "delegates": delegates, "scope": [SCOPE] });
    let request = TokenRequest::new(Method::POST, file.required(IMPERSONATION_URL_FIELD)?)
        .header("authorization", &format!("Bearer {token}"))
        .body("application/json", body.to_string())
        .hide(token);
    let response = Document::parse(&request.send(&clients.remote).await?)?;
    let lifetime = lifetime_until(response.required("expireTime")?)?;
    Ok((response.token("accessToken")?, lifetime))
}

async fn subject_token(source: &Document, clients: &Clients) -> Result<String, String> {
    let text = match source.optional("file") {
        Some(path) => read_trimmed(Path::new(path))?,
        None => {
            let url = source.required("url")?;
            let mut request = TokenRequest::new(Method::GET, url);
            for (name, value) in source.0["headers"].as_object().into_iter().flatten() {
                let value = value.as_str().unwrap_or_default();
                request = request.header(name, value).hide(value);
            }
            // A URL without TLS is that of a local service, such as another cloud's metadata.
            let is_remote = url.starts_with("https:");
            request
                .send(if is_remote {
                    &clients.remote
                } else {
                    &clients.metadata
                })
                .await?
        }
    };
    let format = Document(source.0["format"].clone());
    if format.optional("type") != Some("json") {
        return Ok(text.trim().to_owned());
    }
    Document::parse(&text)?.token(format.required("subject_token_field_name")?)
}
