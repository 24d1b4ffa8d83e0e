//! The claims of libSQL's tokens, and the access that they grant.
//!
//! Invariant: a token that names no database is valid only for the default one. If it has several
//! of the claims `a`, `id`, `p` and `sqlrep_databases`, all of them apply.

use super::{JwtAccess, JwtRejection};
use crate::databases::{DEFAULT_DATABASE, matches_any};
use serde::Deserialize;
use serde::de::IgnoredAny;
use sqlrep_env::UnixMillis;
use std::time::Duration;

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
    /// Patterns for the databases that the token is valid for.
    sqlrep_databases: Option<Vec<String>>,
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
    fn access(&self, database: &str) -> Option<JwtAccess> {
        let names_database = |scope: &Option<Scope>| {
            let mut names = scope.iter().flat_map(|scope| scope.ns.iter().flatten());
            names.any(|name| name == database)
        };
        let writes = [&self.rw, &self.rwa, &self.ddl]
            .into_iter()
            .any(names_database);
        let reads = [&self.ro, &self.roa].into_iter().any(names_database);
        match writes {
            true => Some(JwtAccess::ReadWrite),
            false => reads.then_some(JwtAccess::ReadOnly),
        }
    }
}

impl Claims {
    /// Returns the access to `database` at the time `now`.
    pub(super) fn access(
        &self,
        database: &str,
        now: UnixMillis,
    ) -> Result<JwtAccess, JwtRejection> {
        if self.aud.is_some() {
            return Err(JwtRejection::Audience);
        }
        let scoped = self
            .p
            .as_ref()
            .map_or(Some(JwtAccess::ReadWrite), |p| p.access(database));
        let scoped = scoped.filter(|_| self.names(database));
        let scoped = scoped.ok_or(JwtRejection::OtherNamespace)?;
        let now = Duration::from_millis(now.0).as_secs_f64();
        if self.exp.is_some_and(|end| now >= end) {
            return Err(JwtRejection::Expired);
        }
        if self
            .nbf
            .is_some_and(|start| now + CLOCK_SKEW_SECONDS < start)
        {
            return Err(JwtRejection::Immature);
        }
        Ok(match self.a {
            Some(Level::Ro) => JwtAccess::ReadOnly,
            Some(Level::Rw) | None => scoped,
        })
    }

    /// A libSQL server accepts a token without a scope for every namespace. Here it would give the
    /// tokens of a single database access to all later ones.
    fn names(&self, database: &str) -> bool {
        let is_scoped = self.id.is_some() || self.p.is_some();
        let matches = match &self.sqlrep_databases {
            Some(patterns) => matches_any(patterns, database),
            None => is_scoped || database == DEFAULT_DATABASE,
        };
        matches && self.id.as_ref().is_none_or(|id| id == database)
    }

    pub(super) fn allows_changes(&self) -> bool {
        self.sqlrep_changes == Some(true)
    }
}
