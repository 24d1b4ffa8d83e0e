//! Chooses the source of AWS credentials, the region and the endpoints from the environment and the
//! profiles. The order is that of the AWS SDK for Go, which Litestream and rqlite use.

use super::METADATA_ADDRESS;
use super::amazon::{AmazonSource, Keys, Role};
use super::amazon_hosts::AmazonHosts;
use super::profiles::{Profiles, Section};
use crate::environment::{Variables, expand_home};
use crate::secret::Secret;
use std::path::PathBuf;
use url::{Host, Url};

/// The address of the credentials service of ECS.
const CONTAINER_ADDRESS: &str = "169.254.170.2";

/// The hosts other than loopback from which container credentials may be requested without TLS:
/// the agents of ECS and of EKS Pod Identity.
const CONTAINER_HOSTS: [&str; 4] = [
    CONTAINER_ADDRESS,
    "169.254.170.23",
    "[fd00:ec2::23]",
    "localhost",
];

/// Maximum number of roles that are assumed one after another.
const CHAINED_ROLES_MAX: usize = 8;

/// The AWS settings of this process.
pub(crate) struct AmazonEnvironment<'a> {
    variables: Variables<'a>,
    profiles: Profiles,
    /// The profile that the environment selects, if any.
    selected: Option<String>,
}

impl<'a> AmazonEnvironment<'a> {
    pub(crate) fn read(variables: Variables<'a>) -> Self {
        Self {
            variables,
            profiles: Profiles::read(variables),
            selected: variables("AWS_PROFILE").or_else(|| variables("AWS_DEFAULT_PROFILE")),
        }
    }

    fn profile_name(&self) -> &str {
        self.selected.as_deref().unwrap_or("default")
    }

    fn profile_setting(&self, name: &str) -> Option<String> {
        let profile = self.profiles.section("profile", self.profile_name())?;
        profile.get(name).cloned()
    }

    /// Returns the variable `AWS_NAME`, or else the profile's setting `name`.
    fn setting(&self, name: &str) -> Option<String> {
        let variable = (self.variables)(&format!("AWS_{}", name.to_uppercase()));
        variable.or_else(|| self.profile_setting(name))
    }

    fn is_true(&self, name: &str) -> bool {
        let value = self.setting(name);
        value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    pub(crate) fn region(&self) -> Option<String> {
        let region = (self.variables)("AWS_REGION");
        let region = region.or_else(|| (self.variables)("AWS_DEFAULT_REGION"));
        region.or_else(|| self.profile_setting("region"))
    }

    pub(crate) fn hosts(&self) -> AmazonHosts {
        AmazonHosts {
            is_fips: self.is_true("use_fips_endpoint"),
            is_dual_stack: self.is_true("use_dualstack_endpoint"),
        }
    }

    /// Returns the file of the certificates that are trusted besides the system's.
    pub(crate) fn ca_bundle(&self) -> Option<PathBuf> {
        Some(expand_home(&self.setting("ca_bundle")?, self.variables))
    }

    /// Returns the endpoint that is configured for a service such as `s3`.
    pub(crate) fn endpoint(&self, service: &str) -> Option<String> {
        if self.is_true("ignore_configured_endpoint_urls") {
            return None;
        }
        let in_services = || {
            let services = self.profile_setting("services")?;
            let services = self.profiles.section("services", &services)?;
            services.get(&format!("{service}.endpoint_url")).cloned()
        };
        (self.variables)(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()))
            .or_else(|| (self.variables)("AWS_ENDPOINT_URL"))
            .or_else(in_services)
            .or_else(|| self.profile_setting("endpoint_url"))
    }

    /// Returns the source of credentials. `key_id` and `key` are the destination's own settings,
    /// and `region` is the region in which roles are assumed.
    pub(crate) fn source(
        &self,
        key_id: Option<String>,
        key: Option<String>,
        region: &str,
    ) -> Result<AmazonSource, String> {
        let variables = self.variables;
        if let Some(keys) = self.keys(key_id, key)? {
            return Ok(keys);
        }
        if let Some(path) = variables("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let arn = variables("AWS_ROLE_ARN");
            let arn = arn.ok_or("AWS_WEB_IDENTITY_TOKEN_FILE is set, but AWS_ROLE_ARN isn't")?;
            let session = variables("AWS_ROLE_SESSION_NAME");
            let role = self.role(&arn, session.as_ref(), region)?;
            return Ok(AmazonSource::WebIdentity(role, path.into()));
        }
        let name = self.profile_name();
        if (self.selected.is_some() || self.profiles.section("profile", name).is_some())
            && let Some(source) = self.profile_source(name, region, 0)?
        {
            return Ok(source);
        }
        self.container()?.map_or_else(|| self.instance(), Ok)
    }

    /// Completes the given parts of an access key from the environment.
    fn keys(
        &self,
        id: Option<String>,
        key: Option<String>,
    ) -> Result<Option<AmazonSource>, String> {
        let variables = self.variables;
        let mut token = None;
        let mut complete = |given: Option<String>, variable: &str| {
            given.or_else(|| {
                let found = variables(&format!("AWS_{variable}"));
                if found.is_some() {
                    token = variables("AWS_SESSION_TOKEN");
                }
                found.or_else(|| variables(&format!("LITESTREAM_{variable}")))
            })
        };
        let (id, key) = (
            complete(id, "ACCESS_KEY_ID"),
            complete(key, "SECRET_ACCESS_KEY"),
        );
        let missing = match (id, key) {
            (Some(id), Some(key)) => {
                return Ok(Some(AmazonSource::Keys(Keys::new(
                    &id,
                    &key,
                    token.as_deref(),
                )?)));
            }
            (None, None) => return Ok(None),
            (None, Some(_)) => "access-key-id or AWS_ACCESS_KEY_ID",
            (Some(_), None) => "secret-access-key or AWS_SECRET_ACCESS_KEY",
        };
        Err(format!("incomplete S3 credentials: set {missing}"))
    }

    /// Returns the source that a profile specifies, or `None` if it has no credentials. `depth` is
    /// the number of roles that are assumed with the result.
    fn profile_source(
        &self,
        name: &str,
        region: &str,
        depth: usize,
    ) -> Result<Option<AmazonSource>, String> {
        let profile = self.profiles.section("profile", name);
        let profile = profile.ok_or_else(|| format!("the AWS profile {name:?} doesn't exist"))?;
        let invalid = |why: &str| format!("invalid AWS profile {name:?}: {why}");
        let own = own_source(profile).map_err(|why| invalid(&why))?;
        let own = own.map(|own| match own {
            AmazonSource::Keys(_) => {
                AmazonSource::Profile(self.profiles.files.clone(), name.to_owned())
            }
            other => other,
        });
        // A profile that is the source of another profile contributes its keys, not its role.
        let has_keys = depth > 0 && matches!(own, Some(AmazonSource::Profile(..)));
        let Some(arn) = profile.get("role_arn").filter(|_| !has_keys) else {
            return Ok(own);
        };
        if profile.contains_key("mfa_serial") {
            return Err(invalid("roles that require MFA are not supported"));
        }
        if depth == CHAINED_ROLES_MAX {
            return Err(invalid("its source_profile settings form a cycle"));
        }
        let role = Role {
            external_id: profile.get("external_id").cloned(),
            seconds: profile.get("duration_seconds").cloned(),
            ..self.role(arn, profile.get("role_session_name"), region)?
        };
        let setting = |name: &str| profile.get(name).map(String::as_str);
        let base = match (setting("source_profile"), setting("credential_source")) {
            (Some(source), _) if source == name => own,
            (Some(source), _) => self.profile_source(source, region, depth + 1)?,
            (None, Some("Environment")) => self.keys(None, None)?,
            (None, Some("EcsContainer")) => self.container()?,
            (None, Some("Ec2InstanceMetadata")) => Some(self.instance()?),
            (None, Some(_)) => return Err(invalid("unknown credential_source")),
            (None, None) => match setting("web_identity_token_file") {
                Some(path) => {
                    let path = expand_home(path, self.variables);
                    return Ok(Some(AmazonSource::WebIdentity(role, path)));
                }
                None => own,
            },
        };
        let base = base.ok_or_else(|| invalid("no credentials with which to assume its role"))?;
        Ok(Some(AmazonSource::AssumedRole(role, Box::new(base))))
    }

    fn role(&self, arn: &str, session: Option<&String>, region: &str) -> Result<Role, String> {
        let endpoint = self.endpoint("sts");
        let endpoint = endpoint.unwrap_or_else(|| format!("https://{}", self.hosts().sts(region)));
        Ok(Role {
            endpoint: parse_url("the STS endpoint", &endpoint)?.into(),
            region: region.to_owned(),
            arn: arn.to_owned(),
            session: session.map_or("sqlrep", String::as_str).to_owned(),
            external_id: None,
            seconds: None,
        })
    }

    fn container(&self) -> Result<Option<AmazonSource>, String> {
        let variables = self.variables;
        let relative = variables("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let url = relative.map(|path| format!("http://{CONTAINER_ADDRESS}{path}"));
        let Some(url) = url.or_else(|| variables("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
            return Ok(None);
        };
        let url = parse_url("the URL for container credentials", &url)?;
        let is_local = match url.host() {
            Some(Host::Ipv4(address)) if address.is_loopback() => true,
            Some(Host::Ipv6(address)) if address.is_loopback() => true,
            _ => CONTAINER_HOSTS.contains(&url.host_str().unwrap_or_default()),
        };
        if !is_local && url.scheme() != "https" {
            return Err(
                "invalid URL for container credentials: a remote host requires https".into(),
            );
        }
        Ok(Some(AmazonSource::Container {
            url: url.into(),
            token: variables("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Secret::new),
            token_file: variables("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(PathBuf::from),
        }))
    }

    fn instance(&self) -> Result<AmazonSource, String> {
        if self.is_true("ec2_metadata_disabled") {
            return Err(
                "missing S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 select a profile (AWS_EC2_METADATA_DISABLED rules out the instance's role)"
                    .into(),
            );
        }
        let mode = self.setting("ec2_metadata_service_endpoint_mode");
        let is_ipv6 = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("ipv6"));
        let host = if is_ipv6 {
            "[fd00:ec2::254]"
        } else {
            METADATA_ADDRESS
        };
        let endpoint = self.setting("ec2_metadata_service_endpoint");
        let endpoint = endpoint.unwrap_or_else(|| format!("http://{host}"));
        Ok(AmazonSource::Instance {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            requires_token: self.is_true("ec2_metadata_v1_disabled"),
        })
    }
}

/// Returns the credentials that a profile has without assuming a role.
fn own_source(profile: &Section) -> Result<Option<AmazonSource>, String> {
    let setting = |name: &str| profile.get(name).map(String::as_str);
    if let Some(keys) = Keys::of_profile(profile)? {
        return Ok(Some(AmazonSource::Keys(keys)));
    }
    if let Some(command) = setting("credential_process") {
        return Ok(Some(AmazonSource::Process(Secret::new(command.to_owned()))));
    }
    if setting("sso_session")
        .or(setting("sso_start_url"))
        .is_some()
    {
        return Err(
            "single sign-on is not supported; use another profile whose credential_process \
                    is `aws configure export-credentials --profile NAME`"
                .into(),
        );
    }
    Ok(None)
}

fn parse_url(what: &str, text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok();
    let url =
        url.filter(|url| ["http", "https"].contains(&url.scheme()) && url.password().is_none());
    url.ok_or_else(|| format!("{what} is invalid: expected an http:// or https:// URL"))
}

/// Returns whether `text` can be a region, which becomes part of host names and headers.
pub(crate) fn is_region(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}
