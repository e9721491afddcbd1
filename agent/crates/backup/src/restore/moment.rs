//! `restore --at`: replays the continuous backup up to a moment on this host, for the cluster or for a directory.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use basic_agent_cluster::console::Console;
use basic_agent_cluster::stores::primary;
use basic_agent_config::{Config, Printable, Sources};
use basic_database::Replay;
use jiff::Timestamp;

use super::attachments::Report;
use super::cluster::Cluster;
use super::directory;
use super::preflight::Unfit;
use super::source::{Failure, State};
use crate::continuous::{Location, Storage};
use crate::file::url;
use crate::{Error, storage, unusable};

/// The moment to restore, and where its backup is.
pub struct PointInTime {
    pub time: Timestamp,
    /// The time that the operator has named. Without one, each database is restored to its own newest moment.
    wanted: Option<Timestamp>,
    pub(super) settings: Config,
    location: Location,
    storage: Storage,
}

/// Where the replayed state goes.
pub enum Target<'a> {
    Cluster(Box<Cluster<'a>>),
    Directory(&'a Path),
}

/// The result of a restore to a moment.
pub struct Reached {
    pub moment: Timestamp,
    /// What the backup lacks.
    pub omitted: Vec<String>,
    pub report: Report,
}

impl PointInTime {
    /// Without a `time`, it is the newest moment. `place` is a backup directory or an `s3://` URL, and by default the
    /// configured one.
    pub async fn open(
        time: Option<Timestamp>,
        place: Option<&Path>,
        key_file: Option<&Path>,
        sources: &Sources,
    ) -> Result<Self, Error> {
        let settings = Config::load(sources)?.config;
        let mut offsite = settings.offsite.clone();
        offsite.key_file = key_file.map(Path::to_owned).or(offsite.key_file);
        let location = match place.map(|path| (path, path.to_str())) {
            Some((_, Some(text))) if text.starts_with("s3://") => {
                Location::Bucket(url(text).map_err(unusable)?)
            }
            Some((path, _)) if path.is_dir() => Location::Directory(path.to_owned()),
            Some(_) => {
                return Err(unusable(
                    "--at needs a backup directory or an s3:// URL, not a file",
                ));
            }
            None => Location::of(&settings, &offsite).ok_or_else(|| {
                unusable(
                    "[backup] has neither dir nor url; name the backup's place, or pass --config",
                )
            })?,
        };
        if offsite.key_file.is_none() {
            offsite.key_file = crate::generated_key::find(sources);
        }
        let storage = Storage::open(&location, &offsite).map_err(unusable)?;
        let wanted = time;
        let time = match time {
            Some(time) => time,
            None => (storage
                .newest_moment()
                .await
                .map_err(unusable)?
                .map(|it| it.time))
            .ok_or_else(|| unusable(format!("{location}: there is no continuous backup yet")))?,
        };
        Ok(Self {
            time,
            wanted,
            settings,
            location,
            storage,
        })
    }

    /// Dropping the future stops the scratch server, and then removes its directory.
    pub async fn run(
        &self,
        mut target: Target<'_>,
        output: &mut dyn Console,
    ) -> Result<Reached, Error> {
        // The database's user must reach its own directory in there. The others are private.
        let mut scratch = tempfile::Builder::new();
        let scratch = scratch.permissions(Permissions::from_mode(0o711));
        let scratch = (scratch.prefix("basic-agent-").tempdir()).map_err(no_space)?;
        if let Target::Directory(path) = &target {
            directory::require_empty(path)?;
        }
        let replay = target.replay(None, &self.settings, scratch.path()).await?;
        let state = State::read(&self.storage, self.time, replay, scratch.path(), output).await;
        let mut state = state.map_err(|failure| explain(failure, &self.location))?;
        state.print_omitted(output);
        let mut further = BTreeMap::new();
        let skipped = self.skipped_databases().await;
        let skipped = skipped.map_err(|error| explain(error.into(), &self.location))?;
        let is_named = |name: &String| self.settings.databases.contains_key(name);
        if let Target::Cluster(cluster) = &target
            && !cluster.accepts_missing_data
            && let Some(name) = skipped.keys().find(|name| is_named(name))
        {
            return Err(Unfit::lacking(format!("the database {name} at that time")).into());
        }
        for (name, reason) in &skipped {
            let what = format!("the database {name}: {reason}");
            output.remark(&format!("not restored: {}", Printable::plain(&what)));
            state.omitted.push(what);
        }
        for (name, own) in self.settings.further_databases() {
            if skipped.contains_key(name) {
                continue;
            }
            let replay = target.replay(Some(name), &own, scratch.path()).await?;
            let reading = State::read_further(
                &self.storage,
                name,
                self.wanted,
                replay,
                scratch.path(),
                output,
            );
            further.insert(name.to_owned(), reading.await?);
        }
        let mut report = match target {
            Target::Cluster(cluster) => {
                if self.settings.database.url.is_some() {
                    state.require_database()?;
                }
                cluster
                    .roll_back(&mut state, &mut further, scratch.path(), output)
                    .await?
            }
            Target::Directory(path) => {
                directory::write(&mut state, &mut further, path, output).await?;
                Report::default()
            }
        };
        report.has_skipped |= !skipped.keys().all(is_named);
        state
            .omitted
            .extend(further.into_values().flat_map(|own| own.omitted));
        Ok(Reached {
            moment: state.moment,
            omitted: state.omitted,
            report,
        })
    }

    /// The further databases that only the backup or only the settings have at that time, each with the reason.
    async fn skipped_databases(&self) -> Result<BTreeMap<String, &'static str>, storage::Error> {
        let stored = self.storage.further_databases().await?;
        let unknown = |name| (name, "this node's settings do not name it");
        let mut skipped = BTreeMap::from_iter(stored.into_iter().map(unknown));
        for (name, _) in self.settings.further_databases() {
            skipped.remove(name);
            let log = self.storage.of_database(Some(name));
            if let Some(time) = self.wanted
                && log.begins_after(time).await?
            {
                skipped.insert(name.to_owned(), "its backup begins after that time");
            }
        }
        Ok(skipped)
    }
}

impl Target<'_> {
    /// Where the log of `[database]` in `settings` is replayed. `name` is that of a further server.
    async fn replay(
        &mut self,
        name: Option<&str>,
        settings: &Config,
        scratch: &Path,
    ) -> Result<Replay, Error> {
        if let Self::Cluster(cluster) = self
            && let Some(beside) = cluster.take_replay(name)
        {
            return Ok(beside);
        }
        let replay = Replay::inside(primary::settings(settings, ""), scratch).await;
        replay.map_err(|error| unusable(Failure::Unfit(error)))
    }
}

pub(super) fn explain(failure: Failure, location: &Location) -> Error {
    match failure {
        Failure::Storage(error) => unusable(format!("{location}: {error}")),
        failure => unusable(failure),
    }
}

pub(super) fn no_space(error: io::Error) -> Error {
    unusable(format!(
        "the backup cannot be unpacked: {error}; set TMPDIR to use another directory"
    ))
}
