//! `sqlrep settings`: shows the cluster settings, and changes them.

use crate::client::remote::NodeAddress;
use crate::client::{Client, ClientError};
use crate::exit::Exit;
use crate::flags::units::{normalize_setting, setting_name};
use crate::output::terminal::{self, escape_control};
use clap::Args;
use serde_json::{Map, Value};

/// Flags of `sqlrep settings`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SettingsArguments {
    /// Settings to change, such as request_bytes_max=256MiB. Default: only show the settings
    #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
    pub(crate) values: Vec<(String, String)>,

    /// Print JSON. Default: one line for each setting
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(crate) node: NodeAddress,
}

/// Applies the changes, if any, and prints all settings.
pub(crate) fn run(arguments: &SettingsArguments) -> Exit {
    let client = match arguments.node.client() {
        Ok(client) => client,
        Err(exit) => return exit,
    };
    terminal::print_result(settings(&client, &arguments.values, arguments.json))
}

fn settings(
    client: &Client,
    values: &[(String, String)],
    as_json: bool,
) -> Result<String, ClientError> {
    let all = if values.is_empty() {
        client.json("/settings")?
    } else {
        let text = |(name, value): &(String, String)| (name.clone(), Value::from(value.clone()));
        let values: Map<String, Value> = values.iter().map(text).collect();
        client.change("/settings", &values.into())?
    };
    if as_json {
        return Ok(format!("{all:#}\n"));
    }
    let all = all.as_object().cloned().unwrap_or_default();
    let line = |(name, value): (&String, &Value)| {
        let value = value.as_str().unwrap_or_default();
        format!("{}={}\n", escape_control(name), escape_control(value))
    };
    Ok(all.iter().map(line).collect())
}

/// Parses `NAME=VALUE`.
fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let name = setting_name(name.trim());
    let value = normalize_setting(&name, value.trim());
    Ok((name, value))
}
