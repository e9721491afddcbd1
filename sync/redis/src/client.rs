//! A RESP2 client for binary values and pipelines, as backups need them.

use std::io;
use std::time::Duration;

use basic_database_types::{Code, Error, Stream};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::session::encode;
use super::{Config, server};
use crate::Result;

/// Longer than the relay waits for a writer.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const LINE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Client(BufStream<Box<dyn Stream>>);

impl Client {
    /// Connects to whatever listens at the settings' address.
    pub(super) async fn connect(config: &Config) -> Result<Self> {
        let stream = within(TcpStream::connect((&*config.host, config.port))).await?;
        stream.set_nodelay(true)?;
        Self::log_in(Box::new(stream), config).await
    }

    pub(super) async fn log_in(stream: Box<dyn Stream>, config: &Config) -> Result<Self> {
        let mut client = Self(BufStream::new(stream));
        if let Some(password) = server::password(config)? {
            let login = ["AUTH"].into_iter().chain(config.user.as_deref());
            let login = Vec::from_iter(login.chain([&*password]));
            match client.text(&login).await {
                Err(error) if error.message.contains("without any password configured") => {}
                outcome => drop(outcome?),
            }
        }
        Ok(client)
    }

    /// Returns the reply's values, without nulls and without the nesting of its arrays.
    pub(super) async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Vec<Vec<u8>>> {
        self.send(words).await?;
        self.reply().await
    }

    pub(super) async fn text(&mut self, words: &[&str]) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.call(words).await?.concat()).into_owned())
    }

    /// Buffers a command until the next read.
    pub(super) async fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<()> {
        within(self.0.write_all(&encode(words))).await
    }

    pub(super) async fn reply(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut values = Vec::new();
        let mut remaining = 1_u64;
        while remaining > 0 {
            remaining -= 1;
            let line = self.line().await?;
            let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
            match (kind, rest.parse::<u64>()) {
                ("*", Ok(count)) => remaining = remaining.saturating_add(count),
                ("$", Ok(length)) => {
                    let mut value = Vec::new();
                    within((&mut self.0).take(length).read_to_end(&mut value)).await?;
                    within(self.0.read_exact(&mut [0; 2])).await?;
                    values.push(value);
                }
                ("*" | "$", Err(_)) => {}
                _ => values.push(rest.into()),
            }
        }
        Ok(values)
    }

    /// The next line, unless it is an error reply.
    pub(super) async fn line(&mut self) -> Result<String> {
        within(self.0.flush()).await?;
        let mut line = String::new();
        within((&mut self.0).take(LINE_BYTES_MAX).read_line(&mut line)).await?;
        if !line.ends_with('\n') {
            return Err(lost(io::ErrorKind::UnexpectedEof.into()));
        }
        let Some(refusal) = line.trim_end().strip_prefix('-') else {
            return Ok(line.trim_end().to_owned());
        };
        let code = match refusal.split(' ').next() {
            Some("BUSY" | "LOADING") => Code::Busy,
            Some("NOAUTH" | "WRONGPASS" | "NOPERM") => Code::Authentication,
            _ => Code::Server,
        };
        // The server quotes the arguments of an unknown command.
        let refusal = refusal.split(", with args").next().unwrap_or_default();
        Err(Error::new(code, format!("Redis replies: {refusal}")))
    }

    /// Reads at least one byte.
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        match within(self.0.read(buffer)).await? {
            0 => Err(lost(io::ErrorKind::UnexpectedEof.into())),
            length => Ok(length),
        }
    }
}

async fn within<T>(io: impl Future<Output = io::Result<T>>) -> Result<T> {
    let outcome = timeout(SILENCE_MAX, io).await;
    outcome
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(lost)
}

fn lost(error: io::Error) -> Error {
    let message = format!("the connection to Redis has failed: {error}");
    Error::new(Code::Connection, message)
}
