//! Settings and clients for Amazon S3, S3-compatible stores, Google Cloud Storage and Azure Blob
//! Storage.

use super::settings::Settings;
use super::url::endpoint;
use super::{Secret, Variables, expand_home};
use crate::error::{BackupError, settings};
use crate::store::{Bucket, Https, KeyLayout, ObjectStorage};
use object_store::aws::AmazonS3Builder;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::{BackoffConfig, RetryConfig, StaticCredentialProvider};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A bucket, with the credentials and settings needed to access it.
#[derive(Clone)]
pub(super) struct Cloud {
    bucket: String,
    /// The path as Litestream derives it from the same settings; see [`Cloud::key_prefix`].
    path: String,
    provider: Provider,
}

#[derive(Clone)]
enum Provider {
    Amazon {
        key_id: String,
        key: Secret,
        token: Option<Secret>,
        region: String,
        /// Endpoint of an S3-compatible service, or `None` for Amazon S3.
        endpoint: Option<String>,
        path_style: Option<bool>,
        sign_payload: bool,
    },
    Google {
        credentials: PathBuf,
    },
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
}

fn bucket(given: &mut Settings, kind: &str) -> Result<(String, String), BackupError> {
    let path = given.take("path").unwrap_or_default();
    Ok((given.require(kind, "bucket")?, path))
}

pub(super) fn s3(given: &mut Settings, variables: Variables<'_>) -> Result<Cloud, BackupError> {
    // These settings have no effect: multipart uploads use a fixed part size, and files are deleted
    // one at a time, which requires no MD5 header.
    given.ignore(&["part-size", "concurrency", "require-content-md5"]);
    let (bucket, path) = bucket(given, "s3")?;
    let mut token = None;
    let mut key = |name: &str, variable: &str| {
        given.take(name).or_else(|| {
            let found = variables(&format!("AWS_{variable}"));
            if found.is_some() {
                token = variables("AWS_SESSION_TOKEN").map(Secret::new);
            }
            found.or_else(|| variables(&format!("LITESTREAM_{variable}")))
        })
    };
    let keys = (
        key("access-key-id", "ACCESS_KEY_ID"),
        key("secret-access-key", "SECRET_ACCESS_KEY"),
    );
    let (Some(key_id), Some(key)) = keys else {
        return Err(settings(
            "missing S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (instance \
             roles are not supported)",
        ));
    };
    let region = given.take("region").or_else(|| variables("AWS_REGION"));
    let server = given
        .take("endpoint")
        .or_else(|| variables("LITESTREAM_S3_ENDPOINT"));
    let provider = Provider::Amazon {
        key_id,
        key: Secret::new(key),
        token,
        region: region.unwrap_or_else(|| "us-east-1".to_owned()),
        endpoint: server.map(|server| endpoint(&server)).transpose()?,
        path_style: given.flag("force-path-style")?,
        sign_payload: given.flag("sign-payload")?.unwrap_or(true),
    };
    Ok(Cloud {
        bucket,
        path,
        provider,
    })
}

pub(super) fn google(given: &mut Settings, variables: Variables<'_>) -> Result<Cloud, BackupError> {
    let (bucket, path) = bucket(given, "gs")?;
    // Google's client libraries and Litestream honor the same variable.
    if let Some(server) = variables("STORAGE_EMULATOR_HOST") {
        let provider = Provider::GoogleEmulator {
            endpoint: endpoint(&server)?,
        };
        return Ok(Cloud {
            bucket,
            path,
            provider,
        });
    }
    let credentials = variables("GOOGLE_APPLICATION_CREDENTIALS").ok_or_else(|| {
        settings(
            "missing Google Cloud Storage credentials: set GOOGLE_APPLICATION_CREDENTIALS to the \
             path of a key file (attached service accounts are not supported)",
        )
    })?;
    if credentials.trim_start().starts_with('{') {
        return Err(settings(
            "GOOGLE_APPLICATION_CREDENTIALS must be the path of a key file, not its contents",
        ));
    }
    let credentials = expand_home(&credentials, variables);
    let provider = Provider::Google { credentials };
    Ok(Cloud {
        bucket,
        path,
        provider,
    })
}

pub(super) fn azure(given: &mut Settings, variables: Variables<'_>) -> Result<Cloud, BackupError> {
    let (bucket, path) = bucket(given, "abs")?;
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
        (None, None) => {
            return Err(settings(
                "missing Azure credentials: set LITESTREAM_AZURE_ACCOUNT_KEY or \
                 LITESTREAM_AZURE_SAS_TOKEN (managed identities are not supported)",
            ));
        }
    };
    let provider = Provider::Azure {
        account: account.ok_or_else(|| {
            settings("missing setting account-name for a destination of type abs")
        })?,
        access,
        endpoint: given
            .take("endpoint")
            .map(|server| endpoint(&server))
            .transpose()?,
    };
    Ok(Cloud {
        bucket,
        path,
        provider,
    })
}

/// Returns the retry policy for one object store request. The backup writer has its own retry loop
/// on top of this.
fn retry_policy() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: 5,
        retry_timeout: Duration::from_secs(30),
    }
}

impl Cloud {
    /// Returns the prefix of sqlrep's object keys. It has no slash at either end, and is empty for
    /// the root of the bucket.
    fn key_prefix(&self) -> &str {
        match self.path.trim_matches('/') {
            "." => "",
            path => path,
        }
    }

    fn secrets(&self) -> Vec<Secret> {
        match &self.provider {
            Provider::Amazon { key, token, .. } => token.iter().chain([key]).cloned().collect(),
            Provider::Azure {
                access: Access::Key(secret) | Access::Token(secret),
                ..
            } => vec![secret.clone()],
            Provider::Google { .. } | Provider::GoogleEmulator { .. } => Vec::new(),
        }
    }

    pub(super) fn name(&self) -> String {
        let (bucket, path) = (&self.bucket, self.key_prefix());
        match &self.provider {
            Provider::Amazon { .. } => format!("s3://{bucket}/{path}"),
            Provider::Google { .. } | Provider::GoogleEmulator { .. } => {
                format!("gs://{bucket}/{path}")
            }
            Provider::Azure { account, .. } => format!("abs://{account}@{bucket}/{path}"),
        }
    }

    pub(super) fn open(&self) -> Result<ObjectStorage, BackupError> {
        let https =
            Https::new().map_err(|error| settings(format!("failed to set up TLS: {error}")))?;
        let failed = |error: object_store::Error| {
            let error = Secret::scrub(&self.secrets(), Box::new(error));
            settings(format!("{}: {error}", self.name()))
        };
        let (names, time) = match self.provider {
            Provider::Amazon { .. } => (KeyLayout::Hexadecimal, "litestream-timestamp"),
            Provider::Google { .. } | Provider::GoogleEmulator { .. } => {
                (KeyLayout::Decimal, "litestream-timestamp")
            }
            // Azure doesn't allow dashes in metadata names.
            Provider::Azure { .. } => (KeyLayout::Decimal, "litestreamtimestamp"),
        };
        Ok(ObjectStorage {
            store: self.store(https).map_err(failed)?,
            name: self.name(),
            path: self.key_prefix().to_owned(),
            spelling: self.path.clone(),
            secrets: self.secrets(),
            names,
            time,
        })
    }

    fn store(&self, https: Https) -> object_store::Result<Arc<dyn Bucket>> {
        Ok(match &self.provider {
            Provider::Amazon { .. } => Arc::new(self.amazon().with_http_connector(https).build()?),
            Provider::Google { credentials } => {
                let google = self
                    .google()
                    .with_application_credentials(credentials.to_string_lossy());
                Arc::new(google.with_http_connector(https).build()?)
            }
            Provider::GoogleEmulator { endpoint } => {
                let placeholder = StaticCredentialProvider::new(GcpCredential {
                    bearer: "nobody".to_owned(),
                });
                let google = self
                    .google()
                    .with_base_url(endpoint)
                    .with_credentials(Arc::new(placeholder));
                Arc::new(google.with_http_connector(https).build()?)
            }
            Provider::Azure {
                account,
                access,
                endpoint,
            } => {
                let azure = MicrosoftAzureBuilder::new()
                    .with_account(account)
                    .with_container_name(&self.bucket)
                    .with_allow_http(true)
                    .with_retry(retry_policy());
                let azure = match access {
                    Access::Key(key) => azure.with_access_key(key.reveal()),
                    Access::Token(token) => {
                        azure.with_config(AzureConfigKey::SasKey, token.reveal())
                    }
                };
                let azure = match endpoint {
                    Some(endpoint) => azure.with_endpoint(endpoint.clone()),
                    None => azure,
                };
                Arc::new(azure.with_http_connector(https).build()?)
            }
        })
    }

    fn google(&self) -> GoogleCloudStorageBuilder {
        GoogleCloudStorageBuilder::new()
            .with_bucket_name(&self.bucket)
            .with_retry(retry_policy())
    }

    /// Configures the S3 client. By default, the bucket name is part of the host name for Amazon
    /// S3, and part of the path for other endpoints.
    fn amazon(&self) -> AmazonS3Builder {
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&self.bucket)
            .with_retry(retry_policy());
        let Provider::Amazon {
            key_id,
            key,
            token,
            region,
            endpoint,
            path_style,
            sign_payload,
        } = &self.provider
        else {
            return builder;
        };
        let virtual_hosted = !path_style.unwrap_or(endpoint.is_some() || self.bucket.contains('.'));
        let mut builder = builder
            .with_access_key_id(key_id)
            .with_secret_access_key(key.reveal())
            .with_region(region)
            .with_unsigned_payload(!sign_payload)
            .with_virtual_hosted_style_request(virtual_hosted)
            .with_allow_http(true);
        if let Some(token) = token {
            builder = builder.with_token(token.reveal());
        }
        match endpoint {
            Some(endpoint) if virtual_hosted => {
                builder.with_endpoint(endpoint.replacen("://", &format!("://{}.", self.bucket), 1))
            }
            Some(endpoint) => builder.with_endpoint(endpoint),
            None => builder,
        }
    }
}
