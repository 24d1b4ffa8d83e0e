//! The webhook's configuration, in the forms that rqlite's `-cdc-config` accepts.

use crate::endpoint::Endpoint;
use crate::{WebhookError, filter};
use regex::Regex;
use serde_json::{Map, Value};
use sqlrep_access::http::{Dialer, Proxies};
use sqlrep_access::{Connector, Identity, Trust, read_text};
use sqlrep_env::parse_duration;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Longer durations are reduced to this one, so that adding them to the time can't overflow.
const DURATION_MAX: Duration = Duration::from_hours(24 * 365);

/// The endpoint to which the leader sends the change feed, and how it batches and retries.
#[derive(Clone, Debug)]
pub struct Webhook {
    pub(crate) endpoint: Endpoint,
    tls: Arc<Connector>,
    proxy_from_environment: bool,
    pub(crate) service_id: Option<String>,
    pub(crate) row_ids_only: bool,
    pub(crate) schema_events: bool,
    pub(crate) table_filter: Option<Regex>,
    pub(crate) batch_elements_max: usize,
    pub(crate) batch_delay: Duration,
    pub(crate) record_interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) retries: Retries,
    warnings: Vec<String>,
}

/// When a failed request is repeated.
#[derive(Clone, Debug)]
pub(crate) struct Retries {
    /// Maximum number of attempts for one body, including the first.
    pub(crate) attempts_max: Option<u64>,
    is_exponential: bool,
    pause_min: Duration,
    pause_max: Duration,
}

impl Retries {
    /// Returns the pause after this number of consecutive failures. As in rqlite, the first
    /// exponential pause is already twice the minimum.
    pub(crate) fn pause(&self, failures: u64) -> Duration {
        if !self.is_exponential {
            return self.pause_min;
        }
        let factor = 2_u32.saturating_pow(u32::try_from(failures).unwrap_or(u32::MAX));
        self.pause_min.saturating_mul(factor).min(self.pause_max)
    }
}

impl Webhook {
    /// Reads the value of `--cdc-config`: a URL, `stdout`, or the path of a JSON file.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid, or if the file or a certificate can't be read or is invalid.
    pub fn read(value: &str) -> Result<Self, WebhookError> {
        if value == "stdout" || value.contains("://") {
            let object = Map::from_iter([("endpoint".to_owned(), value.into())]);
            return Self::from_object(object).map_err(WebhookError::Invalid);
        }
        let text = read_text(Path::new(value), FILE_BYTES_MAX)?;
        Self::from_json(&text).map_err(|error| WebhookError::Invalid(format!("{value}: {error}")))
    }

    /// Parses the content of a configuration file.
    ///
    /// # Errors
    ///
    /// Fails if the text is invalid, or if a certificate can't be read or is invalid.
    pub fn from_json(text: &str) -> Result<Self, WebhookError> {
        let parsed = match serde_json::from_str(text) {
            Ok(Value::Object(object)) => Self::from_object(object),
            Ok(_) => Err("expected a JSON object".to_owned()),
            Err(error) => Err(format!("invalid JSON: {error}")),
        };
        parsed.map_err(WebhookError::Invalid)
    }

    /// Returns warnings about parts of the configuration that rqlite accepts, but that are probably
    /// mistakes, such as unknown keys.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns whether the events are written to standard output.
    #[must_use]
    pub fn writes_to_stdout(&self) -> bool {
        matches!(self.endpoint, Endpoint::Stdout)
    }

    /// Returns the settings for connections. A proxy is used only on request, because the host's
    /// proxy may be unable to reach an internal receiver, and would see the events.
    pub(crate) fn dialer(&self, variables: &dyn Fn(&str) -> Option<String>) -> Dialer {
        let mut dialer = Dialer::default();
        dialer.tls = Some(self.tls.clone());
        if self.proxy_from_environment {
            dialer.proxies = Arc::new(Proxies::read(variables));
        }
        dialer
    }

    fn from_object(object: Map<String, Value>) -> Result<Self, String> {
        let mut keys = Keys::default();
        keys.add("", object);
        if let Some(tls) = keys.take("tls", "an object", |value| value.as_object().cloned())? {
            keys.add("tls.", tls);
        }
        let endpoint = keys.text("endpoint")?.ok_or("the endpoint is missing")?;
        let table_filter = keys.text("table_filter")?;
        let table_filter = table_filter.as_deref().map(filter::compile).transpose();
        let batch_elements_max = keys.positive("max_batch_size")?.unwrap_or(10);
        Ok(Self {
            endpoint: Endpoint::parse(&endpoint)?,
            tls: Arc::new(connector(&mut keys)?),
            proxy_from_environment: keys.switch("proxy_from_environment")?,
            service_id: keys.text("service_id")?,
            row_ids_only: keys.switch("row_ids_only")?,
            schema_events: keys.switch("schema_events")?,
            table_filter: table_filter.map_err(|error| format!("invalid table_filter: {error}"))?,
            batch_elements_max: usize::try_from(batch_elements_max).unwrap_or(usize::MAX),
            batch_delay: keys.duration("max_batch_delay", Duration::from_millis(200))?,
            record_interval: keys.duration("high_watermark_interval", Duration::from_secs(1))?,
            timeout: keys.duration("transmit_timeout", Duration::from_secs(5))?,
            retries: retries(&mut keys)?,
            warnings: keys.finish(),
        })
    }
}

fn retries(keys: &mut Keys) -> Result<Retries, String> {
    let expected = "0, 1, \"LinearRetryPolicy\" or \"ExponentialRetryPolicy\"";
    let is_exponential = keys.take("transmit_retry_policy", expected, |value| {
        let name = value.as_str().map(str::to_ascii_lowercase);
        match (value.as_u64(), name.as_deref()) {
            (Some(0), _) | (_, Some("linearretrypolicy")) => Some(false),
            (Some(1), _) | (_, Some("exponentialretrypolicy")) => Some(true),
            _ => None,
        }
    })?;
    Ok(Retries {
        attempts_max: keys.positive("transmit_max_retries")?,
        is_exponential: is_exponential.unwrap_or(false),
        pause_min: keys.duration("transmit_min_backoff", Duration::from_secs(1))?,
        pause_max: keys.duration("transmit_max_backoff", Duration::from_secs(30))?,
    })
}

fn connector(keys: &mut Keys) -> Result<Connector, String> {
    let trust = Trust {
        authorities: keys.text("tls.ca_cert_file")?.map(PathBuf::from),
        any: keys.switch("tls.insecure_skip_verify")?,
        server_name: keys.text("tls.server_name")?,
        common_name: None,
    };
    let identity = match (keys.text("tls.cert_file")?, keys.text("tls.key_file")?) {
        (Some(certificate), Some(key)) => Some(Identity::Files {
            certificate: certificate.into(),
            key: key.into(),
        }),
        (None, None) => None,
        _ => return Err("tls.cert_file and tls.key_file must be specified together".to_owned()),
    };
    Connector::new(trust, identity).map_err(|error| error.to_string())
}

/// The keys of a file that haven't been read yet. As in Go, keys match in any case, and null is the
/// same as a missing key.
#[derive(Default)]
struct Keys {
    values: BTreeMap<String, Value>,
    warnings: Vec<String>,
}

impl Keys {
    fn add(&mut self, prefix: &str, object: Map<String, Value>) {
        for (key, value) in object {
            let key = format!("{prefix}{}", key.to_lowercase());
            self.values.insert(key, value);
        }
    }

    /// Removes a key and converts its value. The error doesn't quote the value, which may contain a
    /// password.
    fn take<T>(
        &mut self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let value = self.values.remove(key).filter(|value| !value.is_null());
        let invalid = || format!("invalid {key}: expected {expected}");
        value
            .map(|value| convert(&value).ok_or_else(invalid))
            .transpose()
    }

    /// Reads a string. An empty string is the same as a missing key.
    fn text(&mut self, key: &str) -> Result<Option<String>, String> {
        let text = self.take(key, "a string", |value| value.as_str().map(str::to_owned))?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn switch(&mut self, key: &str) -> Result<bool, String> {
        let switch = self.take(key, "true or false", Value::as_bool)?;
        Ok(switch.unwrap_or(false))
    }

    /// Reads an integer. Zero and negative numbers select the default.
    fn positive(&mut self, key: &str) -> Result<Option<u64>, String> {
        let number = self.take(key, "an integer", Value::as_i64)?.unwrap_or(0);
        if number < 0 {
            let warning = format!("{key} is negative; using the default");
            self.warnings.push(warning);
        }
        Ok(u64::try_from(number).ok().filter(|&number| number > 0))
    }

    /// Reads a duration. Zero selects the default.
    fn duration(&mut self, key: &str, default: Duration) -> Result<Duration, String> {
        let time = if self.values.get(key).is_some_and(Value::is_i64) {
            let time = self.positive(key)?.map(Duration::from_nanos);
            // Such a number was probably meant as seconds or milliseconds. Setting the delay to
            // almost nothing is the usual way to turn batching off, though.
            if let Some(time) = time.filter(|time| time.as_millis() == 0)
                && key != "max_batch_delay"
            {
                let warning = format!("{key} is only {time:?}, because numbers are nanoseconds");
                self.warnings.push(warning);
            }
            time
        } else {
            let expected = "a duration such as \"250ms\", or an integer number of nanoseconds";
            self.take(key, expected, |value| parse_duration(value.as_str()?).ok())?
        };
        let time = time.filter(|time| !time.is_zero());
        Ok(time.unwrap_or(default).min(DURATION_MAX))
    }

    /// Returns the warnings. An unknown key is not an error, because rqlited accepts it.
    fn finish(mut self) -> Vec<String> {
        let unknown = self.values.keys();
        let unknown = unknown.map(|key| format!("ignoring the unknown key {key:?}"));
        self.warnings.extend(unknown);
        self.warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(keys: &str) -> Result<Webhook, String> {
        let text = format!(r#"{{"endpoint":"stdout",{keys}}}"#);
        Webhook::from_json(&text).map_err(|error| error.to_string())
    }

    fn pauses(webhook: &Webhook) -> [u128; 5] {
        [1, 2, 3, 4, u64::MAX].map(|failures| webhook.retries.pause(failures).as_millis())
    }

    #[test]
    fn missing_null_and_zero_values_select_the_defaults_of_rqlite() {
        let zeros = r#""max_batch_size":0,"max_batch_delay":0,"transmit_timeout":"0s",
            "transmit_max_retries":0,"table_filter":"","service_id":"","tls":null,
            "high_watermark_interval":null"#;
        for webhook in [Webhook::read("stdout").unwrap(), parse(zeros).unwrap()] {
            let times = [
                webhook.batch_delay,
                webhook.record_interval,
                webhook.timeout,
            ];
            assert_eq!(times.map(|time| time.as_millis()), [200, 1000, 5000]);
            assert_eq!(webhook.batch_elements_max, 10);
            assert_eq!(webhook.retries.attempts_max, None);
            assert_eq!(pauses(&webhook), [1000; 5]);
            assert!(webhook.table_filter.is_none() && webhook.service_id.is_none());
            assert!(!webhook.row_ids_only && !webhook.schema_events);
            assert!(webhook.warnings().is_empty());
        }
    }

    #[test]
    fn durations_and_the_policy_are_numbers_or_text() {
        for keys in [
            r#""transmit_retry_policy":1,"transmit_min_backoff":100000000,
               "transmit_max_backoff":700000000"#,
            r#""Transmit_Retry_Policy":"ExponentialRetryPolicy","TRANSMIT_MIN_BACKOFF":"100ms",
               "transmit_max_backoff":"0.7s""#,
        ] {
            assert_eq!(pauses(&parse(keys).unwrap()), [200, 400, 700, 700, 700]);
        }
    }

    #[test]
    fn probable_mistakes_are_warnings() {
        let keys = r#""transmit_timeout":5,"max_batch_size":-1,"tabel":1,"TLS":{"ca":"x"}"#;
        assert_eq!(
            parse(keys).unwrap().warnings(),
            [
                "max_batch_size is negative; using the default",
                "transmit_timeout is only 5ns, because numbers are nanoseconds",
                "ignoring the unknown key \"tabel\"",
                "ignoring the unknown key \"tls.ca\"",
            ]
        );
    }

    #[test]
    fn errors_name_the_key() {
        for (keys, fragment) in [
            (r#""endpoint":null"#, "the endpoint is missing"),
            (r#""endpoint":"ftp://u:hush@h""#, "unsupported scheme"),
            (
                r#""endpoint":["http://u:hush@h"]"#,
                "endpoint: expected a string",
            ),
            (r#""row_ids_only":"yes""#, "row_ids_only: expected true or"),
            (r#""table_filter":"(""#, "invalid table_filter"),
            (r#""max_batch_size":1.5"#, "max_batch_size: expected an"),
            (r#""max_batch_delay":"5""#, "max_batch_delay: expected a"),
            (r#""transmit_retry_policy":2"#, "policy: expected 0, 1"),
            (r#""tls":true"#, "tls: expected an object"),
            (r#""tls":{"cert_file":"a"}"#, "must be specified together"),
            (r#""tls":{"ca_cert_file":"/nonexistent"}"#, "/nonexistent"),
            ("", "invalid JSON: trailing comma at line 1"),
        ] {
            let error = parse(keys).unwrap_err();
            assert!(
                error.contains(fragment) && !error.contains("hush"),
                "{error}"
            );
        }
    }

    #[test]
    fn files_are_read_in_common_encodings_without_expanding_variables() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cdc.json");
        let read = || Webhook::read(path.to_str().unwrap());
        assert!(read().unwrap_err().to_string().contains("cdc.json"));
        let text = "\u{feff}{\r\n\"endpoint\": \"stdout\",\r\n\"service_id\": \"é$PATH\"\r\n}\r\n";
        let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes().to_vec(), wide] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read().unwrap().service_id.as_deref(), Some("é$PATH"));
        }
    }
}
