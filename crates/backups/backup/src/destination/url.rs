//! Converts Litestream's URLs to settings. Errors never quote the URL, because it may contain a
//! password.

use super::settings::Settings;
use crate::error::{BackupError, settings};
use crate::redact::redact_url;
use percent_encoding::percent_decode_str;
use std::net::IpAddr;
use url::{ParseError, Url};

pub(super) fn has_scheme(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| {
        !scheme.is_empty()
            && scheme
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    })
}

fn invalid_url(error: ParseError) -> BackupError {
    settings(format!("invalid destination URL: {error}"))
}

fn plain(text: &str) -> Result<String, BackupError> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(String::from)
        .map_err(|_| settings("invalid destination URL: a percent-encoded part is not valid UTF-8"))
}

/// Returns the settings that a URL specifies. Text that isn't a URL is treated as a directory path.
pub(super) fn parse_settings(text: &str) -> Result<Settings, BackupError> {
    let mut found = Settings::default();
    let file = text.strip_prefix("file://");
    if file.is_some() || !has_scheme(text) {
        let (path, query) = file.map_or((text, ""), |rest| {
            rest.split_once('?').unwrap_or((rest, ""))
        });
        for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
            found.put(&name, value.into_owned());
        }
        found.put("path", path.to_owned());
        return Ok(found);
    }
    if text.to_lowercase().starts_with("s3://arn:") {
        return Err(settings(
            "S3 access points are not supported: specify the bucket name",
        ));
    }
    let url = Url::parse(text).map_err(invalid_url)?;
    let host = plain(url.host_str().unwrap_or_default())?;
    found.put("type", url.scheme().to_owned());
    check_unambiguous(&url)?;
    // Litestream turns an empty path into `.`, and trims leading and trailing slashes from any
    // other path. An SFTP path stays absolute.
    let path = match url.path() {
        "" if url.scheme() != "sftp" => ".",
        path if url.scheme() == "sftp" => path,
        path => path.trim_matches('/'),
    };
    found.put("path", plain(path)?);
    match url.scheme() {
        "s3" => s3_host(&host, url.port(), &mut found),
        "sftp" => {
            found.put("host", format!("{host}:{}", url.port().unwrap_or(22)));
            found.put("user", plain(url.username())?);
            if let Some(password) = url.password() {
                found.put("password", plain(password)?);
            }
        }
        "abs" => {
            found.put("bucket", host);
            found.put("account-name", plain(url.username())?);
        }
        _ => found.put("bucket", host),
    }
    for (name, value) in url.query_pairs() {
        found.put(&name, value.into_owned());
    }
    Ok(found)
}

/// Rejects the path of a new directory if it was probably meant as a URL. The backup would
/// otherwise stay on the host that it should protect.
pub(super) fn check_not_mistyped(path: &str) -> Result<(), BackupError> {
    let text = path.trim_start().to_ascii_lowercase();
    let first = text.split('/').next().unwrap_or_default();
    let has_scheme = ["s3", "gs", "gcs", "abs", "sftp", "file"]
        .iter()
        .any(|scheme| {
            let rest = text.strip_prefix(scheme).unwrap_or_default();
            rest.starts_with([':', ';']) || rest.starts_with("//")
        });
    if !has_scheme && !first.ends_with(':') {
        return Ok(());
    }
    if std::path::Path::new(path).is_dir() {
        tracing::warn!(
            path,
            "the destination looks like a URL, but is a local directory"
        );
        return Ok(());
    }
    Err(settings(
        "the destination looks like a mistyped or misplaced URL: expected SCHEME://…, as in \
         s3://BUCKET/PATH; to use a local directory with this name, give its absolute path",
    ))
}

/// Rejects a URL in which an unescaped character may have truncated a secret. The rest of the
/// secret would be parsed as a host, a path or a setting's name, and would appear in errors.
fn check_unambiguous(url: &Url) -> Result<(), BackupError> {
    let query = url.query().unwrap_or_default().split('&');
    let names = query.clone().filter_map(|pair| pair.split('=').next());
    let mut after_host = names.chain([url.path()]).chain(url.fragment());
    let has_user = !url.username().is_empty();
    let may_have_password = url.password().is_some() || !has_user && url.port().is_some();
    if may_have_password && after_host.any(|part| part.contains('@')) {
        return Err(settings(
            "ambiguous destination URL: percent-encode `/`, `?` and `#` in a password, and write \
             `@` after the host as %40",
        ));
    }
    let is_secret =
        |pair: &str| pair.contains('=') && redact_url(&format!("?{pair}")).ends_with('*');
    let mut from_secret = query.skip_while(|pair| !is_secret(pair));
    if from_secret.any(|pair| !pair.is_empty() && !pair.contains('=')) {
        return Err(settings(
            "the destination URL has a parameter without a value: write `&` in a value as %26",
        ));
    }
    Ok(())
}

/// Parses the host of an S3 URL: `BUCKET`, `BUCKET.s3.REGION.amazonaws.com`, the same form with
/// another provider's domain, `BUCKET.REGION.digitaloceanspaces.com`, or `BUCKET.HOST:PORT`.
fn s3_host(host: &str, port: Option<u16>, found: &mut Settings) {
    let mut put = |bucket: &str, endpoint: Option<String>, region: Option<&str>| {
        found.put("bucket", bucket.to_owned());
        found.put("endpoint", endpoint.unwrap_or_default());
        found.put("region", region.unwrap_or_default().to_owned());
    };
    if let Some(port) = port {
        return match host.split_once('.') {
            Some((bucket, server)) => put(bucket, Some(format!("{server}:{port}")), None),
            None => put(host, Some(format!("{host}:{port}")), None),
        };
    }
    let spaces = host.strip_suffix(".digitaloceanspaces.com");
    if let Some((bucket, region)) = spaces.and_then(|rest| rest.rsplit_once('.')) {
        let endpoint = format!("https://{region}.digitaloceanspaces.com");
        return put(bucket, Some(endpoint), Some(region));
    }
    let Some((bucket, provider)) = host.split_once(".s3.") else {
        return put(host, None, None);
    };
    // In a host such as `s3.filebase.com`, the provider's domain is not preceded by a region.
    let region = provider
        .split_once('.')
        .filter(|(_, domain)| domain.contains('.'));
    let region = region.map(|(region, _)| region);
    match provider.strip_suffix("amazonaws.com") {
        Some("") => put(bucket, None, None),
        Some(_) => put(bucket, None, region),
        None => put(bucket, Some(format!("https://s3.{provider}")), region),
    }
}

/// Validates an endpoint and adds a scheme if it has none. The default is HTTPS, except for the
/// local host and private networks.
pub(super) fn endpoint(text: &str) -> Result<String, BackupError> {
    // The URL parser would skip a newline, but the HTTP client doesn't.
    if text.contains(char::is_control) {
        return Err(settings(
            "invalid endpoint: it contains a control character",
        ));
    }
    let url = match text.split_once("://") {
        Some(("http" | "https", _)) => text.to_owned(),
        Some(_) => {
            return Err(settings(
                "invalid endpoint: the scheme must be http:// or https://",
            ));
        }
        None => format!("http://{text}"),
    };
    let parsed = Url::parse(&url).map_err(invalid_url)?;
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err(settings(
            "invalid endpoint: it must not contain a user name or password; use the credential \
             settings instead",
        ));
    }
    if parsed.query().is_some() {
        return Err(settings(
            "invalid endpoint: it must not contain a query; pass a shared access signature as \
             sas-token",
        ));
    }
    let host = parsed.host_str().unwrap_or_default();
    let is_private = match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_private(),
        Ok(IpAddr::V6(address)) => address.is_loopback() || address.is_unique_local(),
        Err(_) => host == "localhost" || host.ends_with(".localhost") || host.ends_with(".local"),
    };
    let plain = url.trim_end_matches('/').to_owned();
    if text.contains("://") || is_private {
        return Ok(plain);
    }
    Ok(plain.replacen("http://", "https://", 1))
}
