//! The stores on other machines: object storage and SFTP.

mod bucket;
mod completion;
mod downloads;
mod object;
mod outage;
mod resume;
mod s3;
mod sftp;
mod sftp_notes;
mod sftp_session;
mod sftp_temporary;
mod ssh;
mod unlisted;

pub(crate) use bucket::{Bucket, Conditions, Parts};
pub(crate) use completion::AzureCompletions;
pub(crate) use downloads::SharedClient;
pub(crate) use object::ObjectStorage;
pub(crate) use s3::{S3Client, S3Options};
pub(crate) use sftp::Sftp;
pub(crate) use ssh::Login;

/// Age at which an incomplete upload counts as abandoned. A younger one may belong to a writer that
/// is still running.
const ABANDONED_AFTER: jiff::SignedDuration = jiff::SignedDuration::from_hours(24);
