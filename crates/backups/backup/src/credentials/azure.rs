//! The sources of Microsoft Entra tokens for Azure Blob Storage, in the order of the Azure SDKs'
//! default credential.

use super::request::{Document, TokenRequest, encode_form};
use super::{Clients, METADATA_ADDRESS, Source, read_trimmed};
use crate::environment::Variables;
use crate::secret::Secret;
use async_trait::async_trait;
use hyper::Method;
use object_store::azure::AzureCredential;
use std::path::PathBuf;
use std::time::Duration;

const RESOURCE: &str = "https://storage.azure.com";

/// A source of tokens.
#[derive(Clone, Debug)]
pub(crate) enum AzureSource {
    /// A registered application.
    Application {
        url: String,
        client: String,
        proof: Proof,
    },
    /// The managed identity of a virtual machine, an App Service or a Container App.
    Managed {
        url: String,
        /// The secret that services other than the instance metadata service require.
        header: Option<Secret>,
    },
}

/// The way in which an application proves its identity.
#[derive(Clone, Debug)]
pub(crate) enum Proof {
    Secret(Secret),
    /// A workload identity: a file with a token that Kubernetes has issued.
    TokenFile(PathBuf),
}

/// Returns the URL of the service that issues tokens, without a trailing slash.
fn authority(variables: Variables<'_>) -> String {
    let host = variables("AZURE_AUTHORITY_HOST");
    let host = host.as_deref().unwrap_or("login.microsoftonline.com");
    let scheme = if host.contains("://") { "" } else { "https://" };
    format!("{scheme}{}", host.trim_end_matches('/'))
}

impl AzureSource {
    /// Returns the endpoint of `account` if the authority is that of a national cloud.
    pub(crate) fn national_endpoint(account: &str, variables: Variables<'_>) -> Option<String> {
        let domain = match &*authority(variables).to_ascii_lowercase() {
            "https://login.microsoftonline.us" => "usgovcloudapi.net",
            "https://login.chinacloudapi.cn" | "https://login.partner.microsoftonline.cn" => {
                "chinacloudapi.cn"
            }
            _ => return None,
        };
        Some(format!("https://{account}.blob.core.{domain}"))
    }

    pub(crate) fn find(variables: Variables<'_>) -> Result<Self, String> {
        let secret = variables("AZURE_CLIENT_SECRET").map(|text| Proof::Secret(Secret::new(text)));
        let file =
            variables("AZURE_FEDERATED_TOKEN_FILE").map(|path| Proof::TokenFile(path.into()));
        let client = variables("AZURE_CLIENT_ID");
        if let Some(proof) = secret.or(file) {
            let (Some(tenant), Some(client)) = (variables("AZURE_TENANT_ID"), client) else {
                return Err(
                    "incomplete Azure credentials: set AZURE_TENANT_ID and AZURE_CLIENT_ID".into(),
                );
            };
            let url = format!("{}/{tenant}/oauth2/v2.0/token", authority(variables));
            return Ok(Self::Application { url, client, proof });
        }
        if variables("AZURE_CLIENT_CERTIFICATE_PATH").is_some() {
            return Err(
                "AZURE_CLIENT_CERTIFICATE_PATH is not supported: use a client secret, a \
                        workload identity or a managed identity"
                    .into(),
            );
        }
        let service = variables("IDENTITY_ENDPOINT").zip(variables("IDENTITY_HEADER"));
        let (endpoint, version, header) = match service {
            Some((endpoint, header)) => (endpoint, "2019-08-01", Some(Secret::new(header))),
            None => {
                let default = format!("http://{METADATA_ADDRESS}/metadata/identity/oauth2/token");
                (
                    variables("AZURE_MSI_ENDPOINT").unwrap_or(default),
                    "2018-02-01",
                    None,
                )
            }
        };
        let mut query = vec![("api-version", version), ("resource", RESOURCE)];
        query.extend(client.as_deref().map(|client| ("client_id", client)));
        let url = format!("{endpoint}?{}", encode_form(&query));
        Ok(Self::Managed { url, header })
    }
}

#[async_trait]
impl Source for AzureSource {
    type Credential = AzureCredential;

    async fn fetch(&self, clients: &Clients) -> Result<(AzureCredential, Duration), String> {
        let (response, context) = match self {
            Self::Application { url, client, proof } => {
                let scope = format!("{RESOURCE}/.default");
                let mut fields = vec![
                    ("grant_type", "client_credentials"),
                    ("client_id", client),
                    ("scope", &scope),
                ];
                let (name, secret) = match proof {
                    Proof::Secret(secret) => ("client_secret", secret.reveal().to_owned()),
                    Proof::TokenFile(path) => {
                        let kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
                        fields.push(("client_assertion_type", kind));
                        ("client_assertion", read_trimmed(path)?)
                    }
                };
                fields.push((name, &secret));
                let request = TokenRequest::form(url, &fields).hide(&secret);
                (
                    request.send(&clients.remote).await,
                    "failed to get an Azure token",
                )
            }
            Self::Managed { url, header } => {
                let request = TokenRequest::new(Method::GET, url);
                let request = match header.as_ref().map(Secret::reveal) {
                    Some(secret) => request.header("x-identity-header", secret).hide(secret),
                    None => request.header("metadata", "true"),
                };
                let context = "missing Azure credentials: LITESTREAM_AZURE_ACCOUNT_KEY isn't set, \
                               and the request for a managed identity failed";
                (request.send(&clients.metadata).await, context)
            }
        };
        let token = response.and_then(|text| Document::parse(&text)?.access_token());
        let (token, lifetime) = token.map_err(|why| format!("{context}: {why}"))?;
        Ok((AzureCredential::BearerToken(token), lifetime))
    }
}
