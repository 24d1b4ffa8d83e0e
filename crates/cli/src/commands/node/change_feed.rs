//! The flags that configure the change feed's backlog and its webhook.

use super::arguments::NodeArguments;
use sqlrep_changes::ChangeLog;
use sqlrep_server::{ServerOptions, Webhook};

/// The file descriptor of standard output.
const STDOUT: u32 = 1;

/// Applies `--change-feed-size` and `--cdc-config`. Returns warnings about the webhook's file.
pub(super) fn configure(
    arguments: &NodeArguments,
    server: &mut ServerOptions,
) -> Result<Vec<String>, String> {
    if let Some(size) = arguments.change_feed_size {
        if size.0 < ChangeLog::BYTES_MIN {
            let (size, kib) = (size.0, ChangeLog::BYTES_MIN >> 10);
            return Err(format!(
                "invalid --change-feed-size of {size} bytes: expected at least {kib}KiB"
            ));
        }
        server.node.change_feed_bytes_max = size.0;
    }
    // As in rqlite, an empty value turns the webhook off.
    let value = arguments.cdc_config.as_deref();
    let Some(value) = value.filter(|value| !value.is_empty()) else {
        return Ok(Vec::new());
    };
    let webhook = Webhook::read(value).map_err(|error| format!("--cdc-config: {error}"))?;
    if webhook.writes_to_stdout() && arguments.ready_fd == Some(STDOUT) {
        return Err(
            "--ready-fd 1 would write among the events that --cdc-config sends to standard output; \
             use another file descriptor"
                .to_owned(),
        );
    }
    let warnings = server.webhook.insert(webhook).warnings().iter();
    Ok(warnings
        .map(|warning| format!("--cdc-config: {warning}"))
        .collect())
}
