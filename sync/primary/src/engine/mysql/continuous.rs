//! Reads the binary log for a continuous backup, and replays it in a scratch server.
//!
//! Each server has log files of its own, so a new writer starts with a base copy.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use basic_sql::{Code, Error};
use basic_writer::Node;
use tokio::time::sleep;

use super::session::Connection;
use super::{Mysql, literal};
use crate::Result;
use crate::continuous::{self, BASE, Files, LogCursor, Sink, write_base, write_range};
use crate::directory::Directory;
use crate::dump::Definitions;
use crate::engine::{Engine as _, LOOPBACK, Session as _};
use crate::tool::{self, Tool};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ENCRYPTED: &str = "SHOW GLOBAL VARIABLES WHERE variable_name IN ('encrypt_binlog', 'binlog_encryption') AND value = 'ON'";

impl Mysql {
    pub(super) async fn write_binlog(
        &self,
        port: u16,
        since: Option<&LogCursor>,
        to: Sink<'_>,
    ) -> Result<Option<LogCursor>> {
        let (session, mut cursor) = (
            Connection::open(self, LOOPBACK, port).await?,
            LogCursor::default(),
        );
        let [file, offset, _, _] = session.log_status().await?;
        let invalid = |_| Error::new(Code::Server, "the server has no binary log");
        (cursor.file, cursor.offset) = (file, offset.parse().map_err(invalid)?);
        cursor.log = session.observe().await?.received.unwrap_or_default();
        let Some(since) = since else {
            self.write_copy(&session, port, to).await?;
            // The file's first event describes the format of the others.
            cursor.offset = 0;
            return Ok(Some(cursor));
        };
        let mut names = session.column("SHOW BINARY LOGS").await?.into_iter();
        if !names.any(|name| name == since.file) {
            return Ok(None);
        }
        let mut at = since.offset;
        for name in [since.file.clone()].into_iter().chain(names) {
            let end = (name == cursor.file).then_some(cursor.offset);
            if end.is_some_and(|end| end < at)
                || end != Some(at) && !write_range(&self.directory, &name, (at, end), to)?
            {
                break;
            } else if end.is_some() {
                return Ok(Some(cursor));
            }
            at = 0;
        }
        Ok(None)
    }

    async fn write_copy(&self, session: &Connection, port: u16, to: Sink<'_>) -> Result<()> {
        self.refuse_outside_files()?;
        self.tool("mariadb-binlog", "mysqlbinlog")?;
        if let Some(setting) = session.column(ENCRYPTED).await?.pop() {
            let message = format!("the binary log cannot be replayed, because {setting} is on");
            return Err(Error::new(Code::Unsupported, message));
        }
        if self.is_mariadb {
            let missing = || Error::new(Code::Server, "mariadb-backup is not installed");
            return write_base(&self.snapshot(port).ok_or_else(missing)?, to).await;
        }
        super::copy::refuse_other_engines(session).await?;
        let copy = self.directory.base_copy();
        copy.delete()?;
        copy.create()?;
        let data = copy.child("data");
        let writing = async {
            let path = literal(&data.path.display().to_string());
            (session.run(&format!("CLONE LOCAL DATA DIRECTORY = {path}"))).await?;
            write_base(&tar(&data)?.args(["-cf", "-", "."]), to).await
        };
        writing.await.and(copy.delete())
    }

    pub(super) async fn replay_binlog(
        &self,
        files: &Files,
        data: &Directory,
        dump: &File,
    ) -> Result<(Definitions, BTreeSet<String>)> {
        self.refuse_outside_files()?;
        let (base, mut logs) = (continuous::base(files)?, Vec::from_iter(files));
        logs.retain(|(name, _)| *name != BASE);
        logs.sort_by_key(|(name, _)| (name.len(), *name));
        let mut reader = self.tool("mariadb-binlog", "mysqlbinlog")?;
        if self.is_mariadb {
            let info = self.unpack(tokio::fs::File::from_std(base), data).await?;
            let mut words = info.split_whitespace();
            let (first, offset) = (words.next(), words.next().unwrap_or_default());
            let first = first.and_then(|path| path.rsplit('/').next());
            let first = logs.iter().position(|(name, _)| Some(&***name) == first);
            let gap = || Error::new(Code::Invalid, "the log does not begin at the base copy");
            logs.drain(..first.ok_or_else(gap)?);
            reader = reader.option("start-position", offset);
        } else {
            // MySQL skips the transactions that the copy has, by their GTIDs.
            data.create()?;
            let unpacking = tar(data)?.args(["-xf", "-"]).spawn(base, Stdio::null())?;
            unpacking.finish().await?;
        }
        let reader = reader.args(logs.iter().map(|(_, path)| path.display().to_string()));
        let port = std::net::TcpListener::bind((LOOPBACK, 0))?
            .local_addr()?
            .port();
        let gtids = ["--gtid-mode=ON", "--enforce-gtid-consistency=ON"];
        let server = (self.server_in(data, &Node::new("scratch", 0)))
            .option("port", port)
            .args(gtids.into_iter().filter(|_| !self.is_mariadb))
            .args([
                "--bind-address=127.0.0.1",
                "--skip-networking=OFF",
                "--skip-log-bin",
                "--skip-log-error",
                "--relay-log=basic-agent-relay",
                "--relay-log-index=basic-agent-relay.index",
                "--max-allowed-packet=1G",
                "--innodb-buffer-pool-size=128M",
                "--innodb-flush-log-at-trx-commit=0",
            ]);
        let replaying = async {
            let session = loop {
                match Connection::open(self, LOOPBACK, port).await {
                    Err(error) if error.code == Code::Connection => sleep(POLL_INTERVAL).await,
                    session => break session?,
                }
            };
            (reader.pipe(&self.log_in(self.client()?, LOOPBACK, port)?)).await?;
            (self.dump_from(LOOPBACK, port, &[], dump.try_clone()?)).await?;
            let definitions = Definitions {
                accounts: session.accounts().await?,
                ..Definitions::default()
            };
            Ok((definitions, session.databases().await?))
        };
        server.serve(replaying).await
    }
}

fn tar(directory: &Directory) -> Result<Tool> {
    Ok(Tool::new(&tool::find(&["tar"], None)?, directory.owner).in_directory(&directory.path))
}
