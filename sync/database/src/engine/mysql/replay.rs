//! Replays the binary log of a continuous backup in a scratch server.

use std::collections::BTreeMap;
use std::io::{self, BufWriter};
use std::net::Ipv4Addr;
use std::os::unix::fs::fchown;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basic_database_types::{Code, Error};
use basic_os::paths;
use basic_writer::Node;
use rustix::process::Signal;
use tokio::net::TcpSocket;
use tokio::time::sleep;

use super::binlog::Joiner;
use super::session::Connection;
use super::{LOCATIONS, Mysql, SCRATCH_OPTIONS, TRACES, literal};
use crate::data::directory::Directory;
use crate::engine::accounts::{Kept, differences};
use crate::engine::log_stream::{Files, LogCursor};
use crate::engine::settings::{self, Product};
use crate::engine::{Engine, LOOPBACK, Replayer, Session};
use crate::process::scratch::ScratchServer;
use crate::process::tool::Tool;
use crate::{Config, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOGIN_FILE: &str = "login.sql";

pub(super) struct Replay {
    live: Mysql,
    /// Its URL leads to the scratch server.
    scratch: Mysql,
    data: Directory,
    port: u16,
    server: ScratchServer,
    /// MariaDB's file and offset at which the base copy ends, until that file has been read. MySQL skips the
    /// transactions that the copy has, by their GTIDs.
    base_end: Option<(String, u64)>,
    joiner: Joiner,
    /// How much of each of the stream's files is applied.
    applied: BTreeMap<String, u64>,
}

impl Replay {
    pub(super) async fn new(live: &Mysql, data: &Directory) -> Result<Self> {
        let mut base_end = None;
        if live.is_mariadb {
            let info = live.prepare_snapshot(data).await?;
            let mut words = info.split_whitespace();
            let file = words.next().and_then(|path| path.rsplit('/').next());
            let offset = words.next().and_then(|it| it.parse().ok());
            base_end = Some(file.map(str::to_owned).zip(offset).ok_or_else(gap)?);
        }
        let reservation = reserve_port()?;
        let port = reservation.local_addr()?.port();
        let scratch = Mysql {
            config: Arc::new(Config {
                url: live.config.url.clone().on_loopback(port),
                ..Config::clone(&live.config)
            }),
            ..live.clone()
        };
        // MySQL applies the log as a standby does.
        let as_standby = settings::options(Product::Mysql).filter(|_| !live.is_mariadb);
        let command = (live.server_in(data, &Node::new("scratch", 0)))
            .args(LOCATIONS.map(|name| format!("--{name}={}", data.path.display())))
            .args(live.confinement())
            .option("port", port)
            .args(as_standby)
            .args(SCRATCH_OPTIONS);
        let server = scratch.start_scratch(command, data, port).await?;
        drop(reservation);
        Ok(Self {
            live: live.clone(),
            scratch,
            data: data.clone(),
            port,
            server,
            base_end,
            joiner: Joiner::default(),
            applied: BTreeMap::new(),
        })
    }

    /// Writes the events that are not applied yet to files of their own, and returns their paths in order.
    fn extract(&mut self, files: &mut Files) -> Result<Vec<PathBuf>> {
        let mut labels = Vec::from_iter(files.keys().cloned());
        labels.sort_by_cached_key(|label| {
            let (writer, name) = split(label);
            (writer, name.len(), name.to_owned())
        });
        if let Some((first, offset)) = self.base_end.take() {
            let index = labels.iter().position(|label| *label == first);
            for label in labels.drain(..index.ok_or_else(gap)?) {
                files.remove(&label).map(paths::remove_file).transpose()?;
            }
            self.joiner.skip(paths::open(&files[&first])?, offset)?;
            self.applied.insert(first, offset);
        }
        let mut parts = Vec::new();
        for label in &labels {
            let file = paths::open(&files[label])?;
            let length = file.metadata()?.len();
            let start = self.applied.remove(label).unwrap_or(0);
            if start < length {
                let path = self.data.parent().join(&format!("part-{}", parts.len()));
                let part = paths::create_new(&path, 0o600)?;
                fchown(&part, Some(self.data.owner.user), None)?;
                (self.joiner).copy(file, split(label).0, start, &mut BufWriter::new(part))?;
                parts.push(path);
            }
            // Only the last file can still grow.
            if Some(label) == labels.last() {
                self.applied.insert(label.clone(), length);
            } else {
                files.remove(label).map(paths::remove_file).transpose()?;
            }
        }
        Ok(parts)
    }
}

#[async_trait]
impl Replayer for Replay {
    async fn advance(&mut self, files: &mut Files, end: &LogCursor) -> Result<()> {
        let parts = self.extract(files)?;
        let scratch = &self.scratch;
        let applying = scratch.apply_logs(&parts, &self.data, end, self.port);
        self.server.during(applying).await
    }

    async fn complete(&mut self, files: &mut Files, end: &LogCursor) -> Result<()> {
        self.advance(files, end).await
    }

    fn engine(&self) -> Arc<dyn Engine> {
        Arc::new(self.scratch.clone())
    }

    async fn connect(&mut self) -> Result<Arc<dyn Session>> {
        self.scratch.connect(self.port).await
    }

    async fn keep_accounts(&mut self) -> Result<Kept> {
        let url = self.live.config.endpoint();
        let live = Connection::open(&self.live, url.host, url.port).await?;
        let scratch = Connection::open(&self.scratch, LOOPBACK, self.port).await?;
        let then = scratch.accounts().await?;
        let omitted = differences(&then, &live.accounts().await?, url.user);
        let returned = scratch.copy_accounts_from(&live).await?;
        Ok(Kept { returned, omitted })
    }

    async fn close(&mut self) -> Result<()> {
        self.server.stop(Signal::TERM).await?;
        TRACES.iter().try_for_each(|name| self.data.remove(name))
    }
}

impl Mysql {
    /// Returns once the URL's account can log in. It may have had another password at the time of the base copy.
    async fn start_scratch(
        &self,
        command: Tool,
        data: &Directory,
        port: u16,
    ) -> Result<ScratchServer> {
        let mut server = ScratchServer::start(&command)?;
        match server.during(self.await_login(port)).await {
            Err(error) if server.running().is_none() => return Err(error),
            Err(_) => server.stop(Signal::TERM).await?,
            Ok(()) => return Ok(server),
        }
        let directory = data.parent();
        directory.write(LOGIN_FILE, self.set_password()?.as_bytes())?;
        let command = command.option("init-file", directory.join(LOGIN_FILE).display());
        let mut server = ScratchServer::start(&command)?;
        server.during(self.await_login(port)).await?;
        Ok(server)
    }

    async fn await_login(&self, port: u16) -> Result<()> {
        loop {
            match Connection::open(self, LOOPBACK, port).await {
                Err(error) if error.code == Code::Connection => sleep(POLL_INTERVAL).await,
                session => return session.map(drop),
            }
        }
    }

    /// Applies and deletes the `parts`.
    async fn apply_logs(
        &self,
        parts: &[PathBuf],
        data: &Directory,
        end: &LogCursor,
        port: u16,
    ) -> Result<()> {
        let session = Connection::open(self, LOOPBACK, port).await?;
        if !parts.is_empty() {
            if self.is_mariadb {
                self.pipe_logs(parts, port).await?;
            } else {
                super::applier::apply(&session, data, parts).await?;
            }
            // The log may have changed the password.
            if Connection::open(self, LOOPBACK, port).await.is_err() {
                session.run(&self.set_password()?).await?;
            }
        }
        if !self.is_mariadb {
            let gtids = literal(&end.gtids);
            let sql = format!("SELECT GTID_SUBSET({gtids}, @@global.gtid_executed)");
            if session.column(&sql).await? != ["1"] {
                return Err(Error::new(Code::Invalid, "the log has a gap"));
            }
        }
        Ok(())
    }

    async fn pipe_logs(&self, parts: &[PathBuf], port: u16) -> Result<()> {
        let reader = self
            .tool("mariadb-binlog", "")?
            .args(["--verify-binlog-checksum"]);
        let reader = reader.args(parts.iter().map(|part| part.display().to_string()));
        let client = self.log_in(self.client()?, LOOPBACK, port)?;
        reader.pipe(&client).await?;
        Ok(parts.iter().try_for_each(paths::remove_file)?)
    }

    /// Statements that give the URL's account its present password.
    fn set_password(&self) -> Result<String> {
        let user = literal(self.config.endpoint().user);
        let password = literal(&self.config.url.password()?.unwrap_or_default());
        Ok(format!(
            "SET NAMES utf8mb4, sql_mode = '', group_concat_max_len = 1000000;\n\
            SET @login = (SELECT CONCAT('ALTER USER ', GROUP_CONCAT(QUOTE(user), '@', QUOTE(host), ' IDENTIFIED BY ', QUOTE({password}))) \
            FROM mysql.user WHERE user = {user} AND ('127.0.0.1' LIKE host OR host = 'localhost'));\n\
            SET @login = IFNULL(@login, 'DO 0');\nPREPARE login FROM @login;\nEXECUTE login;\n"
        ))
    }
}

/// Binds a free port without listening. The kernel then offers it to nobody else, and the server can still bind it.
/// Another replay that got the same port during this server's start would send its statements here.
fn reserve_port() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    Ok(socket)
}

/// The number of a file's writer, and its name on that server.
fn split(label: &str) -> (u32, &str) {
    let (writer, name) = label.split_once('/').unwrap_or(("", label));
    (writer.parse().unwrap_or(0), name)
}

fn gap() -> Error {
    Error::new(Code::Invalid, "the log does not begin at the base copy")
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_reserved_port_goes_only_to_the_server() {
        let reservations = [(); 100].map(|()| reserve_port().unwrap());
        let reserved = reservations.each_ref().map(|it| it.local_addr().unwrap());
        for _ in 0..1000 {
            assert!(!reserved.contains(&reserve_port().unwrap().local_addr().unwrap()));
        }
        TcpListener::bind(reserved[0]).unwrap();
    }
}
