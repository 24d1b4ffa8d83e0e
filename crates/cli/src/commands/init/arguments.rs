//! The flags of `sqlrep init`.

use super::addresses::{route_to, with_port};
use super::authority::{NODE_DAYS, parse_name};
use crate::client::profile::SYSTEM_DIRECTORY;
use crate::commands::node::{HTTP_PORT, Mode, RAFT_PORT};
use crate::flags::address::Address;
use crate::flags::units::Period;
use crate::services::{parse_service, parse_unit};
use clap::{ArgGroup, Args, Subcommand};
use std::path::{Path, PathBuf};

/// Flags of `sqlrep init`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true,
    group(ArgGroup::new("cluster").args(["join", "restore"])),
    group(ArgGroup::new("application").args(["service", "mount"]).multiple(true)))]
pub(crate) struct InitArguments {
    /// Name or IP address at which clients and other nodes reach this machine. The default port of
    /// HTTPS is 4001. Default: with --join, the IP address that leads to that node
    #[arg(long, value_name = "HOST[:PORT]", visible_aliases = ["addr", "http-addr"],
          value_parser = |text: &str| with_port(text, HTTP_PORT))]
    pub(super) address: Option<Address>,

    /// Address at which other nodes reach this node. Default: --address, with the next port
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) raft_addr: Option<Address>,

    /// Further names in the certificate, such as a load balancer's. Later machines get them too
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_name)]
    pub(super) name: Vec<String>,

    /// Add or replace a machine in the cluster of this node. The default port is 4002. Default:
    /// begin a new cluster
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',',
          value_parser = |text: &str| with_port(text, RAFT_PORT))]
    pub(super) join: Vec<Address>,

    /// Rebuild a lost cluster from its backup, or from the one at URL. Use it on one machine, and
    /// --join on the others
    #[arg(long, value_name = "URL", alias = "restore-from", num_args = 0..=1, default_missing_value = "")]
    pub(super) restore: Option<String>,

    /// Replication mode, for all nodes. With --restore, it may differ from the old cluster's.
    /// Default: the one in --secret, or page
    #[arg(long)]
    pub(super) mode: Option<Mode>,

    /// The cluster's file cluster-secret, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(super) secret: Option<PathBuf>,

    /// Destination of an encrypted continuous backup, for all nodes. Default: none
    #[arg(long, value_name = "URL", conflicts_with = "join")]
    pub(super) backup: Option<String>,

    /// The backup's key, for all nodes. Default: the one in --secret, or a new one
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    pub(super) backup_key: Option<PathBuf>,

    /// How far back the backup can be restored, for the whole cluster. 0s keeps everything.
    /// Default: 24h, or that of the restored backup
    #[arg(long, value_name = "DURATION", conflicts_with = "join")]
    pub(super) backup_retention: Option<Period>,

    #[command(flatten)]
    pub(super) application: ApplicationArguments,

    /// Directory for the configuration
    #[arg(long, value_name = "DIR", default_value = SYSTEM_DIRECTORY)]
    pub(super) dir: PathBuf,

    /// Directory for the node's data. Default: /var/lib/sqlrep, or data within another --dir
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,

    #[command(subcommand)]
    pub(super) renewal: Option<Renewal>,
}

const APPLICATION: &str = "Application";

/// The flags that describe the application on this machine.
#[derive(Args, Clone, Debug)]
pub(super) struct ApplicationArguments {
    /// Add or change this systemd service, whose omitted flags keep their values. Default: set up
    /// all services of the cluster
    #[arg(long, value_name = "NAME", value_parser = parse_service, help_heading = APPLICATION)]
    pub(super) service: Option<String>,

    /// Path at which the application opens its database. An existing file moves into the cluster.
    /// With --service, repeat the flag for each file. Default: none
    #[arg(long, value_name = "FILE", help_heading = APPLICATION)]
    pub(super) mount: Vec<PathBuf>,

    /// A timer or a further unit that uses the service's databases. Repeat the flag for each, or
    /// give it an empty value for none
    #[arg(long, value_name = "UNIT", requires = "service", help_heading = APPLICATION,
          value_parser = parse_unit_or_none)]
    pub(super) unit: Vec<String>,

    /// Whether the service runs on one machine at a time, instead of on all. Default: true
    #[arg(long, value_name = "BOOL", requires = "service", num_args = 0..=1,
          default_missing_value = "true", help_heading = APPLICATION)]
    pub(super) singleton: Option<bool>,

    /// Use FUSE instead of the library, as a program with its own SQLite must. Default: false
    #[arg(long, value_name = "BOOL", requires = "service", num_args = 0..=1,
          default_missing_value = "true", help_heading = APPLICATION)]
    pub(super) fuse: Option<bool>,

    /// The singleton's port, to which every machine forwards port 4080, or the next one that is
    /// free. Default: none
    #[arg(long, requires = "service", value_parser = clap::value_parser!(u16).range(1..),
          help_heading = APPLICATION)]
    pub(super) port: Option<u16>,

    /// Omit the cluster's services, for a machine that runs only a node
    #[arg(long, requires = "secret", conflicts_with = "service", help_heading = APPLICATION)]
    pub(super) no_service: bool,

    /// Unix user of the application. Without --service, its group gets access. Default: the
    /// service's user, or else the node's
    #[arg(long, value_name = "USER", requires = "application", help_heading = APPLICATION)]
    pub(super) mount_user: Option<String>,

    /// When BEGIN takes the write lock. immediate avoids most lock errors. Default: immediate with
    /// --service, or else deferred
    #[arg(long, value_name = "WHEN", requires = "application",
          value_parser = ["deferred", "immediate"], help_heading = APPLICATION)]
    pub(super) mount_begin: Option<String>,
}

fn parse_unit_or_none(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Ok(String::new()),
        name => parse_unit(name),
    }
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Renewal {
    /// Issue a new certificate for this machine, which a running node reloads
    Certificate {
        /// Names to add, such as a load balancer's
        #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_name)]
        name: Vec<String>,

        /// Lifetime of the certificate. Apple's systems accept at most 824
        #[arg(long, value_name = "N", default_value_t = NODE_DAYS,
              value_parser = clap::value_parser!(u32).range(1..=i64::from(NODE_DAYS)))]
        days: u32,

        #[command(flatten)]
        place: Place,
    },
    /// Refresh cluster-secret from this machine's keys, users file and configuration
    Secret(Place),
    /// Show which keys the backup needs, or rotate them. A running node reloads its keys
    BackupKey {
        #[command(flatten)]
        change: KeyChange,

        #[command(flatten)]
        place: Place,
    },
    /// Give an application on this machine its ordinary files and its original unit back
    ///
    /// Stop the application on all machines first. The cluster keeps its data.
    MoveOut {
        /// The service. Default: the mount without a service, or else the only service
        #[arg(long, value_name = "NAME", value_parser = parse_service)]
        service: Option<String>,

        /// Directory of the configuration
        #[arg(long, value_name = "DIR", default_value = SYSTEM_DIRECTORY)]
        dir: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
#[group(multiple = false)]
pub(super) struct KeyChange {
    /// Add a new key, which encrypts once the other voters have it. Use it on one machine
    #[arg(long)]
    pub(super) new: bool,

    /// Add the keys in that machine's cluster-secret, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(super) from: Option<PathBuf>,

    /// Remove the old keys that no restore point of the continuous backup needs
    #[arg(long)]
    pub(super) prune: bool,
}

#[derive(Args, Clone, Debug)]
pub(super) struct Place {
    /// Directory of the configuration
    #[arg(long, value_name = "DIR", default_value = SYSTEM_DIRECTORY)]
    pub(super) dir: PathBuf,

    /// The file cluster-secret, which is updated. Default: the one in --dir
    #[arg(long, value_name = "FILE")]
    pub(super) secret: Option<PathBuf>,
}

impl Place {
    pub(super) fn secret_file(&self) -> PathBuf {
        self.secret
            .clone()
            .unwrap_or_else(|| self.dir.join(super::SECRET))
    }
}

impl InitArguments {
    /// Returns whether the node runs as the systemd service.
    pub(super) fn is_service(&self) -> bool {
        self.dir == Path::new(SYSTEM_DIRECTORY)
    }

    /// Returns whether the flags concern only the applications of a configured machine.
    pub(super) fn is_addition(&self) -> bool {
        let flags = &self.application;
        // With only the flags of a new node, the operator doesn't expect a configuration.
        let is_for_node = self.address.is_some()
            && flags.service.is_none()
            && flags.mount.is_empty()
            && self.secret.is_none();
        self.join.is_empty() && self.restore.is_none() && !is_for_node
    }

    /// Rejects what only a configured machine may omit.
    pub(super) fn check_for_new_machine(&self) -> Result<(), &'static str> {
        let begins = self.join.is_empty() && self.restore.is_none();
        match (begins, &self.secret, &self.address) {
            (true, Some(_), _) => Err("on a new machine, --secret needs --join or --restore"),
            (true, None, None) => Err("a new machine needs --address, or --join and --secret"),
            _ => Ok(()),
        }
    }

    /// Returns `--mode` as the configuration spells it.
    pub(super) fn mode(&self) -> Option<String> {
        self.mode.map(|mode| mode.to_node_mode().to_string())
    }

    /// Returns `--backup-retention` as the configuration spells it.
    pub(super) fn backup_retention(&self) -> Option<String> {
        self.backup_retention.map(|period| period.to_string())
    }

    /// Returns the addresses for clients and for other nodes.
    pub(super) fn addresses(&self) -> Result<(Address, Address), String> {
        let http = match &self.address {
            Some(address) => address.clone(),
            None => route_to(self.join.first().ok_or("a new machine needs --address")?)?,
        };
        let next = || format!("{}:{}", http.host(), u32::from(http.port()) + 1).parse();
        let raft = self.raft_addr.clone().map_or_else(next, Ok)?;
        if raft == http {
            return Err(format!(
                "{raft} would belong to two ports; choose another --raft-addr"
            ));
        }
        if raft.is_loopback() && !self.join.iter().all(Address::is_loopback) {
            return Err(format!(
                "other machines can't reach {raft}; choose another --address"
            ));
        }
        Ok((http, raft))
    }

    /// Returns the addresses of `--join`, so that one list can serve all machines.
    pub(super) fn others(&self, own: &str) -> Result<Vec<String>, String> {
        let mut others =
            std::collections::BTreeSet::from_iter(self.join.iter().map(ToString::to_string));
        match others.remove(own) && others.is_empty() {
            true => Err(format!(
                "--join names only this machine, {own}; name another member"
            )),
            false => Ok(Vec::from_iter(others)),
        }
    }
}
