//! The outcome of verifying a token.

use crate::Permission;

/// The access to the database that a valid token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JwtAccess {
    /// The client may read.
    ReadOnly,
    /// The client may read and write.
    ReadWrite,
}

impl JwtAccess {
    /// Returns whether this access includes `permission`. A token never allows administration.
    #[must_use]
    pub fn allows(self, permission: Permission) -> bool {
        permission == Permission::Query
            || (permission == Permission::Execute && self == Self::ReadWrite)
    }
}

/// The reason why a token was rejected. The capitalized messages are libSQL's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JwtRejection {
    /// The client sent no token.
    #[error("Authentication is required but no JWT was specified")]
    Missing,
    /// The token is malformed, or none of the keys signed it.
    #[error("The JWT is invalid")]
    Invalid,
    /// The time in the `exp` claim has passed.
    #[error("The JWT has expired")]
    Expired,
    /// The time in the `nbf` claim is in the future.
    #[error("The JWT is immature (not valid yet)")]
    Immature,
    /// The claims don't name this database.
    #[error(
        "the JWT grants no access to this database, according to its id, p and sqlrep_databases claims"
    )]
    OtherNamespace,
    /// The token has an `aud` claim, so it was issued for another service.
    #[error("the JWT has an aud claim, which is not supported")]
    Audience,
    /// The token is valid, but doesn't grant the change feed.
    #[error("the JWT grants no access to the change feed; add the claim \"sqlrep_changes\": true")]
    NoChanges,
}

impl JwtRejection {
    /// Returns libSQL's error code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Missing => "AUTH_JWT_MISSING",
            Self::Invalid => "AUTH_JWT_INVALID",
            Self::Expired => "AUTH_JWT_EXPIRED",
            Self::Immature => "AUTH_JWT_IMMATURE",
            Self::OtherNamespace | Self::Audience | Self::NoChanges => "AUTH_FAILED",
        }
    }
}
