//! `setup`: `init` and `join` with the recommended flags, which also reproduce the server on an empty host.

use std::net::{IpAddr, SocketAddr};

use basic_agent_config::{Config, Environment};
use basic_os::program::Program;
use clap::builder::Resettable;
use clap::{Arg, Args};

use crate::CliError;
use crate::init::{Init, SetupArgs};
use crate::installed::failure;
use crate::join::Join;
use crate::output::Output;

const PEER_PORT: u16 = 9400;
/// Where the package installs the manual.
const MANUAL: &str = "/usr/share/doc/basic-agent";

/// Flags of `setup`.
#[derive(Debug, Args)]
#[command(mut_args(without_implied))]
pub(super) struct Setup {
    /// On an empty host: read the token that `setup` has printed on the server from standard input.
    #[arg(value_name = "-", conflicts_with = "recover")]
    token: Option<String>,
    #[command(flatten)]
    init: Init,
}

impl Setup {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let mut init = self.init;
        let is_recovery = init.recovery.is_given();
        let arguments = &mut init.setup;
        if arguments.settings.file().is_some() || has_flag(arguments, &["--data-dir", "--witness"])
        {
            return Err(failure("`setup` installs the service for a node with the app; for --config, --data-dir or --witness, use `init` or `join`".to_owned()));
        }
        arguments.reproduces = true;
        arguments.service = true;
        arguments.detect = !is_recovery;
        if let Some(token) = self.token {
            return Join::new(token, init.setup).execute(environment, output);
        }
        if !is_recovery {
            arguments.recommend();
        }
        if !has_flag(arguments, &["--advertise", "--peer-listen"]) {
            arguments.address = Some(own_address(arguments.may_ask(), output)?);
        }
        init.execute(output)
    }
}

/// Names what protects a site besides the cluster, and is not set up yet.
pub(super) fn note_missing(settings: &Config, output: &mut Output) {
    output.remark(format_args!("still to do, with the manual in {MANUAL}:"));
    output.remark("  - give the site an address that follows the cluster, unless it has one; until then visitors depend on one host (address.md)");
    if settings.backup.dir.is_none() && settings.offsite.url.is_none() {
        output.remark("  - schedule backups; the cluster also replicates a mistake (backup.md)");
    }
    if settings.alerts.receivers.is_empty() {
        output.remark("  - add a receiver of alerts; nobody is told of a failed host (alerts.md)");
    }
}

/// `setup` implies these flags, so no other needs them.
fn without_implied(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "detect" | "service" | "mirror" | "public" => flag.requires(Resettable::Reset).hide(true),
        "run-on" => flag.help("Where the app runs: writer, or all [default: writer]"),
        "yes" => flag.requires(Resettable::Reset).help("Do not ask"),
        _ => flag,
    }
}

fn has_flag(arguments: &SetupArgs, names: &[&str]) -> bool {
    let is_set = |value: &str| {
        names.contains(&"--advertise")
            && (value.starts_with("peer.advertise=") || value.starts_with("peer.listen="))
    };
    arguments
        .flags()
        .iter()
        .any(|given| names.contains(&given.flag.as_str()) || is_set(&given.value))
}

/// The address at which the other hosts reach this one. If it has several, only the operator knows.
fn own_address(may_ask: bool, output: &mut Output) -> Result<SocketAddr, CliError> {
    let unknown = |cause: String| {
        failure(format!(
            "this host's address for the other hosts is unknown: {cause}. Nothing was changed\n  next: give it with --advertise ADDRESS:{PEER_PORT}"
        ))
    };
    let listed = Program::new("hostname")
        .arg("-I")
        .run()
        .map_err(|error| unknown(format!("`hostname -I` has failed: {error}")))?;
    let listed = listed.trim();
    let reply = match listed.split_whitespace().count() {
        0 => return Err(unknown("it has none".to_owned())),
        1 => listed.to_owned(),
        _ if may_ask => output.ask(&format!(
            "At which address do the other hosts reach this one? It has {listed}:"
        )),
        _ => return Err(unknown(format!("it has {listed}"))),
    };
    let address = reply
        .parse::<IpAddr>()
        .map(|address| SocketAddr::new(address, PEER_PORT));
    address
        .or_else(|_| reply.parse())
        .map_err(|_| unknown(format!("{reply:?} is not an address")))
}
