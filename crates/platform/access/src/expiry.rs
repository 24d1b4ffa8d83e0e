//! The expiry of an endpoint's own certificate.

use rustls::pki_types::CertificateDer;
use sqlrep_env::UnixMillis;
use std::path::{Path, PathBuf};
use std::time::Duration;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// The longest time before its expiry for which a certificate is reported.
const NOTICE_MAX: Duration = Duration::from_secs(14 * 24 * 3600);

/// The validity of the certificate in a chain that expires first.
pub(crate) struct Expiry {
    file: PathBuf,
    lifetime: Duration,
    /// The time of the expiry, since the Unix epoch.
    at: Duration,
}

impl Expiry {
    /// Returns `None` if no certificate can be parsed. Such a chain fails in the handshake.
    pub(crate) fn of(file: &Path, chain: &[CertificateDer<'_>]) -> Option<Self> {
        let all = chain.iter().filter_map(|der| {
            let certificate = Certificate::from_der(der).ok()?;
            let validity = certificate.tbs_certificate().validity();
            let at = validity.not_after.to_unix_duration();
            Some(Self {
                file: file.to_owned(),
                lifetime: at.saturating_sub(validity.not_before.to_unix_duration()),
                at,
            })
        });
        all.min_by_key(|expiry| expiry.at)
    }

    pub(crate) fn seconds_left(&self, now: UnixMillis) -> f64 {
        self.at.as_secs_f64() - Duration::from_millis(now.0).as_secs_f64()
    }

    /// Returns a warning if the certificate should have been renewed. Automatic renewal of a
    /// short-lived certificate takes place before the last quarter of its lifetime.
    pub(crate) fn warning(&self, now: UnixMillis) -> Option<String> {
        let left = self.at.saturating_sub(Duration::from_millis(now.0));
        let when = match left.as_secs() / 3600 {
            _ if left > NOTICE_MAX.min(self.lifetime / 4) => return None,
            _ if left.is_zero() => "has expired, so new connections fail".to_owned(),
            0 | 1 => "expires within two hours".to_owned(),
            hours @ ..48 => format!("expires in {hours} hours"),
            hours => format!("expires in {} days", hours / 24),
        };
        Some(format!(
            "the certificate in {} {when}; replace the file, which needs no restart",
            self.file.display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_two_weeks_or_a_quarter_of_the_lifetime_before_the_expiry() {
        let warning = |days: u64, hours_left: i64| {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = rcgen::date_time_ymd(2030, 1, 1);
            params.not_after = params.not_before + Duration::from_secs(days * 24 * 3600);
            let now = (params.not_after.unix_timestamp() - hours_left * 3600) * 1000;
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap());
            let expiry = Expiry::of(Path::new("a.pem"), &[certificate.unwrap().into()]).unwrap();
            expiry.warning(UnixMillis(now.try_into().unwrap()))
        };
        assert_eq!(warning(90, 15 * 24), None);
        assert!(
            warning(90, 13 * 24)
                .unwrap()
                .contains("a.pem expires in 13 days")
        );
        assert_eq!(warning(1, 7), None);
        assert!(warning(1, 5).unwrap().contains("in 5 hours"));
        assert!(warning(1, -1).unwrap().contains("has expired"));
    }
}
