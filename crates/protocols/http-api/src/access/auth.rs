//! Authentication and authorization of requests, by users with rqlite's permissions and by libSQL's
//! JSON Web Tokens.
//!
//! A JWT stands for the permission `query` and, unless it is read-only, `execute`. A claim can add
//! `changes`. On a node that has JWT keys but no users, the only other permission that any client
//! has is `ready`.
//!
//! Nodes trust each other: the leader doesn't authorize a request again after a follower has
//! forwarded it.

use super::cluster_users::ClusterUsers;
use super::revocation::Revocation;
use crate::request::Call;
use crate::response::ApiError;
use hyper::header::{AUTHORIZATION, HeaderValue};
use sqlrep_access::Permission::{self, Backup, Execute, Query, Ready};
use sqlrep_access::{AuthCache, Credentials, JwtAccess, JwtKeys, JwtRejection, Users};
use sqlrep_hrana::Rights;
use sqlrep_service::gate::{Gate, OwnerCheck};
use sqlrep_service::users::UserStore;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns whether a client may manage the database with this name.
pub(crate) type NameTest = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// What a libSQL client presents to authenticate.
#[derive(Clone, Copy)]
pub(crate) struct Login<'a> {
    /// A JWT, or `user:password`.
    token: Option<&'a str>,
    /// The `Authorization` header, which is empty if there is none.
    header: &'a [u8],
}

impl<'a> Login<'a> {
    /// Returns the login of a WebSocket's `hello` message.
    pub(crate) const fn from_token(token: Option<&'a str>) -> Self {
        Self { token, header: &[] }
    }

    /// Returns the login in a request's `Authorization` header.
    pub(crate) fn from_call(call: &Call<'a>) -> Self {
        Self {
            token: bearer_token(header(call)),
            header: header(call),
        }
    }

    /// Like [`from_call`](Self::from_call). libSQL's admin API has `basic` before a plain token.
    pub(crate) fn from_admin_call(call: &Call<'a>) -> Self {
        let login = Self::from_call(call);
        let plain = token_after("basic", login.header).filter(|token| token.contains(':'));
        Self {
            token: login.token.or(plain),
            ..login
        }
    }

    pub(crate) fn credentials(self) -> Option<Credentials> {
        let from_token = self.token.and_then(Credentials::from_token);
        from_token.or_else(|| Credentials::from_basic_header(self.header))
    }
}

/// Returns the `Authorization` header, which is empty if there is none.
pub(crate) fn header<'a>(call: &Call<'a>) -> &'a [u8] {
    let value = call.headers.get(AUTHORIZATION);
    value.map(HeaderValue::as_bytes).unwrap_or_default()
}

fn bearer_token(header: &[u8]) -> Option<&str> {
    token_after("bearer", header)
}

fn token_after<'h>(expected: &str, header: &'h [u8]) -> Option<&'h str> {
    let (scheme, token) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case(expected) && !token.is_empty()).then_some(token)
}

/// Checks requests against the node's users and JWT keys. If it has neither, all requests that
/// pass the gate are allowed.
pub(crate) struct Authorizer {
    users: Option<Arc<Users>>,
    replicated: Option<Arc<ClusterUsers>>,
    jwt_keys: Option<Arc<JwtKeys>>,
    pub(crate) gate: Gate,
    /// Whether the warning about credentials sent without `--auth` has been logged.
    has_warned: AtomicBool,
}

impl Authorizer {
    pub(crate) fn new(
        users: Option<Arc<Users>>,
        store: Option<Arc<dyn UserStore>>,
        jwt_keys: Option<Arc<JwtKeys>>,
        owner_check: Option<OwnerCheck>,
    ) -> Self {
        let gate = Gate {
            owner_check,
            unchecked_users: store.clone().filter(|_| users.is_none()),
        };
        let replicated = store.map(|store| Arc::new(ClusterUsers(store)));
        Self {
            users: match (users, &replicated) {
                (Some(file), Some(more)) => Some(Arc::new(file.with_replicated(more.clone()))),
                (users, _) => users,
            },
            replicated,
            jwt_keys,
            gate,
            has_warned: AtomicBool::new(false),
        }
    }

    /// Runs `work`, unless the cluster gets users that this node doesn't check.
    pub(crate) async fn guard<F: Future + Unpin>(&self, work: F) -> Result<F::Output, ApiError> {
        self.gate.guard(work).await.map_err(ApiError::Interrupted)
    }

    /// Returns whether [`wait_for_users`](Self::wait_for_users) has to precede other checks.
    pub(crate) fn lacks_users(&self) -> bool {
        self.has_users() && (self.replicated.as_ref()).is_some_and(|it| !it.0.is_current())
    }

    /// Waits for the replicated users, unless they don't matter to a request with these `needs`.
    pub(crate) async fn wait_for_users(
        &self,
        login: Login<'_>,
        needs: Option<&[Permission]>,
    ) -> Result<(), ApiError> {
        let (Some(users), Some(replicated), Some(credentials)) =
            (&self.users, &self.replicated, login.credentials())
        else {
            return Ok(());
        };
        match needs.is_some_and(|needs| users.allows_anyone(needs, "")) {
            true => Ok(()),
            false => replicated.wait(users, credentials).await,
        }
    }

    /// Returns the watch for a new request, if its user can be a replicated one.
    pub(crate) fn revocation(&self) -> Option<Arc<Revocation>> {
        Some(Revocation::new(
            self.users.clone()?,
            self.replicated.as_ref()?.0.clone(),
        ))
    }

    /// Checks that a client may manage the replicated users, and returns all users.
    pub(crate) async fn authorize_users(&self, login: Login<'_>) -> Result<&Users, ApiError> {
        match &self.users {
            Some(users) => {
                allow_if(
                    users
                        .allow_user_management(login.credentials().as_ref())
                        .await,
                )?;
                Ok(users)
            }
            None if self.has_jwt_keys() => Err(ApiError::UserRequired),
            // Anyone could otherwise add a user for the day that authentication is turned on.
            None => Err(ApiError::BadRequest(
                "this node doesn't authenticate its clients; start all nodes with --auth first"
                    .to_owned(),
            )),
        }
    }

    /// Returns whether clients can authenticate with a password.
    pub(crate) fn has_users(&self) -> bool {
        self.users.is_some()
    }

    /// Returns whether clients can authenticate with a JWT.
    pub(crate) fn has_jwt_keys(&self) -> bool {
        self.jwt_keys.is_some()
    }

    /// Returns the database of a client that selects none, unless that is the default one.
    pub(crate) fn database_of(&self, login: Login<'_>) -> Option<String> {
        let users = self
            .users
            .as_ref()
            .filter(|_| self.keys_for(login.token).is_none())?;
        users.database_of(|| login.credentials())
    }

    /// Returns the access that a client's JWT grants, or `None` if the users decide instead. A
    /// rejected JWT is an error, even if anonymous clients have access.
    fn verify_jwt(
        &self,
        token: Option<&str>,
        database: &str,
    ) -> Result<Option<JwtAccess>, ApiError> {
        let Some(keys) = self.keys_for(token) else {
            return Ok(None);
        };
        Ok(Some(keys.verify_in(
            token.ok_or(JwtRejection::Missing)?,
            database,
        )?))
    }

    /// Returns the JWT keys, unless the users decide about a client that presents `token`.
    fn keys_for(&self, token: Option<&str>) -> Option<&JwtKeys> {
        let needs_jwt = !self.has_users() || token.is_some_and(JwtKeys::is_jwt);
        self.jwt_keys.as_deref().filter(|_| needs_jwt)
    }

    /// Checks that a request has all of the permissions in `needs`. Returns the verified user.
    pub(crate) async fn authorize(
        &self,
        call: &Call<'_>,
        needs: &'static [Permission],
        cache: &AuthCache,
    ) -> Result<Option<String>, ApiError> {
        let grants = |access: JwtAccess| needs.iter().all(|need| access.allows(*need));
        let is_data = !needs.is_empty() && grants(JwtAccess::ReadWrite);
        if is_data
            && let Some(access) = self.verify_jwt(bearer_token(header(call)), &call.database)?
        {
            return allow_if(grants(access)).map(|()| None);
        }
        if let Some(users) = &self.users {
            allow_if(
                cache
                    .allows_in(users, header(call), needs, &call.database)
                    .await,
            )?;
            let credentials = Credentials::from_basic_header(header(call));
            return Ok(verified_user(
                users,
                credentials.as_ref(),
                needs,
                &call.database,
            ));
        }
        if self.has_jwt_keys() {
            // Probes have no token, and without users there is no way to grant `ready`.
            let is_public = needs.iter().all(|need| *need == Ready);
            return is_public.then_some(None).ok_or(ApiError::UserRequired);
        }
        if !header(call).is_empty() && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "a client sent credentials, but this node has no --auth: authentication is \
                 disabled and all requests are allowed"
            );
        }
        Ok(None)
    }

    /// Returns a client's rights for the libSQL protocol, and its verified user. Fails if
    /// the client may not read.
    pub(crate) async fn driver_rights(
        &self,
        login: Login<'_>,
        database: &str,
    ) -> Result<(Rights, Option<String>), ApiError> {
        if let Some(access) = self.verify_jwt(login.token, database)? {
            let write = access.allows(Execute);
            return Ok((Rights { write }, None));
        }
        let Some(users) = &self.users else {
            return Ok((Rights { write: true }, None));
        };
        let credentials = login.credentials();
        let granted = users.allowed_in(credentials.as_ref(), &[Query], &[Execute], database);
        let granted = granted.await.ok_or(ApiError::Unauthorized)?;
        let user = verified_user(users, credentials.as_ref(), &[Query, Execute], database);
        let write = granted.contains(&Execute);
        Ok((Rights { write }, user))
    }

    /// Checks that a client may use `/dump`. Any valid JWT suffices, as on a libSQL server. A user
    /// needs the same permission as for `/db/backup`.
    pub(crate) async fn authorize_dump(
        &self,
        login: Login<'_>,
        database: &str,
    ) -> Result<(), ApiError> {
        match (self.verify_jwt(login.token, database)?, &self.users) {
            (None, Some(users)) => {
                let credentials = login.credentials();
                let granted = users.allowed_in(credentials.as_ref(), &[Backup], &[], database);
                allow_if(granted.await.is_some())
            }
            _ => Ok(()),
        }
    }

    /// Checks that a client may manage databases, and returns the test for their names.
    pub(crate) async fn authorize_management(
        &self,
        login: Login<'_>,
    ) -> Result<NameTest, ApiError> {
        match &self.users {
            Some(users) => {
                let test = users.manageable(login.credentials().as_ref()).await;
                Ok(Box::new(test.ok_or(ApiError::Unauthorized)?))
            }
            None if self.has_jwt_keys() => Err(ApiError::UserRequired),
            None => Ok(Box::new(|_| true)),
        }
    }

    /// Returns a test for the names of the databases that a client may see.
    pub(crate) async fn visible_databases(&self, login: Login<'_>) -> Result<NameTest, ApiError> {
        match &self.users {
            Some(users) => {
                let test = users.visible(login.credentials().as_ref()).await;
                Ok(Box::new(test.ok_or(ApiError::Unauthorized)?))
            }
            None if self.has_jwt_keys() => Err(ApiError::UserRequired),
            None => Ok(Box::new(|_| true)),
        }
    }

    /// Checks that a client may list and cancel the statements of all users.
    pub(crate) async fn authorize_activity(
        &self,
        call: &Call<'_>,
        cache: &AuthCache,
    ) -> Result<(), ApiError> {
        match &self.users {
            Some(users) => allow_if(cache.allows_activity(users, header(call)).await),
            None if self.has_jwt_keys() => Err(ApiError::UserRequired),
            None => Ok(()),
        }
    }

    /// Returns a message for each file that has changed and is invalid.
    pub(crate) fn reload_failures(&self) -> impl Iterator<Item = String> {
        let users = self.users.as_ref().and_then(|users| users.reload_failure());
        (users.into_iter()).chain(
            self.jwt_keys
                .as_ref()
                .and_then(|keys| keys.reload_failure()),
        )
    }

    /// Checks that a client with this `Authorization` header may read the change feed.
    pub(crate) async fn authorize_changes(
        &self,
        header: &[u8],
        database: &str,
        cache: &AuthCache,
    ) -> Result<(), ApiError> {
        self.gate.check_users()?;
        let token = bearer_token(header);
        match (self.keys_for(token), &self.users) {
            (Some(keys), _) => {
                Ok(keys.verify_changes_in(token.ok_or(JwtRejection::Missing)?, database)?)
            }
            (None, Some(users)) => allow_if(cache.allows_changes_in(users, header, database).await),
            (None, None) => Ok(()),
        }
    }
}

/// Returns the user of a request that was granted `needs`. If anyone has these permissions, no
/// password was verified, and the client could claim any name.
fn verified_user(
    users: &Users,
    credentials: Option<&Credentials>,
    needs: &[Permission],
    database: &str,
) -> Option<String> {
    let verified = credentials.filter(|_| !users.allows_anyone(needs, database));
    verified.map(|credentials| credentials.user().to_owned())
}

fn allow_if(is_allowed: bool) -> Result<(), ApiError> {
    is_allowed.then_some(()).ok_or(ApiError::Unauthorized)
}
