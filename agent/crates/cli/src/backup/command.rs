//! `backup`: a copy of a node's documents, database and files, in one file.

use std::path::PathBuf;

use basic_agent_backup::DATABASE_TIMEOUT;
use basic_agent_backup::file::{ArchiveError, Destination, Survey, key, moment};
use basic_agent_cluster::console::Console as _;
use basic_agent_config::Environment;
use basic_agent_types::data::Collections;
use basic_sync::backup::{BackupKey, Reader, Sealer};
use clap::{Args, Subcommand};

use super::drill::Drill;
use super::recovery::PrintKey;
use super::render;
use super::setup::SetUp;
use super::standby::Promote;
use super::storage::{List, Release};
use super::verify::Verify;
use crate::client::{Client, Download, Target};
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;
use crate::{CliError, block_on};

/// Flags of `backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Backup {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    take: Take,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Have a standby restore the newest backup into a scratch server and check it. Exit code 1 if that fails.
    Drill(Drill),
    /// List this node's scheduled backups.
    List(List),
    /// Make this standby site the cluster, after the other site was lost. It then starts the app, and stores the backups.
    Promote(Promote),
    /// Print the key with which `init --recover` reaches and decrypts the backups, after testing it. Needs no agent.
    RecoveryKey(PrintKey),
    /// Let another cluster or other hosts store their backups in a place, after its owner was lost. Deletes no backup.
    Release(Release),
    /// Have all nodes store their backups in S3-compatible storage, prove that they restore, and print the recovery key.
    Setup(SetUp),
    /// Read a whole backup, verify its checksums and summarise its contents. Needs no agent.
    Verify(Verify),
}

#[derive(Debug, Args)]
struct Take {
    /// The file to write, or - for standard output [default: CLUSTER-TIME.backup in the working directory]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Encrypt with the key in this file: one random line of at least 32 characters, such as the output of `openssl
    /// rand -hex 32`. The backup cannot be read without it.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Only this collection; may be repeated.
    #[arg(long = "collection", value_name = "NAME")]
    collections: Vec<String>,
    /// Overwrite an existing file.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// Where the bytes go.
enum Sink {
    Stdout,
    /// The file name depends on the cluster's name, which is not known yet.
    Unnamed,
    File(Destination),
}

impl Backup {
    pub(crate) fn execute(
        mut self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let client = match &mut self.action {
            Some(Action::Drill(drill)) => Some(&mut drill.show.client),
            Some(Action::List(list)) => Some(&mut list.show.client),
            Some(Action::Promote(promote)) => Some(&mut promote.change.client),
            Some(Action::Setup(setup)) => Some(&mut setup.client),
            Some(Action::RecoveryKey(_) | Action::Release(_) | Action::Verify(_)) => None,
            None => Some(&mut self.take.client),
        };
        if let Some(client) = client {
            client.default_to_installed(environment);
        }
        match self.action {
            Some(Action::Drill(drill)) => drill.execute(environment, output),
            Some(Action::List(list)) => list.execute(environment, output),
            Some(Action::Promote(promote)) => block_on(promote.execute(environment, output)),
            Some(Action::RecoveryKey(print)) => print.execute(environment, output),
            Some(Action::Release(release)) => release.execute(environment, output),
            Some(Action::Setup(setup)) => setup.execute(environment, output),
            Some(Action::Verify(verify)) => block_on(verify.execute(environment, output)),
            None => {
                let client = Client::new(self.take.client.api(environment)?);
                block_on(self.take.execute(&client, output))
            }
        }
    }
}

impl Take {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let key = self.key_file.as_deref().map(key::read).transpose()?;
        self.check_collections(client).await?;
        // Detect problems with the destination before the agent starts the backup.
        let mut sink = match &self.output {
            Some(path) if path.as_os_str() == "-" => Sink::Stdout,
            Some(path) => Sink::File(Destination::create(path.clone(), self.force)?),
            None => Sink::Unnamed,
        };
        let collections = self.collections.join(",");
        let collections = Some(collections.as_str()).filter(|names| !names.is_empty());
        let target = Target::new("/v1/backup").optional("collections", collections);
        // The response begins once the database has been read.
        let client = client.with_timeout(DATABASE_TIMEOUT);
        let stream = client.download(target).await?;
        let copied = self.copy(stream, key, &mut sink, output).await;
        output.end_progress();
        let survey = copied?;
        let name = match sink {
            Sink::File(destination) => {
                let name = destination.path().to_string_lossy().into_owned();
                destination.finish()?;
                name
            }
            Sink::Stdout | Sink::Unnamed => "standard output".to_owned(),
        };
        survey.print_omitted(output);
        match (&self.output, self.format.json) {
            (Some(path), _) if path.as_os_str() == "-" => {
                output.remark(render::line(&survey, &name));
            }
            (_, true) => output.document(render::json(&survey, &name).as_bytes())?,
            (_, false) => output.text(&format!("{}\n", render::line(&survey, &name)))?,
        }
        // The file stays, because the rest of the data may be urgently needed.
        if !survey.is_complete() {
            return Err(CliError::Attention);
        }
        Ok(())
    }

    /// Checks that the collections exist, because a mistyped name would give an empty backup.
    async fn check_collections(&self, client: &Client) -> Result<(), CliError> {
        // The agents' own collections are not listed there.
        let mut named = self
            .collections
            .iter()
            .filter(|name| !name.starts_with("agent."));
        if named.clone().next().is_none() {
            return Ok(());
        }
        let there: Collections = client.get(Target::new("/v1/data")).await?.json()?;
        let there: Vec<&str> = there.items.iter().map(|one| one.name.as_str()).collect();
        match named.find(|name| !there.contains(&name.as_str())) {
            None => Ok(()),
            Some(name) => Err(ArchiveError::NoCollection {
                name: name.clone(),
                known: there.join(", "),
            }
            .into()),
        }
    }

    async fn copy(
        &self,
        mut stream: Download,
        key: Option<BackupKey>,
        sink: &mut Sink,
        output: &mut Output,
    ) -> Result<Survey, CliError> {
        let mut survey = Survey::new(key.is_some(), 0);
        let mut sealer = match &key {
            Some(key) => Sealer::sealed(key).map_err(ArchiveError::Random)?,
            None => Sealer::plain(),
        };
        let mut reader = Reader::new(None);
        while let Some(bytes) = stream.next().await? {
            reader.push(&bytes);
            while let Some(piece) = reader.next_piece().map_err(ArchiveError::Stream)? {
                if survey.frames == 0 {
                    survey.note(&piece);
                    self.name(sink, &survey)?;
                    put(sink, &sealer.header(), &mut survey, output)?;
                } else {
                    survey.note(&piece);
                }
                let frame = sealer.frame(piece.frame.kind, piece.frame.packed());
                let frame = frame.map_err(ArchiveError::Stream)?;
                put(sink, &frame, &mut survey, output)?;
                output.progress("written", survey.file_bytes, None);
            }
        }
        reader.finish().map_err(ArchiveError::Stream)?;
        Ok(survey)
    }

    fn name(&self, sink: &mut Sink, survey: &Survey) -> Result<(), ArchiveError> {
        if matches!(sink, Sink::Unnamed) {
            let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
            let cluster: String = survey.manifest.cluster.chars().filter(is_plain).collect();
            let time: String = moment(survey.manifest.began_ms)
                .chars()
                .filter(char::is_ascii_alphanumeric)
                .collect();
            let path = PathBuf::from(format!("./{cluster}-{time}.backup"));
            *sink = Sink::File(Destination::create(path, self.force)?);
        }
        Ok(())
    }
}

fn put(
    sink: &mut Sink,
    bytes: &[u8],
    survey: &mut Survey,
    output: &mut Output,
) -> Result<(), CliError> {
    survey.file_bytes += bytes.len() as u64;
    match sink {
        Sink::Stdout => output.bytes(bytes),
        Sink::File(destination) => Ok(destination.write(bytes)?),
        Sink::Unnamed => Ok(()),
    }
}
