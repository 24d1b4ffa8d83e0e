//! The claims of libSQL's tokens, and the access that they grant.
//!
//! Invariant: each of libSQL's claims can only restrict a token. If a token has both the older
//! claims `a` and `id` and the newer claim `p`, all of them apply.

use super::{JwtAccess, JwtRejection};
use serde::Deserialize;
use serde::de::IgnoredAny;
use sqlrep_env::UnixMillis;
use std::time::Duration;

/// The name that libSQL gives to the only database of a server without namespaces.
const NAMESPACE: &str = "default";

/// How far the issuer's clock may be ahead of this node's. Issuers often set `nbf` to their current
/// time, and the token is used immediately.
const CLOCK_SKEW_SECONDS: f64 = 60.0;

/// The payload of a token. Unknown claims are ignored, as RFC 7519 requires.
#[derive(Deserialize)]
pub(super) struct Claims {
    a: Option<Level>,
    /// The only namespace that the token is valid for.
    id: Option<String>,
    p: Option<Scopes>,
    exp: Option<f64>,
    nbf: Option<f64>,
    aud: Option<IgnoredAny>,
    /// Grants the change feed. Read access doesn't imply it, because the feed has deleted rows too.
    sqlrep_changes: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ro,
    Rw,
}

/// The namespaces for each kind of access. `roa` and `rwa` also allow ATTACH on a libSQL server,
/// and `ddl` implies `rw`.
#[derive(Deserialize)]
struct Scopes {
    ro: Option<Scope>,
    roa: Option<Scope>,
    rw: Option<Scope>,
    rwa: Option<Scope>,
    ddl: Option<Scope>,
}

#[derive(Deserialize)]
struct Scope {
    ns: Option<Vec<String>>,
}

impl Scopes {
    fn access(self) -> Option<JwtAccess> {
        let names_database = |scope: Option<Scope>| {
            let names = scope.and_then(|scope| scope.ns).unwrap_or_default();
            names.iter().any(|name| name == NAMESPACE)
        };
        let writes = [self.rw, self.rwa, self.ddl]
            .into_iter()
            .any(names_database);
        let reads = [self.ro, self.roa].into_iter().any(names_database);
        match writes {
            true => Some(JwtAccess::ReadWrite),
            false => reads.then_some(JwtAccess::ReadOnly),
        }
    }
}

impl Claims {
    pub(super) fn grant(self) -> Result<Grant, JwtRejection> {
        if self.aud.is_some() {
            return Err(JwtRejection::Audience);
        }
        if self.id.is_some_and(|id| id != NAMESPACE) {
            return Err(JwtRejection::OtherNamespace);
        }
        let scoped = self.p.map_or(Some(JwtAccess::ReadWrite), Scopes::access);
        let scoped = scoped.ok_or(JwtRejection::OtherNamespace)?;
        Ok(Grant {
            access: match self.a {
                Some(Level::Ro) => JwtAccess::ReadOnly,
                Some(Level::Rw) | None => scoped,
            },
            allows_changes: self.sqlrep_changes == Some(true),
            not_before: self.nbf,
            expires: self.exp,
        })
    }
}

/// The access of a verified token, and its period of validity in seconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    access: JwtAccess,
    pub(super) allows_changes: bool,
    not_before: Option<f64>,
    expires: Option<f64>,
}

impl Grant {
    /// Returns the access at the time `now`.
    pub(super) fn at(self, now: UnixMillis) -> Result<JwtAccess, JwtRejection> {
        let now = Duration::from_millis(now.0).as_secs_f64();
        if self.expires.is_some_and(|end| now >= end) {
            return Err(JwtRejection::Expired);
        }
        let is_early = |start| now + CLOCK_SKEW_SECONDS < start;
        if self.not_before.is_some_and(is_early) {
            return Err(JwtRejection::Immature);
        }
        Ok(self.access)
    }
}
