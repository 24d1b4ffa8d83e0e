//! An application's systemd service, as `sqlrep init`, the node and the service's companion see it.
//! `docs/internals/decisions/0013-companions.md` has the design.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `application`, `catalog` | The set-up that all machines share |
//! | `records` | What has been set up on this machine |
//! | `layout`, `runtime` | A service's files on the disk and in `/run` |
//! | `account` | The user that opens the databases |
//! | `suitability` | What would keep a unit from working |
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "a service needs Linux")
)]

mod account;
mod application;
mod catalog;
mod layout;
mod records;
mod runtime;
pub(crate) mod suitability;

pub(crate) use account::{Account, Owner, look_up};
pub(crate) use application::{Application, Attributes, FORWARDED_PORT, parse_service, parse_unit};
pub(crate) use catalog::Catalog;
pub(crate) use layout::Layout;
pub(crate) use records::{FormerFile, Installed, PlainMount, Records};
pub(crate) use runtime::{DROP_IN, Runtime};
