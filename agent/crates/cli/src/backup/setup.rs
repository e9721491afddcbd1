//! `backup setup`: gives all nodes a storage, and proves that the first backup restores.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basic_agent_backup::file::url;
use basic_agent_backup::setup::{Duty, Setup, Step};
use basic_agent_backup::unusable;
use basic_agent_config::{Config, Environment, FlagValue, SET, Sources, StorageUrl};
use basic_agent_types::alerts::ClusterFindings;
use basic_agent_types::autopilot::BackupReport;
use basic_agent_types::finding::Kind;
use basic_agent_types::members::{Member, Members};
use basic_agent_types::safety::Drill;
use basic_peer::Connector;
use bytes::Bytes;
use clap::Args;
use tokio::time::sleep;

use super::recovery::print_key;
use super::{drill, storage};
use crate::client::{Client, Target};
use crate::doctor::trust;
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::{Output, shown};
use crate::user::user;
use crate::{CliError, block_on};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A failure that lasts this long ends the wait for the first backup. The agents go on trying.
const FAILURE_MAX: Duration = Duration::from_secs(30);
/// The nodes publish within this time that they can run a drill.
const DRILL_READY_MAX: Duration = Duration::from_secs(30);

/// Flags of `backup setup`.
#[derive(Debug, Args)]
pub(super) struct SetUp {
    /// A prefix for this cluster alone, such as s3://bucket/shop. The bucket must exist.
    #[arg(value_name = "URL", value_parser = url)]
    url: StorageUrl,
    /// The file with aws_access_key_id and aws_secret_access_key. Each node gets a copy [default: as configured]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// The storage's address, without the bucket [default: as configured, or Amazon S3]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The bucket's region [default: as configured, or us-east-1]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Encrypt with the key in this file [default: a new key, unless the URL is already in use]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The way to all agents.
struct Nodes {
    /// This node is the first.
    members: Vec<Member>,
    connector: Connector,
}

impl SetUp {
    pub(super) fn execute(
        self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let sources = storage::sources(self.client.config.clone(), environment);
        let setup = self.settings(&sources)?;
        let client = Client::new(self.client.api(environment)?);
        block_on(async {
            let nodes = Nodes::find(&client, &sources).await?;
            nodes.test(&setup).await?;
            output.remark(format!("every running node can write to {}", self.url));
            let missed = nodes.apply(&setup, output).await?;
            // From here on there are backups that only this key opens.
            let key = setup.recovery_key();
            let drill = self.prove(&client, output).await;
            if self.format.json {
                let json = serde_json::json!({
                    "url": self.url.to_string(),
                    "recovery_key": key.encode(),
                    "not_set_up": missed,
                    "drill": drill.as_ref().ok(),
                });
                output.document(json.to_string().as_bytes())?;
            } else {
                print_key(&key, output)?;
            }
            if drill?.error.is_none() && missed.is_empty() {
                Ok(())
            } else {
                Err(CliError::Attention)
            }
        })
    }

    fn settings(&self, sources: &Sources) -> Result<Setup, CliError> {
        let given = [("endpoint", &self.endpoint), ("region", &self.region)];
        let flags = given.into_iter().filter_map(|(name, value)| {
            Some(FlagValue {
                flag: SET.to_owned(),
                value: format!("backup.{name}={}", value.as_ref()?),
            })
        });
        let mut sources = sources.clone();
        sources.flags.extend(flags);
        let mut config = sources.offsite()?;
        let is_in_use = config.url.as_ref() == Some(&self.url);
        let configured = config.key_file.filter(|_| is_in_use);
        config.key_file = self.key_file.clone().or(configured);
        config.credentials_file = self.credentials_file.clone().or(config.credentials_file);
        Ok(Setup::new(&self.url, &config, user())?)
    }

    async fn prove(&self, client: &Client, output: &mut Output) -> Result<Drill, CliError> {
        output.remark("taking the first backup; it goes on if you interrupt this command");
        self.await_backup(client).await?;
        output.remark("restoring it on trial");
        let client = client.with_timeout(drill::TIMEOUT);
        let began = Instant::now();
        let response = loop {
            let target = Target::new("/v1/backups/drill");
            match client.post(target, Bytes::from_static(b"{}")).await {
                Err(_) if began.elapsed() < DRILL_READY_MAX => sleep(POLL_INTERVAL).await,
                response => break response?,
            }
        };
        let report: Drill = response.json()?;
        for line in drill::describe(&report).lines() {
            output.remark(line);
        }
        Ok(report)
    }

    async fn await_backup(&self, client: &Client) -> Result<(), CliError> {
        let mut last_sound = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let report: BackupReport = client.get(Target::new("/v1/backups")).await?.json()?;
            let has_log = report.restorable.is_none_or(|spans| !spans.is_empty());
            if report.directory == self.url.to_string() && !report.files.is_empty() && has_log {
                return Ok(());
            }
            match report.error.or(log_failure(client).await?) {
                Some(error) if last_sound.elapsed() > FAILURE_MAX => {
                    return Err(failure(format!(
                        "the first backup fails: {}",
                        shown(&error)
                    )));
                }
                Some(_) => {}
                None => last_sound = Instant::now(),
            }
        }
    }
}

impl Nodes {
    async fn find(client: &Client, sources: &Sources) -> Result<Self, CliError> {
        let listed: Members = client.get(Target::new("/v1/members")).await?.json()?;
        let mut members = listed.members;
        members.retain(|it| it.agent && it.state != "removed");
        members.sort_by_key(|it| it.id != listed.own_id);
        let loaded = Config::load(sources)?;
        if loaded.config.node.is_witness() {
            return Err(unusable("a witness has no backups; run this on a host with data").into());
        }
        let missing = || unusable("the cluster's secret is missing; pass the agent's --config");
        let secret = loaded.peer_secret.read()?.ok_or_else(missing)?;
        let connecting = trust::connector(&loaded.config, &secret, Some(&listed.own_id));
        Ok(Self {
            members,
            connector: connecting.map_err(unusable)?.0,
        })
    }

    async fn test(&self, setup: &Setup) -> Result<(), CliError> {
        let running = |it: &&Member| it.live != Some(false) && it.state != "left";
        for member in self.members.iter().filter(running) {
            let tested = self.ask(member, setup, Step::Test).await;
            tested.map_err(|error| unusable(format!("{}: {error}", member.id)))?;
        }
        Ok(())
    }

    /// Returns the nodes that have not followed.
    async fn apply(&self, setup: &Setup, output: &mut Output) -> Result<Vec<String>, CliError> {
        let mut missed = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            let node = shown(&member.id);
            match self.ask(member, setup, Step::Apply).await {
                Ok(Duty::Nothing) => {}
                Ok(Duty::Scheduled) => output.remark(format!("{node}: scheduled backups")),
                Ok(Duty::Continuous) => {
                    output.remark(format!("{node}: scheduled and continuous backups"));
                }
                // A repetition finds the key on this node.
                Err(error) if index == 0 => return Err(unusable(format!("{node}: {error}")).into()),
                Err(error) => {
                    let error = shown(&error.to_string());
                    output.remark(format!(
                        "{node} IS NOT SET UP: {error}; repeat this command once it runs"
                    ));
                    missed.push(member.id.clone());
                }
            }
        }
        Ok(missed)
    }

    async fn ask(&self, member: &Member, setup: &Setup, step: Step) -> io::Result<Duty> {
        let address = member.addresses.peer.as_deref().unwrap_or_default();
        let address: SocketAddr = address.parse().map_err(io::Error::other)?;
        setup.ask(step, &self.connector, address).await
    }
}

/// Why the writer cannot store its log, if it reports that.
async fn log_failure(client: &Client) -> Result<Option<String>, CliError> {
    let all: ClusterFindings = client.get(Target::new("/v1/findings")).await?.json()?;
    let mut findings = all.findings.into_iter().map(|reported| reported.finding);
    let failed = findings.find(|finding| finding.is(Kind::ContinuousBackupFailed));
    Ok(failed.map(|finding| finding.cause))
}

fn failure(message: String) -> CliError {
    CliError::Agent(format!("{message}; the agents retry, see `basic-agent status`").into())
}
