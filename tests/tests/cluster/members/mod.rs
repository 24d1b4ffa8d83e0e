//! Forming a cluster, and changing its members.

mod address_changes;
mod directories;
mod initial_data;
mod joining;
mod membership;
mod names;
mod superseded;
mod survivor;
