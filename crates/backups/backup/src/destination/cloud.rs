//! Settings and clients for Amazon S3, S3-compatible stores, Google Cloud Storage and Azure Blob
//! Storage.

use super::amazon::Amazon;
use super::settings::Settings;
use super::url::endpoint;
use crate::credentials::{
    self, AmazonEnvironment, AzureSource, Clients, GoogleAccess, GoogleSource, cloud_variables,
};
use crate::environment::Variables;
use crate::error::{BackupError, settings};
use crate::https::Https;
use crate::remote::{AzureCompletions, Bucket, ObjectStorage, SharedClient};
use crate::secret::Secret;
use crate::store::KeyLayout;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::{BackoffConfig, RetryConfig, StaticCredentialProvider};
use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A bucket, with the credentials and settings needed to access it.
#[derive(Clone)]
pub(super) struct Cloud {
    bucket: String,
    /// The path as Litestream derives it from the same settings; see [`Cloud::key_prefix`].
    path: String,
    provider: Provider,
    clients: Clients,
    /// The bucket's client, once it has been created. Clones share it, and with it the credentials.
    opened: Arc<OnceLock<Arc<Bucket>>>,
}

#[derive(Clone)]
enum Provider {
    Amazon(Box<Amazon>),
    Google(GoogleAccess),
    /// A Google Cloud Storage emulator, which requires no credentials.
    GoogleEmulator {
        endpoint: String,
    },
    Azure {
        account: String,
        access: Access,
        endpoint: Option<String>,
    },
}

#[derive(Clone)]
enum Access {
    Key(Secret),
    Token(Secret),
    /// An error is reported only when the destination is opened.
    Identity(Result<AzureSource, String>),
}

fn google(variables: Variables<'_>) -> Result<Provider, BackupError> {
    // Google's client libraries and Litestream honor the same variable.
    Ok(match variables("STORAGE_EMULATOR_HOST") {
        Some(server) => Provider::GoogleEmulator {
            endpoint: endpoint(&server)?,
        },
        None => Provider::Google(GoogleAccess::find(variables).map_err(settings)?),
    })
}

fn azure(given: &mut Settings, variables: Variables<'_>) -> Result<Provider, BackupError> {
    let account = given
        .take("account-name")
        .or_else(|| variables("LITESTREAM_AZURE_ACCOUNT_NAME"));
    let token = given
        .take("sas-token")
        .or_else(|| variables("LITESTREAM_AZURE_SAS_TOKEN"));
    let key = given
        .take("account-key")
        .or_else(|| variables("LITESTREAM_AZURE_ACCOUNT_KEY"));
    let access = match (token, key) {
        (Some(token), _) => Access::Token(Secret::new(token)),
        (None, Some(key)) => Access::Key(Secret::new(key)),
        (None, None) => Access::Identity(AzureSource::find(variables)),
    };
    let missing = || settings("missing setting account-name for a destination of type abs");
    let account = account.ok_or_else(missing)?;
    check_name("account-name", &account)?;
    let endpoint = match (given.take("endpoint"), &access) {
        (Some(server), _) => Some(endpoint(&server)?),
        // Only its own cloud accepts an identity's token. A key belongs to no authority.
        (None, Access::Identity(_)) => AzureSource::national_endpoint(&account, variables),
        (None, _) => None,
    };
    Ok(Provider::Azure {
        account,
        access,
        endpoint,
    })
}

/// Rejects a name that can't be part of a host name or a header, so that no request could succeed.
fn check_name(setting: &str, name: &str) -> Result<(), BackupError> {
    if name.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
        return Err(settings(format!(
            "invalid {setting}: it contains white space or a control character"
        )));
    }
    Ok(())
}

/// Returns the retry policy for one object store request. The backup writer has its own retry loop
/// on top of this, and so have downloads. The time limit counts from the start of the request.
fn retry_policy() -> RetryConfig {
    RetryConfig {
        // The retries must take more than a second, in which R2 allows one write per key.
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(250),
            max_backoff: Duration::from_secs(1),
            ..BackoffConfig::default()
        },
        max_retries: 5,
        retry_timeout: Duration::from_secs(30),
    }
}

impl Cloud {
    /// Consumes the settings of a destination of type `s3`, `abs` or `gs`.
    pub(super) fn parse(
        kind: &str,
        given: &mut Settings,
        variables: Variables<'_>,
    ) -> Result<Self, BackupError> {
        let variables = &cloud_variables(variables);
        let bucket = given.require(kind, "bucket")?;
        let mut https = Https::new(variables);
        let provider = match kind {
            "s3" => {
                let environment = AmazonEnvironment::read(variables);
                if let Some(file) = environment.ca_bundle() {
                    let invalid = |error| settings(format!("invalid AWS_CA_BUNDLE: {error}"));
                    https = https.trusting(file).map_err(invalid)?;
                }
                Provider::Amazon(Box::new(Amazon::parse(
                    &bucket,
                    given,
                    &environment,
                    variables,
                )?))
            }
            "abs" => azure(given, variables)?,
            _ => google(variables)?,
        };
        check_name("bucket", &bucket)?;
        Ok(Self {
            path: given.take("path").unwrap_or_default(),
            provider,
            bucket,
            clients: Clients::new(&https),
            opened: Arc::default(),
        })
    }

    /// Returns the prefix of sqlrep's object keys. It has no empty or `.` segments, and is empty
    /// for the root of the bucket.
    fn key_prefix(&self) -> String {
        let segments = self.path.split('/');
        let segments: Vec<&str> = segments.filter(|part| !["", "."].contains(part)).collect();
        segments.join("/")
    }

    /// Returns the secrets to remove from errors. The S3 client removes its own.
    fn secrets(&self) -> Vec<Secret> {
        match &self.provider {
            Provider::Azure {
                access: Access::Key(secret) | Access::Token(secret),
                ..
            } => vec![secret.clone()],
            _ => Vec::new(),
        }
    }

    pub(super) fn name(&self) -> String {
        let (bucket, path) = (&self.bucket, self.key_prefix());
        match &self.provider {
            Provider::Amazon(_) => format!("s3://{bucket}/{path}"),
            Provider::Google(_) | Provider::GoogleEmulator { .. } => {
                format!("gs://{bucket}/{path}")
            }
            Provider::Azure { account, .. } => format!("abs://{account}@{bucket}/{path}"),
        }
    }

    pub(super) fn open(&self) -> Result<ObjectStorage, BackupError> {
        let bucket = match self.opened.get() {
            Some(bucket) => bucket,
            None => {
                let bucket = self.connect().map_err(|error| {
                    let error = Secret::scrub(&self.secrets(), error);
                    settings(format!("{}: {error}", self.name()))
                })?;
                self.opened.get_or_init(|| Arc::new(bucket))
            }
        };
        let (names, time, storage_class) = match &self.provider {
            Provider::Amazon(amazon) => (
                KeyLayout::Hexadecimal,
                "litestream-timestamp",
                amazon.storage_class.clone(),
            ),
            Provider::Google(_) | Provider::GoogleEmulator { .. } => {
                (KeyLayout::Decimal, "litestream-timestamp", None)
            }
            // Azure doesn't allow dashes in metadata names.
            Provider::Azure { .. } => (KeyLayout::Decimal, "litestreamtimestamp", None),
        };
        Ok(ObjectStorage {
            bucket: bucket.clone(),
            name: self.name(),
            path: self.key_prefix(),
            spelling: self.path.clone(),
            secrets: self.secrets(),
            names,
            time,
            storage_class,
            is_nested: false,
        })
    }

    fn connect(&self) -> Result<Bucket, Box<dyn Error + Send + Sync>> {
        let google = match &self.provider {
            Provider::Amazon(amazon) => return amazon.connect(&self.clients, retry_policy()),
            Provider::Azure {
                account,
                access,
                endpoint,
            } => {
                let azure = self.azure(account, access)?;
                let azure = match endpoint {
                    Some(endpoint) => azure.with_endpoint(endpoint.clone()),
                    None => azure,
                };
                return Ok(Bucket::new(azure.build()?));
            }
            Provider::Google(GoogleAccess::File(path)) => match GoogleSource::read(path)? {
                Some(source) => self.google_with(source),
                None => self
                    .google()
                    .with_application_credentials(path.to_string_lossy()),
            },
            Provider::Google(GoogleAccess::Metadata(host)) => {
                self.google_with(GoogleSource::Metadata(host.clone()))
            }
            Provider::GoogleEmulator { endpoint } => {
                let placeholder = StaticCredentialProvider::new(GcpCredential {
                    bearer: "nobody".to_owned(),
                });
                let google = self.google().with_base_url(endpoint);
                google.with_credentials(Arc::new(placeholder))
            }
        };
        Ok(Bucket::new(google.build()?))
    }

    fn azure(
        &self,
        account: &str,
        access: &Access,
    ) -> Result<MicrosoftAzureBuilder, Box<dyn Error + Send + Sync>> {
        let key = match access {
            Access::Key(key) => Some(key.reveal()),
            Access::Token(_) | Access::Identity(_) => None,
        };
        let client = AzureCompletions::wrap(self.clients.remote.clone(), account, key)?;
        let azure = MicrosoftAzureBuilder::new()
            .with_account(account)
            .with_container_name(&self.bucket)
            .with_allow_http(true)
            .with_retry(retry_policy())
            .with_http_connector(SharedClient(client));
        Ok(match access {
            Access::Key(key) => azure.with_access_key(key.reveal()),
            Access::Token(token) => azure.with_config(AzureConfigKey::SasKey, token.reveal()),
            Access::Identity(source) => {
                let provider = credentials::Provider::new(source.clone()?, &self.clients);
                azure.with_credentials(Arc::new(provider))
            }
        })
    }

    fn google(&self) -> GoogleCloudStorageBuilder {
        GoogleCloudStorageBuilder::new()
            .with_bucket_name(&self.bucket)
            // Files are deleted one at a time, and the client retries no failure inside a batch.
            .with_disable_bulk_delete(true)
            .with_retry(retry_policy())
            .with_http_connector(SharedClient(self.clients.remote.clone()))
    }

    fn google_with(&self, source: GoogleSource) -> GoogleCloudStorageBuilder {
        let provider = credentials::Provider::new(source, &self.clients);
        self.google().with_credentials(Arc::new(provider))
    }
}

#[cfg(test)]
impl super::Destination {
    /// Replaces the HTTP clients of a cloud destination, so that no request leaves the process.
    pub(crate) fn with_clients(mut self, clients: Clients) -> Self {
        let super::Kind::Cloud(cloud) = &mut self.kind else {
            panic!("{self} is not a cloud destination");
        };
        cloud.clients = clients;
        self
    }
}
