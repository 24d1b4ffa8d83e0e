//! What a connection was last allowed: most send the same header for the same thing again and again.
//!
//! Invariant: a verdict is used again only for the same header, the same permissions and the same reading of the file of users. Refusals
//! aren't kept.

use super::book::Book;
use super::{Credentials, Permission, Users};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use subtle::ConstantTimeEq;

/// One connection's last request that was allowed.
#[derive(Default)]
pub struct Admitted(Mutex<Option<Verdict>>);

struct Verdict {
    /// Keeps its address from being that of a later one.
    book: Weak<Book>,
    header: Box<[u8]>,
    needs: &'static [Permission],
}

impl Admitted {
    fn last(&self) -> MutexGuard<'_, Option<Verdict>> {
        // One value, set at once.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether who sends this header `Authorization` may do all of `needs`, as [`Users::allow`] has it.
    pub async fn allows(&self, users: &Users, header: &[u8], needs: &'static [Permission]) -> bool {
        let book = Arc::downgrade(&users.book.get());
        let is_same = |last: &Verdict| {
            // A proxy sends the requests of many people over one connection.
            let is_same_header: bool = last.header.ct_eq(header).into();
            is_same_header && last.needs == needs && last.book.ptr_eq(&book)
        };
        if self.last().as_ref().is_some_and(is_same) {
            return true;
        }
        let who = Credentials::of_header(header);
        let allowed = users.allow(who.as_ref(), needs).await;
        *self.last() = allowed.then(|| Verdict {
            book,
            header: header.into(),
            needs,
        });
        allowed
    }
}
