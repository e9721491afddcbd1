//! `restore --at`: rolls a running cluster back to a replayed state.
//!
//! A database server gets the replayed data directory. A dump stands in for that if the directory would change other
//! databases without the operator's consent, or if the agent cannot take it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufWriter;
use std::path::Path;
use std::time::Instant;

use basic_agent_cluster::client::{Client, ClientError, Target};
use basic_agent_cluster::console::Console;
use basic_agent_cluster::stores::primary;
use basic_agent_config::Printable;
use basic_agent_types::Attribution;
use basic_agent_types::deploy::DeploymentList;
use basic_agent_types::restore::ServerRollback;
use basic_database::Replay;
use basic_database_types::Restored;
use jiff::Timestamp;

use super::PointInTime;
use super::attachments::{Report, Uploads, database_route};
use super::directory::require_space;
use super::moment::no_space;
use super::preflight::Receiver;
use super::progress::Progress;
use super::source::State;
use crate::{DATABASE_TIMEOUT, Error, unusable};

/// The cluster that is to be rolled back.
pub struct Cluster<'a> {
    /// The other databases of its servers. They are rolled back too only with `whole_server`.
    pub other_databases: BTreeSet<String>,
    pub whole_server: bool,
    /// Whether to go on although the cluster lacks a directory of the backup.
    pub force: bool,
    /// Whether to go on although the backup lacks one of the further servers at that time.
    pub accepts_missing_data: bool,
    /// By the name of a further server, or `None` for that of `[database]`.
    servers: BTreeMap<Option<String>, Server>,
    receiver: Receiver,
    uploads: Uploads<'a>,
}

/// How one database server is rolled back.
struct Server {
    /// Why the agent cannot take a data directory from this process.
    obstacle: Option<String>,
    replay: Option<Replay>,
}

impl<'a> Cluster<'a> {
    /// Finds out how the database can be replaced. Changes nothing.
    pub async fn examine(
        restore: &PointInTime,
        client: &'a Client,
        words: &'a Attribution,
    ) -> Result<Self, Error> {
        let mut this = Self {
            other_databases: BTreeSet::new(),
            whole_server: false,
            force: false,
            accepts_missing_data: false,
            servers: BTreeMap::new(),
            receiver: Receiver::read(client).await?,
            uploads: Uploads { words, client },
        };
        let further = restore
            .settings
            .further_databases()
            .map(|(name, own)| (Some(name), own));
        for (name, settings) in [(None, restore.settings.clone())]
            .into_iter()
            .chain(further)
        {
            let server = settings.database.server.as_ref();
            if let Some(server) = server.and_then(|_| primary::settings(&settings, "")) {
                let begun = this.begin_replay(name, server).await;
                let server = Server {
                    obstacle: begun.as_ref().err().cloned(),
                    replay: begun.ok(),
                };
                this.servers.insert(name.map(str::to_owned), server);
            }
        }
        Ok(this)
    }

    /// Fails if `whole_server` cannot be carried out.
    pub fn check(&self) -> Result<(), Error> {
        let obstacle = self
            .servers
            .values()
            .find_map(|server| server.obstacle.as_ref());
        match obstacle.filter(|_| self.whole_server) {
            Some(cause) => Err(unusable(format!(
                "the whole server cannot be rolled back from here: {cause}"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn take_replay(&mut self, name: Option<&str>) -> Option<Replay> {
        self.servers
            .get_mut(&name.map(str::to_owned))?
            .replay
            .take()
    }

    /// Everything that can fail on this host comes before the first change.
    pub(super) async fn roll_back(
        &self,
        state: &mut State,
        further: &mut BTreeMap<String, State>,
        scratch: &Path,
        output: &mut dyn Console,
    ) -> Result<Report, Error> {
        // A request may save its upload now, wait for the database, and commit its row to the restored one.
        let began = Instant::now();
        let mut report = Report::default();
        let mut archive = None;
        if let Some(files) = state.files.take() {
            if !self.force {
                self.receiver.require_directories(files.directories())?;
            }
            require_space(scratch, files.bytes()).map_err(no_space)?;
            let file = tempfile::tempfile_in(scratch).map_err(no_space)?;
            files
                .write_archive(BufWriter::new(&file))
                .map_err(no_space)?;
            archive = self.receiver.takes_files.then_some(file);
        }
        let source = format!("the state of {:.3}", state.moment);
        let progress = Progress::begin(self.uploads.client, source).await?;
        if archive.is_some() && (state.sqlite.is_some() || state.replay.has_server()) {
            // A killed command cannot say it afterwards.
            output.remark(
                "replacing the database, then the files; repeat this command if it does not finish",
            );
        }
        // These go first: once this node is the writer, it takes their roles too, which would interrupt their rollback.
        for (name, state) in further.iter_mut() {
            let mut restored = self
                .replace_server(Some(name), state, scratch, output)
                .await;
            if report.databases.is_empty() {
                restored = progress.first(restored).await;
            }
            report.note_further(name, restored?, output);
        }
        if let Some(path) = &state.sqlite {
            let file = File::open(path).map_err(no_space)?;
            report.note_database(
                progress
                    .first(self.uploads.database(None, file).await)
                    .await?,
                output,
            );
        } else if state.replay.has_server() {
            let mut restored = self.replace_server(None, state, scratch, output).await;
            if further.is_empty() {
                restored = progress.first(restored).await;
            }
            report.note_database(restored?, output);
        }
        if let Some(archive) = archive {
            let files = self.uploads.files_as_of(archive, began).await?;
            let deleted = files.deleted;
            report.note_files(files, output);
            output.remark(&format!(
                "{deleted} newer files were moved to the trash; newer SQLite databases in directories remain"
            ));
        }
        progress.finish().await?;
        output.remark("documents and shared configuration are not part of the continuous backup");
        let deployments = self.deployments().await;
        if let Some(text) = deployments.and_then(|it| undone_migration(&it, state.moment)) {
            output.remark(&text);
        }
        // The storage may be failing, and a new base copy can take long.
        output.remark(&format!(
            "a recovery or a standby site has the replaced data until `basic-agent backup list` shows a time after {:.0}",
            Timestamp::now()
        ));
        Ok(report)
    }

    /// The rollback is complete by now, so a failure here must not fail the command.
    async fn deployments(&self) -> Option<DeploymentList> {
        let request = self.uploads.client.get(Target::new("/v1/deployments"));
        request.await.ok()?.json().ok()
    }

    async fn begin_replay(
        &mut self,
        name: Option<&str>,
        server: basic_database::Config,
    ) -> Result<Replay, String> {
        let mut replay = Replay::beside(server).await.map_err(|it| it.message)?;
        let request = ServerRollback {
            replay: replay.id().to_owned(),
            dry_run: true,
            ..ServerRollback::default()
        };
        self.send(name, &request)
            .await
            .map_err(|it| it.to_string())?;
        let others = replay.other_databases().await.map_err(|it| it.message)?;
        self.other_databases.extend(others);
        Ok(replay)
    }

    async fn replace_server(
        &self,
        name: Option<&str>,
        state: &mut State,
        scratch: &Path,
        output: &mut dyn Console,
    ) -> Result<Restored, Error> {
        let server = self.servers.get(&name.map(str::to_owned));
        let mut obstacle = server.and_then(|server| server.obstacle.clone());
        if obstacle.is_none() && !self.whole_server {
            let others = state.replay.other_databases().await.map_err(unusable)?;
            let names = Vec::from_iter(others).join(", ");
            obstacle = (!names.is_empty()).then(|| {
                format!(
                    "the server has other databases, which only --whole-server rolls back: {names}"
                )
            });
        }
        if let Some(cause) = obstacle {
            let cause = Printable::plain(&cause);
            output.remark(&format!(
                "the database is restored from a dump, because {cause}"
            ));
            let path = scratch.join(format!(
                "database{}.sql",
                name.map_or_else(String::new, |name| format!("-{name}"))
            ));
            let omitted = state.replay.dump(&path).await.map_err(unusable)?;
            let dump = File::open(path).map_err(no_space)?;
            let inexact = state.replay.inexact_tables().await.map_err(unusable)?;
            let mut restored = self.uploads.database(name, dump).await?;
            if !inexact.is_empty() {
                restored.is_incomplete = true;
                restored.omitted.push(format!(
                    "the exact FLOAT values and the history of {}, which a dump lacks",
                    inexact.join(", ")
                ));
            }
            restored.omitted.extend(omitted.iter().cloned());
            state.omitted.extend(omitted);
            return Ok(restored);
        }
        let mut restored = state.replay.prepare_rollback().await.map_err(unusable)?;
        let request = ServerRollback {
            replay: state.replay.id().to_owned(),
            moment: Some(format!("{:.3}", state.moment)),
            by: self.uploads.words.by.clone(),
            why: self.uploads.words.why.clone(),
            ..ServerRollback::default()
        };
        restored.saved = self.send(name, &request).await?.saved;
        output.remark("this node is the writer, and no host may fail until the standbys have their new copies");
        Ok(restored)
    }

    async fn send(
        &self,
        name: Option<&str>,
        request: &ServerRollback,
    ) -> Result<Restored, ClientError> {
        let client = self.uploads.client.with_timeout(DATABASE_TIMEOUT);
        let body = serde_json::json!(request).to_string();
        let response = client.post(database_route(name, "rollback"), body.into());
        response.await?.json()
    }
}

/// A warning, if the app's version expects a migration that began after `moment`.
fn undone_migration(deployments: &DeploymentList, moment: Timestamp) -> Option<String> {
    let mut oldest_first = deployments.items.iter().rev();
    let undone = oldest_first.find(|it| {
        let began = it.migrated_at.as_deref().map(str::parse::<Timestamp>);
        began.is_some_and(|time| time.is_ok_and(|time| time >= moment))
    })?;
    let then = undone.previous.as_deref()?;
    let current = deployments.current.as_deref().filter(|it| *it != then)?;
    Some(format!(
        "the app still runs {}, but its migration is undone; `basic-agent deploy {}` returns to the version for this data",
        Printable::plain(current),
        Printable::plain(then)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollback_names_the_version_from_before_an_undone_migration() {
        let warning = |current: &str, moment: &str| {
            let items = json!([
                { "version": "v3", "previous": "v2", "migrated_at": "2026-03-01T14:00:00Z" },
                { "version": "v2", "previous": "v1", "migrated_at": "2026-03-01T12:00:00Z" },
            ]);
            let list = json!({ "current": current, "items": items });
            let list: DeploymentList = serde_json::from_value(list).unwrap();
            undone_migration(&list, moment.parse().unwrap())
        };
        assert!(
            warning("v3", "2026-03-01T11:00:00Z")
                .unwrap()
                .contains("deploy v1")
        );
        assert!(
            warning("v3", "2026-03-01T13:00:00Z")
                .unwrap()
                .contains("deploy v2")
        );
        assert_eq!(warning("v3", "2026-03-01T15:00:00Z"), None);
        assert_eq!(warning("v2", "2026-03-01T13:00:00Z"), None);
    }
}
