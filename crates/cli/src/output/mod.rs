//! What the program prints: results, messages, progress and logs.

pub(crate) mod health_report;
pub(crate) mod json;
pub(crate) mod logging;
pub(crate) mod progress;
pub(crate) mod readable;
pub(crate) mod secrets;
pub(crate) mod table;
pub(crate) mod terminal;
pub(crate) mod usage;
pub(crate) mod version;
pub(crate) mod waiting;
