//! A complete sqlrep server: a node, its client protocols and its background tasks.
#![forbid(unsafe_code)]
