//! Read consistency.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `reads` | the consistency levels and their permits |
//! | `index` | obtaining the index that a linearizable or strong read waits for |
//! | `rounds` | sharing one confirmation among all waiting reads |
//! | `holder`, `grants` | the two sides of a read lease |

mod grants;
mod holder;
mod index;
mod reads;
mod rounds;

pub use reads::ReadPermit;
pub(crate) use reads::Reads;
pub(crate) use rounds::Rounds;
