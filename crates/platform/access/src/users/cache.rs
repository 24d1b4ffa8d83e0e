//! Caches a connection's last successful authorization. Most connections repeat the same
//! credentials for the same kind of request.
//!
//! Invariant: a cached decision is reused only for the same header, permissions and database, and
//! the same versions of the users file and the replicated users. Rejections aren't cached.

use super::file::{ACTIVITY, CHANGES, UserTable};
use super::{Credentials, Permission, Users};
use crate::databases::DEFAULT_DATABASE;
use sqlrep_env::Lock;
use std::sync::{Arc, Weak};
use subtle::ConstantTimeEq;

/// The last successful authorization on one connection.
#[derive(Default)]
pub struct AuthCache(Lock<Option<CachedGrant>>);

struct CachedGrant {
    /// The version of the users file that granted access. The weak reference prevents a later
    /// version from being allocated at the same address.
    table: Weak<UserTable>,
    replicated: u64,
    header: Box<[u8]>,
    needs: Needs,
    database: Option<Box<str>>,
}

/// What a request must be allowed to do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    Permissions(&'static [Permission]),
    Added(&'static str),
}

impl AuthCache {
    /// Returns whether the credentials in an `Authorization` header grant all of `needs`. This is a
    /// cached form of [`Users::allow`].
    pub async fn allows(&self, users: &Users, header: &[u8], needs: &'static [Permission]) -> bool {
        self.allows_in(users, header, needs, DEFAULT_DATABASE).await
    }

    /// Like [`allows`](Self::allows), for any database.
    pub async fn allows_in(
        &self,
        users: &Users,
        header: &[u8],
        needs: &'static [Permission],
        database: &str,
    ) -> bool {
        self.check(users, header, Needs::Permissions(needs), Some(database))
            .await
    }

    /// Returns whether the credentials in an `Authorization` header grant the permission `changes`,
    /// which allows reading the change feed.
    pub async fn allows_changes(&self, users: &Users, header: &[u8]) -> bool {
        self.allows_changes_in(users, header, DEFAULT_DATABASE)
            .await
    }

    /// Like [`allows_changes`](Self::allows_changes), for any database.
    pub async fn allows_changes_in(&self, users: &Users, header: &[u8], database: &str) -> bool {
        self.check(users, header, Needs::Added(CHANGES), Some(database))
            .await
    }

    /// Like [`allows_changes`](Self::allows_changes), for the permission `activity`.
    pub async fn allows_activity(&self, users: &Users, header: &[u8]) -> bool {
        self.check(users, header, Needs::Added(ACTIVITY), None)
            .await
    }

    async fn check(
        &self,
        users: &Users,
        header: &[u8],
        needs: Needs,
        database: Option<&str>,
    ) -> bool {
        let table = Arc::downgrade(&users.table.get());
        let replicated = users.replicated_digest();
        let is_same = |last: &CachedGrant| {
            // Compare in constant time, because a proxy sends the requests of many users over one
            // connection.
            let is_same_header: bool = last.header.ct_eq(header).into();
            is_same_header
                && last.needs == needs
                && last.database.as_deref() == database
                && last.table.ptr_eq(&table)
                && last.replicated == replicated
        };
        if self.0.lock().as_ref().is_some_and(is_same) {
            return true;
        }
        let credentials = Credentials::from_basic_header(header);
        let allowed = match needs {
            Needs::Permissions(needs) => {
                let database = database.unwrap_or(DEFAULT_DATABASE);
                users
                    .allowed_in(credentials.as_ref(), needs, &[], database)
                    .await
                    .is_some()
            }
            Needs::Added(need) => {
                users
                    .allow_added(credentials.as_ref(), need, database)
                    .await
            }
        };
        *self.0.lock() = allowed.then(|| CachedGrant {
            table,
            replicated,
            header: header.into(),
            needs,
            database: database.map(Box::from),
        });
        allowed
    }
}
