//! The client of a running cluster: how a command selects a node, logs in and sends requests.

pub(crate) mod blocking_http;
pub(crate) mod each;
mod node;
pub(crate) mod password;
pub(crate) mod profile;
mod rejection;
pub(crate) mod remote;

pub(crate) use node::{
    Client, ClientAuth, ClientError, Outcome, RawResponse, Target, WRONG_PORT, check_status,
    parse_json, path_segment,
};
