//! Chooses and stores what the node does at its first start.

use super::arguments::InitArguments;
use super::config::Config;
use super::directories::Directories;
use super::{destination, files};
use crate::commands::node::FirstStart;
use serde_json::json;
use sqlrep_node::directory::{discard, has_cluster, is_used};
use std::path::Path;

pub(super) fn first_start(
    arguments: &InitArguments,
    config: &Config,
) -> Result<FirstStart, String> {
    Ok(match arguments.restore.as_deref() {
        Some("") => {
            let url = config
                .get("backup")
                .ok_or("the cluster's backup is unknown; add --backup")?;
            FirstStart::Restore(url.to_owned())
        }
        Some(url) => FirstStart::Restore(destination::normalize("--restore", url)?),
        None if arguments.join.is_empty() => FirstStart::Form,
        None => FirstStart::Join(arguments.others(config.require("raft-adv-addr")?)?),
    })
}

pub(super) fn is_member(data: &Path) -> Result<bool, String> {
    Ok(is_used(data) && has_cluster(data).map_err(|error| error.to_string())?)
}

/// Makes a data directory ready for an instruction, or fails if a node needs it.
pub(super) fn vacate(data: &Path) -> Result<(), String> {
    if is_member(data)? {
        return Err(format!(
            "{} has the data of a node; start that node, or move the data away first",
            data.display()
        ));
    }
    // A node that has only waited for its cluster has already chosen its fixed settings.
    if is_used(data) {
        discard(data).map_err(|error| format!("{error}; stop the node first"))?;
    }
    Ok(())
}

/// Stores the instruction in a data directory that belongs to no cluster.
pub(super) fn instruct(directories: &Directories, first: &FirstStart) -> Result<(), String> {
    let data = &directories.data;
    vacate(data)?;
    directories.create(data)?;
    files::replace(&data.join(FirstStart::FILE), &json!(first).to_string())
}
