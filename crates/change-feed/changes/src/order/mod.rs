//! The order in which consumers receive the parts of a transaction, where it differs from the
//! stored order. It depends only on the transaction.

mod renumbering;
mod schema;

pub use renumbering::{Renumbering, RowImage, Step, Survey};
pub use schema::{follows_rows, is_unique_index};
