//! Finds cloud credentials in the places where the clouds' own SDKs look, and refreshes them before
//! they expire.
//!
//! The source is chosen once, from the environment, and without a request. It is first contacted
//! when a store needs credentials.
//!
//! `object_store` has providers too, but they ignore profiles and `AWS_EC2_METADATA_DISABLED`, read
//! the process's environment by themselves, and fail while a token service is down even if their
//! token is still valid.

mod amazon;
mod amazon_chain;
mod amazon_hosts;
mod azure;
mod google;
mod profiles;
mod request;

pub(crate) use amazon::AmazonSource;
pub(crate) use amazon_chain::{AmazonEnvironment, is_region};
pub(crate) use amazon_hosts::AmazonHosts;
pub(crate) use azure::AzureSource;
pub(crate) use google::{GoogleAccess, GoogleSource};

use crate::environment::Variables;
use crate::https::Https;
use async_trait::async_trait;
use jiff::Timestamp;
use object_store::CredentialProvider;
use object_store::client::HttpClient;
use sqlrep_env::{Clock, SystemClock};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Time before their expiry at which credentials are refreshed.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);

/// Minimum time between two attempts to refresh credentials that are still in use.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Credentials are refreshed after this time even if they don't expire.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The address of the instance metadata service on all three clouds.
const METADATA_ADDRESS: &str = "169.254.169.254";

/// The variables that disable or move a metadata service.
const METADATA_VARIABLES: [&str; 5] = [
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "AZURE_MSI_ENDPOINT",
];

/// Returns a lookup in which values are trimmed, and an empty variable counts as unset.
///
/// The process's own settings for metadata services apply unless `variables` has others. A caller
/// that supplies its own variables, as tests do, thus can't enable a service by omission.
pub(crate) fn cloud_variables(variables: Variables<'_>) -> impl Fn(&str) -> Option<String> {
    move |name| {
        let trimmed = |value: String| Some(value.trim().to_owned()).filter(|it| !it.is_empty());
        let inherited = || {
            METADATA_VARIABLES
                .contains(&name)
                .then(|| std::env::var(name).ok())?
        };
        variables(name)
            .and_then(trimmed)
            .or_else(|| inherited().and_then(trimmed))
    }
}

/// The HTTP clients of one destination.
#[derive(Clone)]
pub(crate) struct Clients {
    /// The client for the store and for token services, which honors the proxy variables.
    pub(crate) remote: HttpClient,
    /// The client for the metadata services of the host or container.
    pub(crate) metadata: HttpClient,
}

impl Clients {
    pub(crate) fn new(remote: &Https) -> Self {
        Self {
            remote: remote.client(),
            metadata: Https::for_metadata().client(),
        }
    }
}

/// A place from which credentials can be obtained.
#[async_trait]
pub(crate) trait Source: Send + Sync {
    type Credential: Send + Sync;

    /// Returns new credentials and their remaining lifetime. An error contains no secret.
    async fn fetch(&self, clients: &Clients) -> Result<(Self::Credential, Duration), String>;
}

/// Caches the credentials of a source.
pub(crate) struct Provider<S: Source> {
    source: S,
    clients: Clients,
    cached: Mutex<Option<Cached<S::Credential>>>,
}

struct Cached<T> {
    credential: Arc<T>,
    refresh_at: Instant,
    expires_at: Instant,
}

impl<S: Source> fmt::Debug for Provider<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").finish_non_exhaustive()
    }
}

impl<S: Source> Provider<S> {
    pub(crate) fn new(source: S, clients: &Clients) -> Self {
        Self {
            source,
            clients: clients.clone(),
            cached: Mutex::new(None),
        }
    }

    /// Returns the cached credentials, and refreshes them first if they are about to expire.
    pub(crate) async fn get(&self) -> Result<Arc<S::Credential>, String> {
        let mut cached = self.cached.lock().await;
        let now = Instant::now();
        if let Some(cached) = cached.as_ref().filter(|cached| now < cached.refresh_at) {
            return Ok(cached.credential.clone());
        }
        let fetched = match cached.as_mut().filter(|old| now < old.expires_at) {
            None => self.source.fetch(&self.clients).await,
            Some(old) => {
                // Other requests use the old credentials meanwhile.
                old.refresh_at = old.expires_at.min(now + REFRESH_INTERVAL_MIN);
                drop(cached);
                let fetched = self.source.fetch(&self.clients).await;
                cached = self.cached.lock().await;
                fetched
            }
        };
        match (fetched, &mut *cached) {
            (Ok((credential, lifetime)), cached) => {
                let lifetime = lifetime.min(LIFETIME_MAX);
                let usable = lifetime.saturating_sub(REFRESH_MARGIN).max(lifetime / 2);
                let fresh = cached.insert(Cached {
                    credential: Arc::new(credential),
                    refresh_at: now + usable,
                    expires_at: now + lifetime,
                });
                Ok(fresh.credential.clone())
            }
            (Err(error), Some(old)) if Instant::now() < old.expires_at => {
                tracing::warn!(%error, "failed to refresh the cloud credentials; retrying");
                old.refresh_at = old.expires_at.min(Instant::now() + REFRESH_INTERVAL_MIN);
                Ok(old.credential.clone())
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Discards credentials that the store has rejected as expired.
    pub(crate) async fn invalidate(&self) {
        *self.cached.lock().await = None;
    }
}

#[async_trait]
impl<S: Source> CredentialProvider for Provider<S> {
    type Credential = S::Credential;

    async fn get_credential(&self) -> object_store::Result<Arc<S::Credential>> {
        let credential = self.get().await;
        credential.map_err(|error| object_store::Error::Generic {
            store: "credentials",
            source: error.into(),
        })
    }
}

/// Returns the time from now until `time`, which is zero if `time` has passed.
pub(crate) fn time_until(time: Timestamp) -> Duration {
    let time_ms = u64::try_from(time.as_millisecond()).unwrap_or_default();
    Duration::from_millis(time_ms.saturating_sub(SystemClock::start().wall().0))
}

/// Reads a file in UTF-8 or UTF-16, without a byte order mark and surrounding white space. The
/// platform rotates token files, so they are read again for each refresh.
pub(crate) fn read_trimmed(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path);
    let bytes = bytes.map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    // A comment in another encoding must not make a profile unusable.
    let (Ok(text) | Err(text)) = sqlrep_access::decode_text(&bytes);
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests;
