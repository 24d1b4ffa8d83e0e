//! The certificate authority of a cluster, which signs each node's certificate for HTTPS.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use sqlrep_env::Env;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The lifetimes of the authority's certificate and of a node's. Nothing renews them, so they
/// outlast the machines.
const AUTHORITY_DAYS: u32 = 20 * 365;
const NODE_DAYS: u32 = 10 * 365;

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

    /// Returns a certificate for `host` and for the loopback names, and its key.
    pub(super) fn issue(&self, host: &str, env: &Env) -> Result<(String, String), String> {
        let host = host.trim_matches(['[', ']']);
        let local = ["localhost", "127.0.0.1", "::1"].into_iter();
        let hosts = [host].into_iter().chain(local.filter(|it| *it != host));
        let mut params = params(
            "sqlrep node",
            hosts.map(str::to_owned).collect(),
            NODE_DAYS,
            env,
        )?;
        // Python requires these extensions since version 3.13.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let signer = KeyPair::from_pem(&self.key).map_err(failed)?;
        let issuer = Issuer::new(authority_params(&self.name, env)?, signer);
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &issuer).map_err(failed)?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}
