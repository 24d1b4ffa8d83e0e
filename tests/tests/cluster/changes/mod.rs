//! Following a database's changes: the feed, webhooks and mirrors.

mod change_stream;
mod mirror;
mod webhook;
