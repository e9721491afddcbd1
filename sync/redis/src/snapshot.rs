//! Takes an RDB snapshot of the writer's server, and restores one. Both go through the relay, like any client.
//!
//! A running server cannot load a snapshot. So a scratch server loads it, and its keys are written to the writer
//! with `RESTORE`, which replicates like any write. One transaction would block the writer until it is replaced.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::fchown;
use std::path::PathBuf;
use std::pin::pin;

use basic_database::TICK;
use basic_database::data::directory::Directory;
use basic_database::process::server::{Launch, Process};
use basic_database::process::tool::Tool;
use basic_database::relay::transport::BUFFER_BYTES;
use basic_database_types::{Code, Error, Restore};
use basic_os::paths::{self, Draft};
use basic_os::saved;
use futures_util::{Stream, StreamExt as _};
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::client::Client;
use super::{Redis, blocking, server};
use crate::Result;

const SCRATCH_FILE: &str = "basic-agent-restore.rdb";
const SCRATCH_SOCKET: &str = "basic-agent-restore.sock";
/// The scratch server shares the directory and the configuration file, and must write to neither.
const SCRATCH_OPTIONS: &str = "--port 0 --tls-port 0 --bind 127.0.0.1 --unixsocketperm 700 --daemonize no --supervised no \
    --appendonly no --maxmemory 0 --timeout 0";
const KEYS_PER_BATCH: &str = "256";

/// The scratch files have fixed names, so that a restore replaces what a crash has left.
static RESTORING: Mutex<()> = Mutex::const_new(());

impl Redis {
    /// The writer's data, in a file without a name.
    ///
    /// # Errors
    /// If there is no writer, or no space in the server's directory.
    pub async fn snapshot(&self) -> Result<File> {
        let writer = self.writer().await?;
        download(writer, tempfile::tempfile_in(&self.0.config.data_dir)?).await
    }

    /// Writes a snapshot's keys and functions. Returns the number of keys, and where the previous data is saved.
    ///
    /// # Errors
    /// Nothing has changed, unless the error says so.
    pub async fn restore(
        &self,
        snapshot: impl Stream<Item = io::Result<impl AsRef<[u8]>>>,
        mode: Restore,
    ) -> Result<(u64, Option<PathBuf>)> {
        let busy = |_| Error::new(Code::Busy, "this node is already restoring Redis");
        let _turn = RESTORING.try_lock().map_err(busy)?;
        let directory = Directory::open(&self.0.config.data_dir)?;
        let _file = receive(snapshot, &directory).await?;
        let scratch = Process::start(&self.0.launcher, self.scratch_server(&directory)?);
        let outcome = async {
            let source = tokio::select! {
                source = self.loaded(&directory) => source?,
                error = scratch.exit() => {
                    let message = format!("Redis cannot load the snapshot: {error}");
                    return Err(Error::new(Code::Invalid, message)
                        .next("install the server that took it, or a later version, and check the free memory"));
                }
            };
            self.replace(source, mode, &directory).await
        }
        .await;
        let _ = scratch.stop().await;
        outcome
    }

    async fn writer(&self) -> Result<Client> {
        // Another server may have the port.
        if self.view().listening != Some(Ok(())) {
            let message = "this node's Redis relay does not listen";
            return Err(Error::new(Code::Connection, message));
        }
        Client::connect(&self.0.config).await
    }

    fn scratch_server(&self, directory: &Directory) -> Result<Launch> {
        let (program, arguments) = server::command(&self.0.config)?;
        // The cluster may have more databases than this host's configuration.
        let databases = Some(self.view().local.databases).filter(|count| *count > 0);
        let tool = Tool::new(&program, directory.owner)
            .args(arguments)
            .args(
                databases
                    .into_iter()
                    .flat_map(|count| ["--databases".to_owned(), count.to_string()]),
            )
            .args(SCRATCH_OPTIONS.split_whitespace())
            .args(["--save", "", "--pidfile", "", "--logfile", "", "--dir"])
            .args([directory.path.display().to_string()])
            .args(["--dbfilename", SCRATCH_FILE, "--unixsocket", SCRATCH_SOCKET]);
        Ok(Launch::new(tool, false))
    }

    /// Waits until the scratch server has loaded the snapshot.
    async fn loaded(&self, directory: &Directory) -> Result<Client> {
        // A socket's path has at most 107 bytes.
        let handle = File::open(&directory.path)?;
        let path = format!("/proc/self/fd/{}/{SCRATCH_SOCKET}", handle.as_raw_fd());
        loop {
            if let Ok(stream) = UnixStream::connect(&path).await {
                let asking = async {
                    let mut client = Client::log_in(Box::new(stream), &self.0.config).await?;
                    client.call(&["DBSIZE"]).await.map(|_| client)
                };
                match asking.await {
                    Err(error) if matches!(error.code, Code::Busy | Code::Connection) => {}
                    outcome => return outcome,
                }
            }
            sleep(TICK / 2).await;
        }
    }

    async fn replace(
        &self,
        mut source: Client,
        mode: Restore,
        directory: &Directory,
    ) -> Result<(u64, Option<PathBuf>)> {
        let mut writer = self.writer().await?;
        let has_data = !databases(&mut writer).await?.is_empty()
            || !writer.call(&["FUNCTION", "LIST"]).await?.is_empty();
        let deletes = match mode {
            Restore::All { force: false } if has_data => {
                return Err(Error::new(Code::Invalid, "Redis already has data")
                    .next("--force replaces it after saving it"));
            }
            Restore::RollBack { delete_newer } => delete_newer,
            _ => true,
        };
        let mut saved = None;
        if has_data {
            let file = Draft::new_in(&directory.path, ".tmp")?;
            give(file.as_file(), directory)?;
            download(self.writer().await?, file.as_file().try_clone()?).await?;
            let name = format!("{}{}.rdb", server::SAVED_PREFIX, saved::timestamp());
            saved = Some(directory.join(&name));
            blocking(move || file.persist(name)).await??;
        }
        let copying = async { copy(&mut source, &mut self.writer().await?, deletes).await };
        match copying.await {
            Ok(keys) => Ok((keys, saved)),
            Err(error) => {
                let kept =
                    saved.map(|path| format!("; its previous data is in {}", path.display()));
                let kept = kept.unwrap_or_default();
                let message = format!("Redis is only partly restored: {error}{kept}");
                Err(Error::new(error.code, message)
                    .next("correct the cause, and repeat the restore"))
            }
        }
    }
}

/// Asks for a snapshot as a replica does. Returns the file at its start.
async fn download(mut writer: Client, file: File) -> Result<File> {
    writer.call(&["REPLCONF", "capa", "eof"]).await?;
    writer.call(&["REPLCONF", "rdb-only", "1"]).await?;
    // Valkey assumes that a replica without a version reads only old formats, and aborts at a key that needs a newer one.
    match writer.call(&["REPLCONF", "version", "255.255.255"]).await {
        Err(error) if error.message.contains("Unrecognized REPLCONF option") => {}
        outcome => drop(outcome?),
    }
    writer.send(&["SYNC"]).await?;
    let mut header = String::new();
    // Empty lines keep the connection alive meanwhile.
    while header.is_empty() {
        header = writer.line().await?;
    }
    // Depending on `repl-diskless-sync`, the server announces the length or a mark that follows the end.
    let mark = header.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
    let length = header
        .strip_prefix('$')
        .and_then(|digits| digits.parse::<u64>().ok());
    if mark.is_empty() && length.is_none() {
        return Err(Error::new(Code::Server, "Redis has sent no snapshot"));
    }
    let mut file = tokio::fs::File::from_std(file);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut received = 0;
    let mut tail = Vec::new();
    while length.map_or(tail != mark, |length| received < length) {
        let count = writer.read(&mut buffer).await?;
        file.write_all(&buffer[..count]).await?;
        received += count as u64;
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(mark.len()));
    }
    file.flush().await?;
    (file.set_len(length.unwrap_or(received - mark.len() as u64))).await?;
    file.rewind().await?;
    Ok(file.into_std().await)
}

/// Removes the scratch server's file from this directory when it is dropped.
struct Received<'a>(&'a Directory);

impl Drop for Received<'_> {
    fn drop(&mut self) {
        let _ = self.0.remove(SCRATCH_FILE);
    }
}

async fn receive(
    snapshot: impl Stream<Item = io::Result<impl AsRef<[u8]>>>,
    directory: &Directory,
) -> Result<Received<'_>> {
    directory.remove(SCRATCH_FILE)?;
    let file = paths::create_new(directory.join(SCRATCH_FILE), 0o600)?;
    let received = Received(directory);
    give(&file, directory)?;
    let mut file = tokio::fs::File::from_std(file);
    let mut snapshot = pin!(snapshot);
    while let Some(chunk) = snapshot.next().await {
        file.write_all(chunk?.as_ref()).await?;
    }
    file.flush().await?;
    Ok(received)
}

fn give(file: &File, Directory { owner, .. }: &Directory) -> io::Result<()> {
    fchown(file, Some(owner.user), Some(owner.group))
}

/// The numbers of the databases that have keys.
async fn databases(server: &mut Client) -> Result<Vec<String>> {
    let info = server.text(&["INFO", "keyspace"]).await?;
    let number = |line: &str| Some(line.strip_prefix("db")?.split_once(':')?.0.to_owned());
    Ok(info.lines().filter_map(number).collect())
}

async fn copy(source: &mut Client, writer: &mut Client, deletes: bool) -> Result<u64> {
    if deletes {
        writer.call(&["FLUSHALL", "ASYNC"]).await?;
        // Until it is freed, the old data counts against `maxmemory`.
        let is_freed = |info: String| info.contains("lazyfree_pending_objects:0");
        while !is_freed(writer.text(&["INFO", "memory"]).await?) {
            sleep(TICK).await;
        }
    }
    let functions = source.call(&["FUNCTION", "DUMP"]).await?.concat();
    let policy = if deletes { "FLUSH" } else { "REPLACE" };
    let words: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", &functions, policy.as_bytes()];
    writer.call(&words).await?;
    let mut keys = 0;
    for database in databases(source).await? {
        source.call(&["SELECT", &database]).await?;
        writer.call(&["SELECT", &database]).await?;
        let mut cursor = "0".to_owned();
        loop {
            let page = (source.call(&["SCAN", &cursor, "COUNT", KEYS_PER_BATCH])).await?;
            let (next, names) = page
                .split_first()
                .ok_or(io::Error::other("SCAN has no cursor"))?;
            keys += copy_keys(source, writer, names).await?;
            cursor = String::from_utf8_lossy(next).into_owned();
            if cursor == "0" {
                break;
            }
        }
    }
    Ok(keys)
}

/// Returns how many keys had not expired.
async fn copy_keys(source: &mut Client, writer: &mut Client, names: &[Vec<u8>]) -> Result<u64> {
    let mut sent = 0;
    for name in names {
        source.send(&[&b"PEXPIRETIME"[..], name]).await?;
        source.send(&[&b"DUMP"[..], name]).await?;
        let expiry = source.reply().await?.concat();
        if let Some(value) = source.reply().await?.pop() {
            let expiry: &[u8] = if expiry == b"-1" { b"0" } else { &expiry };
            let words: [&[u8]; 6] = [b"RESTORE", name, expiry, &value, b"REPLACE", b"ABSTTL"];
            writer.send(&words).await?;
            sent += 1;
        }
    }
    for _ in 0..sent {
        writer.reply().await?;
    }
    Ok(sent)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::Config;

    #[tokio::test]
    async fn a_download_announces_a_version_that_the_server_may_refuse() {
        for reply in ["+OK", "-ERR Unrecognized REPLCONF option: version"] {
            let (ours, mut server) = tokio::io::duplex(1024);
            let replies = format!("+OK\r\n+OK\r\n{reply}\r\n$3\r\nrdb");
            server.write_all(replies.as_bytes()).await.unwrap();
            let config = Config::default();
            let client = Client::log_in(Box::new(ours), &config).await.unwrap();
            let file = tempfile::tempfile().unwrap();
            let file = download(client, file).await.unwrap();
            assert_eq!(io::read_to_string(file).unwrap(), "rdb");
            let mut sent = String::new();
            server.read_to_string(&mut sent).await.unwrap();
            assert!(sent.contains("\r\nversion\r\n"), "{sent}");
        }
    }
}
