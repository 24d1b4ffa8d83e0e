//! Starts and stops sqlrep clusters on the local machine.
#![forbid(unsafe_code)]
