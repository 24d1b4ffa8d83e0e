//! The certificate authority of a cluster, which signs each node's certificate for HTTPS.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use sqlrep_env::Env;
use std::collections::BTreeSet;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The lifetimes of the authority's certificate and of a node's. Nothing renews them, so they
/// outlast the machines.
const AUTHORITY_DAYS: u32 = 20 * 365;
pub(super) const NODE_DAYS: u32 = 10 * 365;

/// The keys use ECDSA with P-256, which browsers accept, unlike Ed25519.
#[derive(Serialize, Deserialize)]
pub(super) struct Authority {
    /// The common name, which distinguishes the clusters in a client's trust store.
    name: String,
    pub(super) certificate: String,
    key: String,
}

fn failed(error: rcgen::Error) -> String {
    format!("failed to create a certificate: {error}")
}

fn params(
    name: &str,
    hosts: Vec<String>,
    days: u32,
    env: &Env,
) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    // The default follows from the key, which a renewal keeps. Firefox rejects a repeated number.
    let mut serial = vec![0; 16];
    env.entropy.fill(&mut serial);
    params.serial_number = Some(serial.into());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(env.clock.wall().0);
    // A client's clock may be behind.
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    Ok(params)
}

fn authority_params(name: &str, env: &Env) -> Result<CertificateParams, String> {
    let mut params = params(name, Vec::new(), AUTHORITY_DAYS, env)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Returns the DER of a certificate, if that has the length which it declares.
fn decode_certificate(pem: &str) -> Option<Vec<u8>> {
    let body = pem.trim().strip_prefix("-----BEGIN CERTIFICATE-----")?;
    let body = body.strip_suffix("-----END CERTIFICATE-----")?;
    let der = STANDARD
        .decode(String::from_iter(body.split_whitespace()))
        .ok()?;
    let [0x30, 0x82, high, low, contents @ ..] = &der[..] else {
        return None;
    };
    (contents.len() == usize::from(u16::from_be_bytes([*high, *low]))).then_some(der)
}

pub(super) fn generate_key() -> Result<String, String> {
    Ok(KeyPair::generate().map_err(failed)?.serialize_pem())
}

/// Parses the value of `--name`.
pub(super) fn parse_name(text: &str) -> Result<String, String> {
    let text = text.trim().trim_matches(['[', ']']);
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    let is_host = text
        .strip_prefix("*.")
        .unwrap_or(text)
        .split('.')
        .all(is_label);
    match is_host || text.parse::<std::net::IpAddr>().is_ok() {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("expected a host name or an IP address, without a port".to_owned()),
    }
}

impl Authority {
    pub(super) fn generate(env: &Env) -> Result<Self, String> {
        let name = format!("sqlrep cluster {:016x}", env.entropy.next());
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = authority_params(&name, env)?.self_signed(&key);
        Ok(Self {
            certificate: certificate.map_err(failed)?.pem(),
            key: key.serialize_pem(),
            name,
        })
    }

    /// Returns whether the certificate and the key are whole, and belong to this authority.
    pub(super) fn is_complete(&self) -> bool {
        let Some(der) = decode_certificate(&self.certificate) else {
            return false;
        };
        let contains = |part: &[u8]| memchr::memmem::find(&der, part).is_some();
        contains(self.name.as_bytes())
            && KeyPair::from_pem(&self.key).is_ok_and(|key| contains(key.public_key_raw()))
    }

    /// Returns a certificate for `names` and for the loopback names.
    pub(super) fn issue(
        &self,
        names: &BTreeSet<String>,
        key: &str,
        days: u32,
        env: &Env,
    ) -> Result<String, String> {
        let names = names.iter().map(|name| name.trim_matches(['[', ']']));
        let hosts = BTreeSet::from_iter(names.chain(["localhost", "127.0.0.1", "::1"]));
        let mut params = params(
            "sqlrep node",
            hosts.into_iter().map(str::to_owned).collect(),
            days,
            env,
        )?;
        // Python requires these extensions since version 3.13.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let signer = KeyPair::from_pem(&self.key).map_err(failed)?;
        let issuer = Issuer::new(authority_params(&self.name, env)?, signer);
        let key = KeyPair::from_pem(key).map_err(failed)?;
        Ok(params.signed_by(&key, &issuer).map_err(failed)?.pem())
    }
}
