//! `init --recover` with PostgreSQL: the continuous backup becomes the data directory, before an agent starts.

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::net::SocketAddr;

use basic_agent_api_types::Attribution;
use basic_agent_client::Client;
use basic_agent_config::{Config, HttpUrl, Printable};
use basic_agent_wiring::primary;
use basic_directories::ReplayedFiles;
use basic_primary::Rebuild;

use super::Recovery;
use super::attachments::{Report, Uploads};
use super::moment::no_space;
use crate::continuous::Storage;
use crate::{Console, Error, unusable};

/// The database is in place.
pub struct Rebuilt {
    /// The archive of the directories, which only an agent can restore.
    files: Option<File>,
}

impl Recovery {
    /// `None` for other engines, and without a continuous backup.
    pub async fn rebuild(
        &self,
        config: &Config,
        output: &mut dyn Console,
    ) -> Result<Option<Rebuilt>, Error> {
        let Some((time, settings)) = self.moment.zip(primary::settings(config, "")) else {
            return Ok(None);
        };
        let storage = Storage::open(&self.location, &self.offsite).map_err(unusable)?;
        let Some(mut server) = Rebuild::begin(settings).await.map_err(unusable)? else {
            return Ok(None);
        };
        let scratch = self.scratch.path();
        let progress = |bytes| output.progress("downloaded", bytes, None);
        let fetched = storage.fetch_to(time, &mut server, scratch, progress).await;
        output.end_progress();
        let fetched = fetched.map(|it| (it.end, it.moment, it.files, it.omitted));
        let end = fetched.as_ref().ok().map(|(end, ..)| end);
        (server.finish(end).await)
            .map_err(|it| unusable(format!("the replay has failed: {it}")))?;
        let (_, moment, files, omitted) =
            fetched.map_err(|error| unusable(format!("{}: {error}", self.location)))?;
        for what in omitted.iter().map(|it| Printable::plain(it)) {
            output.remark(&format!("not in the backup: {what}"));
        }
        output.remark(&format!("restored the state of {moment:.3}"));
        let archive = |stream| {
            let contents = tempfile::tempdir_in(scratch)?;
            let file = tempfile::tempfile()?;
            ReplayedFiles::read(BufReader::new(stream), Default::default(), contents.path())?
                .write_archive(BufWriter::new(&file))?;
            Ok(file)
        };
        let files = files.map(archive).transpose().map_err(no_space)?;
        Ok(Some(Rebuilt { files }))
    }
}

impl Rebuilt {
    pub async fn restore_files(
        self,
        api: SocketAddr,
        output: &mut dyn Console,
    ) -> Result<(), Error> {
        let Some(archive) = self.files else {
            return Ok(());
        };
        let uploads = Uploads {
            words: &Attribution::default(),
            client: &client_at(api),
        };
        let files = uploads.files(archive).await?;
        let has_failed = files.failed > 0;
        Report::default().note_files(files, output);
        if has_failed {
            Err(unusable("some files cannot be restored"))
        } else {
            Ok(())
        }
    }
}

/// A client of the temporary agent.
pub(super) fn client_at(api: SocketAddr) -> Client {
    Client::new(HttpUrl::of_listener(api))
}
