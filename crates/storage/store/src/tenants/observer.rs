//! What the owner of a store learns about its tenants, and decides for them.

use crate::{EntryEnd, PageNumber};
use sqlrep_env::DatabaseId;

/// Follows the committed changes of all tenants, including those that are closed soon afterwards.
/// The methods are called under the store's locks, before a reader can see the change, so they must
/// be quick and must not use the store.
pub trait TenantObserver: Send + Sync {
    /// An entry has written or added `pages`.
    fn changed(&self, id: DatabaseId, before: &EntryEnd, after: &EntryEnd, pages: &[PageNumber]);

    /// A load has replaced the tenant's database.
    fn loaded(&self, id: DatabaseId, after: &EntryEnd);

    /// A snapshot has replaced all tenants.
    fn replaced_all(&self);
}

/// Returns the size in bytes beyond which a tenant must not grow, or 0 if it has no limit.
pub type TenantLimits = Box<dyn Fn(DatabaseId) -> u64 + Send + Sync>;
