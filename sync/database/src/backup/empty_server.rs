//! A new, empty server that no client reaches. A drill restores a dump into one, and a set-up starts one as a trial.

use std::sync::Arc;
use std::time::Duration;

use basic_database_types::Code;
use basic_writer::Node;
use tokio::time::sleep;

use super::workspace::Workspace;
use crate::data::directory::Directory;
use crate::engine::{self, Engine, LOOPBACK, PID_FILE, Session};
use crate::process::scratch::ScratchServer;
use crate::{Config, Launcher, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct EmptyServer {
    pub(super) server: ScratchServer,
    pub(super) engine: Arc<dyn Engine>,
    /// No path and no address of these settings leads to the live server.
    pub(super) config: Arc<Config>,
    directory: Directory,
}

/// Creates, starts and deletes a server like that of `config`, beside its data directory, where copies are prepared. A
/// live server on that data is not disturbed.
///
/// # Errors
/// If this process cannot do that, as when a sandbox or a security module forbids it.
pub async fn try_server(config: &Config, launcher: &Launcher) -> Result<()> {
    let installed = engine::open(&Arc::new(config.clone())).await?;
    let workspace = Workspace::beside(installed.directory())?;
    let directory = workspace.directory.child("server");
    let mut empty = EmptyServer::start(config, directory, launcher).await?;
    let connecting = connect(&*empty.engine, &empty.config);
    drop(empty.server.during(connecting).await?);
    empty.delete()
}

impl EmptyServer {
    /// `directory` must not exist, and the server's user must be able to reach it.
    pub(super) async fn start(
        config: &Config,
        mut directory: Directory,
        launcher: &Launcher,
    ) -> Result<Self> {
        let mut config = config.clone();
        let mut installed = engine::open(&Arc::new(config.clone())).await?;
        if let Some(command) = installed.confined_command() {
            config.command = command;
            installed = engine::open(&Arc::new(config.clone())).await?;
        }
        directory.owner = installed.directory().owner;
        directory.create()?;
        let data = directory.child("data");
        let node = Node::new("scratch", 0);
        installed.initialize(&data, &node, launcher).await?;
        data.remove(PID_FILE)?;
        let listener = std::net::TcpListener::bind((LOOPBACK, 0))?;
        let config = Arc::new(Config {
            url: (config.url.clone()).on_loopback(listener.local_addr()?.port()),
            data_dir: data.path,
            directory: directory.path.clone(),
            socket: None,
            ..config
        });
        let engine = engine::open(&config).await?;
        drop(listener);
        Ok(Self {
            server: ScratchServer::start(&engine.scratch_server(&node))?,
            engine,
            config,
            directory,
        })
    }

    pub(super) fn delete(self) -> Result<()> {
        drop(self.server);
        self.directory.delete()
    }
}

/// Waits until the server accepts its administrator.
pub(super) async fn connect(engine: &dyn Engine, config: &Config) -> Result<Arc<dyn Session>> {
    // The server writes its PID file once it has the port. Until then, another process could respond there.
    while !engine.directory().join(PID_FILE).exists() {
        sleep(POLL_INTERVAL).await;
    }
    let url = config.endpoint();
    loop {
        match engine.connect_to(url.host, url.port).await {
            Err(error) if error.code == Code::Connection => sleep(POLL_INTERVAL).await,
            session => return session,
        }
    }
}
