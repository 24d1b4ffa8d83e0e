//! The state of each name in a mounted directory, which only the directory's task changes.

mod jobs;
mod state;

pub(super) use jobs::Job;
pub(super) use state::Names;
