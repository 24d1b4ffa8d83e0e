//! The settings and the client of a destination on Amazon S3 or an S3-compatible store.

use super::settings::Settings;
use super::url::endpoint;
use crate::credentials::{AmazonEnvironment, AmazonSource, Clients, is_region, read_trimmed};
use crate::environment::{Variables, expand_home};
use crate::error::{BackupError, settings};
use crate::remote::{Bucket, Conditions, Parts, S3Client, S3Options, SharedClient};
use crate::secret::Secret;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::Uri;
use md5::{Digest, Md5};
use object_store::RetryConfig;
use object_store::aws::AmazonS3Builder;
use object_store::client::HttpClient;
use sqlrep_env::parse_size;
use std::error::Error;

/// Limits of S3 for the size of a part.
const PART_BYTES_MIN: u64 = 5 << 20;
const PART_BYTES_MAX: u64 = 5 << 30;

/// Maximum value of `concurrency`.
const PARTS_IN_FLIGHT_MAX: usize = 1000;

/// Storage classes whose objects can't be read without first being restored.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

#[derive(Clone)]
pub(super) struct Amazon {
    options: S3Options,
    /// An error is reported only when the destination is opened, because commands that list the
    /// configured databases need no credentials.
    source: Result<AmazonSource, String>,
    parts: Parts,
    kms_key: Option<String>,
    pub(super) storage_class: Option<String>,
}

impl Amazon {
    pub(super) fn parse(
        bucket: &str,
        given: &mut Settings,
        environment: &AmazonEnvironment<'_>,
        variables: Variables<'_>,
    ) -> Result<Self, BackupError> {
        let region = given.take("region").or_else(|| environment.region());
        let region = region.as_deref().map_or("us-east-1", str::trim);
        if !is_region(region) {
            return Err(settings(
                "invalid region: expected a name such as us-east-1",
            ));
        }
        let server = given
            .take("endpoint")
            .or_else(|| variables("LITESTREAM_S3_ENDPOINT"))
            .or_else(|| environment.endpoint("s3"));
        // Amazon's certificate doesn't cover a host name that contains a bucket name with dots.
        let is_path_style = server.is_some() || bucket.contains('.');
        let options = S3Options {
            bucket: bucket.to_owned(),
            region: region.to_owned(),
            endpoint: server.as_deref().map(endpoint).transpose()?,
            hosts: environment.hosts(),
            is_path_style: given.flag("force-path-style")?.unwrap_or(is_path_style),
            signs_payload: given.flag("sign-payload")?.unwrap_or(true),
            sends_md5: given.flag("require-content-md5")?.unwrap_or(true),
            customer_key: customer_key(given, variables)?,
        };
        let url = options.url(region);
        if url.parse::<Uri>().is_err() || url::Url::parse(&url).is_err() {
            return Err(settings(format!("invalid bucket name {bucket:?}")));
        }
        let kms_key = given.take("sse-kms-key-id");
        if kms_key.is_some() && options.customer_key.is_some() {
            return Err(settings(
                "sse-kms-key-id can't be combined with a customer key",
            ));
        }
        let (key_id, key) = (given.take("access-key-id"), given.take("secret-access-key"));
        Ok(Self {
            source: environment.source(key_id, key, region),
            options,
            parts: parts(given)?,
            kms_key,
            storage_class: storage_class(given)?,
        })
    }

    pub(super) fn connect(
        &self,
        clients: &Clients,
        retry: RetryConfig,
    ) -> Result<Bucket, Box<dyn Error + Send + Sync>> {
        let options = &self.options;
        let client = S3Client::new(options.clone(), self.source.clone()?, clients);
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&options.bucket)
            // With this setting, the endpoint is the URL of the bucket in either style.
            .with_virtual_hosted_style_request(true)
            .with_endpoint(options.url(&options.region))
            // `client` signs the requests. Without a key, the builder would add a provider.
            .with_skip_signature(true)
            .with_access_key_id("unused")
            .with_secret_access_key("unused")
            // Files are deleted one at a time, and not every store has bulk deletion.
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_http_connector(SharedClient(HttpClient::new(client.clone())));
        if let Some(key) = &self.kms_key {
            builder = builder.with_sse_kms_encryption(key);
        }
        if let Some(key) = &options.customer_key {
            builder = builder.with_ssec_encryption(key.reveal());
        }
        let conditions = match options.endpoint {
            Some(_) => Conditions::Unknown,
            None => Conditions::Enforced,
        };
        Ok(Bucket::new(builder.build()?).with_s3(client, self.parts, conditions))
    }
}

fn parts(given: &mut Settings) -> Result<Parts, BackupError> {
    let mut parts = Parts::default();
    if let Some(text) = given.take("part-size") {
        let bytes = parse_decimal_size(text.trim()).filter(|bytes| *bytes <= PART_BYTES_MAX);
        // Litestream's manual gives 5MB as an example, which is slightly below the limit of S3.
        let bytes = bytes.and_then(|bytes| usize::try_from(bytes.max(PART_BYTES_MIN)).ok());
        parts.bytes = bytes.ok_or_else(|| {
            settings("invalid value for part-size: expected a size up to 5GiB, such as 16MiB")
        })?;
    }
    if let Some(text) = given.take("concurrency") {
        let count = text.parse().ok();
        let count = count.filter(|count| (1..=PARTS_IN_FLIGHT_MAX).contains(count));
        parts.in_flight = count.ok_or_else(|| {
            settings(format!(
                "invalid value for concurrency: expected a number from 1 to {PARTS_IN_FLIGHT_MAX}"
            ))
        })?;
    }
    Ok(parts)
}

/// Parses a size that may have a fraction, such as `7.5MB`.
fn parse_decimal_size(text: &str) -> Option<u64> {
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    let decimals = rest.bytes().take_while(u8::is_ascii_digit).count();
    let scale = 10_u64.checked_pow(decimals.try_into().ok()?)?;
    Some(parse_size(&format!("{whole}{rest}")).ok()? / scale)
}

fn storage_class(given: &mut Settings) -> Result<Option<String>, BackupError> {
    let Some(class) = given.take("storage-class") else {
        return Ok(None);
    };
    if !class.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(settings(
            "invalid storage-class: expected a name such as STANDARD_IA",
        ));
    }
    if ARCHIVE_CLASSES.contains(&class.as_str()) {
        return Err(settings(format!(
            "storage-class {class} isn't supported: compaction and verification must be able to \
             read the files; use GLACIER_IR"
        )));
    }
    Ok(Some(class))
}

/// Returns the key for SSE-C in Base64.
fn customer_key(
    given: &mut Settings,
    variables: Variables<'_>,
) -> Result<Option<Secret>, BackupError> {
    let algorithm = given.take("sse-customer-algorithm");
    if algorithm.as_ref().is_some_and(|name| name != "AES256") {
        return Err(settings(
            "invalid value for sse-customer-algorithm: expected AES256",
        ));
    }
    let digest = given.take("sse-customer-key-md5");
    let key = match (
        given.take("sse-customer-key"),
        given.take("sse-customer-key-path"),
    ) {
        (_, Some(path)) => read_trimmed(&expand_home(&path, variables)).map_err(settings)?,
        // The query of a URL turns an unescaped `+` into a space.
        (Some(key), None) => key.trim_end_matches(['\r', '\n']).replace(' ', "+"),
        (None, None) if algorithm.is_none() && digest.is_none() => return Ok(None),
        (None, None) => {
            return Err(settings(
                "missing setting sse-customer-key or sse-customer-key-path",
            ));
        }
    };
    let bytes = BASE64_STANDARD
        .decode(&key)
        .ok()
        .filter(|bytes| bytes.len() == 32);
    let bytes =
        bytes.ok_or_else(|| settings("invalid sse-customer-key: expected 32 bytes in Base64"))?;
    let expected = BASE64_STANDARD.encode(Md5::digest(bytes));
    if digest.is_some_and(|digest| digest.replace(' ', "+") != expected) {
        return Err(settings("sse-customer-key-md5 doesn't match the key"));
    }
    Ok(Some(Secret::new(key)))
}
