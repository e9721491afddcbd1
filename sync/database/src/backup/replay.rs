//! Turns a stream of [`crate::Primary::write_log`] into a database again. Every restore of a continuous backup does
//! that here, and then uses the result in one of three ways: as a cluster's data, as a dump, or for a check.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use basic_database_types::{Code, Error, Restored};
use basic_os::{atomic, paths};

use super::checked::{Checked, read_tables};
use super::workspace::Workspace;
use crate::data::directory::Directory;
use crate::engine::log_stream::LogCursor;
use crate::engine::script::{ExactCopy, TRAILER, preamble};
use crate::engine::unpacker::Unpacker;
use crate::engine::{self, Contents, Engine, Replayer, Session, whole_server};
use crate::process::tool::{self, Running, Tool};
use crate::{Config, Result};

/// In a workspace, says that its data is complete and durable.
pub(super) const COMPLETE: &str = "complete";
/// The ends of the names of a server's settings, keys and certificates in its data directory.
const SETTINGS: [&str; 6] = [".conf", "conf.d", "-auto.cnf", ".pem", ".crt", ".key"];

const SPACE_CHECK_BYTES: usize = 8 << 20;

/// Receives the stream, and unpacks it meanwhile. All of its calls do blocking IO, and must come from one runtime.
/// Dropping it stops its server, and deletes its data.
pub struct Replay {
    /// `None` for SQLite.
    server: Option<Server>,
    stream: Unpacker,
    workspace: Workspace,
    /// The bytes that were written since the last look at the disk.
    unchecked: usize,
}

struct Server {
    config: Arc<Config>,
    /// The engine of this host's own data directory.
    engine: Arc<dyn Engine>,
    /// Unpacks the base copy, until the replay begins.
    unpacking: Option<Running>,
    replayer: Option<Box<dyn Replayer>>,
}

/// The databases of a server, other than the URL's.
struct Others {
    all: BTreeSet<String>,
    /// Those that are not empty.
    used: BTreeSet<String>,
}

impl Replay {
    /// Replays in the directory `scratch`, which the server's user must be able to reach.
    pub async fn inside(config: Option<Config>, scratch: &Path) -> Result<Self> {
        let Some(config) = config.filter(Config::has_server).map(Arc::new) else {
            let workspace = Workspace::inside(scratch, None)?;
            return Ok(Self {
                server: None,
                stream: Unpacker::new(workspace.directory.clone(), None),
                workspace,
                unchecked: 0,
            });
        };
        let engine = engine::open(&config).await?;
        // An image's programs see only the volume of their data.
        let workspace = match config.has_image() {
            true => Workspace::beside(engine.directory())?,
            false => Workspace::inside(scratch, Some(engine.directory().owner))?,
        };
        Self::with_server(config, engine, workspace)
    }

    /// Replays beside the data directory of a server, so that the result can replace it.
    pub async fn beside(config: Config) -> Result<Self> {
        let config = Arc::new(config);
        let engine = engine::open(&config).await?;
        // A mount point cannot be replaced.
        engine.directory().staging()?;
        let workspace = Workspace::beside(engine.directory())?;
        Self::with_server(config, engine, workspace)
    }

    fn with_server(
        config: Arc<Config>,
        engine: Arc<dyn Engine>,
        workspace: Workspace,
    ) -> Result<Self> {
        let data = workspace.data();
        data.create()?;
        let (archive, base) = io::pipe()?;
        let unpacking = engine.base_unpacker(&data)?.spawn(archive, Stdio::null())?;
        Ok(Self {
            server: Some(Server {
                config,
                engine,
                unpacking: Some(unpacking),
                replayer: None,
            }),
            stream: Unpacker::new(workspace.directory.clone(), Some(base)),
            workspace,
            unchecked: 0,
        })
    }

    /// Names the replay to the agent of this host, for [`crate::Primary::roll_back`].
    pub fn id(&self) -> &str {
        &self.workspace.id
    }

    /// Whether the database is a server's, and not SQLite's.
    pub fn has_server(&self) -> bool {
        self.server.is_some()
    }

    /// Fails unless this host has the engine and the space for a stream that ends at `end`.
    pub fn require_fit(&self, end: &LogCursor) -> Result<()> {
        self.require_version(end)?;
        let directory = &self.workspace.directory;
        let needed = end.bytes + end.bytes / 10;
        if directory.has_space(needed) {
            return Ok(());
        }
        let message = format!(
            "the restore needs more than {} MiB of free space in {}",
            (needed >> 20) + 64,
            directory.parent().path.display()
        );
        Err(Error::new(Code::Full, message).next("free space on that disk"))
    }

    /// Why a write has failed with a broken pipe.
    pub async fn unpacking_failure(&mut self) -> Option<Error> {
        self.stream.base = None;
        self.server.as_mut()?.unpacking.take()?.finish().await.err()
    }

    /// Applies what was written, which ends at `end`. More may follow.
    pub async fn advance(&mut self, end: &LogCursor) -> Result<()> {
        self.begin(end).await?;
        match self.server.as_mut().and_then(|it| it.replayer.as_mut()) {
            Some(replayer) => replayer.advance(&mut self.stream.files, end).await,
            None => Ok(()),
        }
    }

    /// Applies the rest, which ends at `end`. The methods below need that.
    pub async fn complete(&mut self, end: &LogCursor) -> Result<()> {
        self.begin(end).await?;
        match self.server.as_mut().and_then(|it| it.replayer.as_mut()) {
            Some(replayer) => replayer.complete(&mut self.stream.files, end).await,
            None => Ok(()),
        }
    }

    /// Unpacks a copy that needs no log, and starts its server. The methods below then work as after [`Replay::complete`].
    pub(super) async fn load_copy(&mut self, mut copy: ExactCopy) -> Result<()> {
        let end = LogCursor {
            engine: copy.engine,
            bytes: copy.stream.length,
            ..LogCursor::default()
        };
        self.require_fit(&end)?;
        match io::copy(&mut copy.stream, self) {
            Ok(_) => self.begin(&end).await,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                Err(self.unpacking_failure().await.unwrap_or(error.into()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The tables of the URL's database on the cluster's server that a dump does not restore exactly.
    pub async fn inexact_tables(&mut self) -> Result<Vec<String>> {
        let server = self.server()?;
        let config = server.config.clone();
        let engine = server.engine.clone();
        let live = whole_server(&config, &*engine).await?;
        let mut tables = live.inexact_tables().await?;
        tables.retain(|[database, _]| database == config.endpoint().name);
        Ok(tables.into_iter().map(|[_, table]| table).collect())
    }

    /// SQLite's files: the URL's under the empty name, and the others by a directory's name, a slash and a path.
    pub fn sqlite_files(&self) -> BTreeMap<String, PathBuf> {
        match self.server {
            Some(_) => self.stream.sqlite_files.clone(),
            None => self.stream.files.clone(),
        }
    }

    /// Writes the URL's database as an SQL script to a new file, and returns what that lacks.
    pub async fn dump(&mut self, path: &Path) -> Result<Vec<String>> {
        let config = self.server()?.config.clone();
        let replayer = self.replayer()?;
        replayer.abandon_prepared().await?;
        let engine = replayer.engine();
        let mut others = replayer.connect().await?.databases().await?;
        others.remove(config.endpoint().name);
        let mut file = paths::create_new(path, 0o600)?;
        let definitions = engine.definitions().await?;
        file.write_all(preamble(&config, &definitions)?.as_bytes())?;
        let mut omitted = engine.dump(&file).await?;
        file.write_all(TRAILER.as_bytes())?;
        omitted.extend(
            others
                .iter()
                .map(basic_database_types::Omission::other_database),
        );
        Ok(basic_database_types::Omission::sentences(&omitted))
    }

    /// Reads every table of the URL's database, and then stops the server as a recovery does.
    pub async fn check(&mut self) -> Result<Checked> {
        let replayer = self.replayer()?;
        replayer.abandon_prepared().await?;
        let engine = replayer.engine();
        let session = replayer.connect().await?;
        let checked = read_tables(&*engine, &*session).await?;
        drop(session);
        replayer.close().await.map(|()| checked)
    }

    /// Makes the result this host's data directory, which must be empty or missing. It is no cluster's member yet.
    pub async fn install(&mut self) -> Result<()> {
        let engine = self.server()?.engine.clone();
        let target = engine.directory();
        if engine.contents()? != Contents::Nothing {
            let message = format!("{} is not empty", target.path.display());
            return Err(Error::new(Code::Invalid, message));
        }
        let data = self.close().await?;
        sync(&data, &self.server()?.config).await?;
        paths::rename(&data.path, &target.path)?;
        Ok(atomic::sync_parent(&target.path)?)
    }

    /// The other databases of the cluster's server that a rollback of the whole server may change. Before
    /// [`Replay::complete`], that lacks those that were dropped since.
    pub async fn other_databases(&mut self) -> Result<BTreeSet<String>> {
        let config = self.server()?.config.clone();
        let engine = self.server()?.engine.clone();
        let url = config.endpoint();
        let now = Others::of(&*engine.connect_to(url.host, url.port).await?, url.name).await?;
        let Ok(replayer) = self.replayer() else {
            return Ok(now.used);
        };
        let session = replayer.connect().await?;
        let then = Others::of(&*session, url.name).await?;
        Ok(&(&now.used | &then.used) | &(&now.all ^ &then.all))
    }

    /// Gives the result the cluster's present accounts and this host's settings, for [`crate::Primary::roll_back`].
    pub async fn prepare_rollback(&mut self) -> Result<Restored> {
        let live = self.server()?.engine.directory().clone();
        let replayer = self.replayer()?;
        replayer.abandon_prepared().await?;
        let mut restored = Restored::default();
        let session = replayer.connect().await?;
        restored.tables = session.tables().await?.into_iter().collect();
        drop(session);
        let accounts = replayer.keep_accounts().await?;
        restored.accounts = accounts.returned;
        restored.omitted = accounts.omitted;
        let data = self.close().await?;
        copy_settings(&live, &data, &self.server()?.config).await?;
        if live.join("pg_wal").is_symlink() {
            let what = "the link pg_wal; the log is now on the disk of the data";
            restored.omitted.push(what.to_owned());
        }
        sync(&data, &self.server()?.config).await?;
        self.workspace.directory.write(COMPLETE, b"")?;
        Ok(restored)
    }

    /// Ends the base copy, which precedes all else.
    async fn begin(&mut self, end: &LogCursor) -> Result<()> {
        self.require_version(end)?;
        self.stream.require_whole()?;
        self.stream.base = None;
        let Some(server) = &mut self.server else {
            return Ok(());
        };
        if let Some(unpacking) = server.unpacking.take() {
            if !self.stream.has_base {
                return Err(Error::new(Code::Invalid, "the backup has no base copy"));
            }
            unpacking.finish().await?;
            server.replayer = Some(server.engine.replayer(&self.workspace.data()).await?);
        }
        server.replayer.as_ref().map(drop).ok_or_else(not_replayed)
    }

    async fn close(&mut self) -> Result<Directory> {
        self.replayer()?.close().await?;
        let data = self.workspace.data();
        data.set_member(None).map(|()| data)
    }

    fn require_version(&self, end: &LogCursor) -> Result<()> {
        let own = self.server.as_ref().map_or("", |it| it.engine.version());
        if own == end.engine {
            return Ok(());
        }
        let needed = Some(&*end.engine).filter(|it| !it.is_empty());
        let message = format!(
            "the backup needs the [database] settings of {}",
            needed.unwrap_or("SQLite")
        );
        Err(Error::new(Code::Invalid, message).next("install that version, and pass its --config"))
    }

    fn server(&mut self) -> Result<&mut Server> {
        self.server.as_mut().ok_or_else(not_replayed)
    }

    fn replayer(&mut self) -> Result<&mut Box<dyn Replayer>> {
        self.server()?.replayer.as_mut().ok_or_else(not_replayed)
    }
}

impl Others {
    async fn of(session: &dyn Session, own: &str) -> Result<Self> {
        let mut all = session.databases().await?;
        let mut used = session.used_databases().await?;
        all.remove(own);
        used.remove(own);
        Ok(Self { all, used })
    }
}

impl Write for Replay {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A live server may share the disk, and gives up the writer's role once that is full.
        if self.unchecked > SPACE_CHECK_BYTES {
            self.unchecked = 0;
            if !(self.workspace.directory).has_space(4 * SPACE_CHECK_BYTES as u64) {
                let place = self.workspace.directory.parent().path;
                let message = format!("there is too little free space in {}", place.display());
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
        }
        let length = self.stream.write(bytes)?;
        self.unchecked += length;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Replay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replay({})", self.workspace.directory.path.display())
    }
}

/// Replaces the settings of the base copy, which may be old or another host's.
async fn copy_settings(live: &Directory, data: &Directory, config: &Config) -> Result<()> {
    let settings = |directory: &Directory| {
        let mut names = directory.names()?;
        names.retain(|name| {
            !name.starts_with("basic-agent") && SETTINGS.iter().any(|end| name.ends_with(end))
        });
        Result::<_>::Ok(names)
    };
    let remove =
        Tool::new(&tool::utility("rm", &config.command)?, data.owner).in_directory(&data.path);
    remove
        .args(["-rf", "--"])
        .args(settings(data)?)
        .run()
        .await?;
    let own = settings(live)?;
    if !own.is_empty() {
        let copy =
            Tool::new(&tool::utility("cp", &config.command)?, data.owner).in_directory(&live.path);
        let copy = copy.args(["-a", "--"]).args(own);
        copy.args([data.path.display().to_string()]).run().await?;
    }
    Ok(())
}

/// The scratch server has not waited for the disk. One call for each file would take minutes with thousands of tables.
async fn sync(data: &Directory, config: &Config) -> Result<()> {
    let sync =
        Tool::new(&tool::utility("sync", &config.command)?, data.owner).in_directory(&data.path);
    sync.args(["-f", "."]).run().await.map(drop)
}

fn not_replayed() -> Error {
    Error::new(Code::Other, "no server has replayed the log")
}
