//! The containers of one service, for the reaper. It watches and kills their processes itself, so the lease holds while
//! the engine hangs.

use std::future::pending;
use std::io::{self, Write as _};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basic_os::process::reaper::Managed;
use futures_util::future::{join_all, select_all};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::compose::engine::Engine;
use crate::compose::process::Process;

/// How long the engine may take to note an exit, and to pass on the last output.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_RETRY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Containers {
    engine: Engine,
    ids: Vec<String>,
    /// The first process of each container that has started, in the order of `ids`. All others end with it.
    processes: Mutex<Vec<std::sync::Arc<Process>>>,
    /// The container that has exited by itself, or by an operator's command.
    exited: Mutex<Option<usize>>,
    output: Mutex<JoinSet<()>>,
}

/// Removes the headers with which the engine tells standard output from standard error.
#[derive(Default)]
struct Frames {
    header: Vec<u8>,
    /// The bytes that the current frame still has.
    left: usize,
}

impl Containers {
    pub fn new(engine: Engine, ids: Vec<String>) -> Self {
        Self {
            engine,
            ids,
            processes: Mutex::default(),
            exited: Mutex::default(),
            output: Mutex::default(),
        }
    }

    fn kill_processes(&self) {
        self.processes
            .lock()
            .iter()
            .for_each(|process| process.kill());
    }
}

impl Managed for Containers {
    async fn start(&self) -> io::Result<i32> {
        let mut first = None;
        for id in &self.ids {
            let since = SystemTime::now();
            self.engine.start(id).await?;
            let container = self.engine.container(id).await?;
            let following =
                follow_output(self.engine.clone(), id.clone(), container.config.tty, since);
            self.output.lock().spawn(following);
            let process = Process::open(container.state.pid);
            let Ok(process) = process else {
                sleep(POLL_INTERVAL * 3).await;
                return Err(io::Error::other("the container has exited at once"));
            };
            self.processes.lock().push(process.into());
            first.get_or_insert(container.state.pid);
        }
        first.ok_or_else(|| io::Error::other("the service has no container"))
    }

    async fn exit(&self) -> i32 {
        let processes = self.processes.lock().clone();
        if processes.is_empty() {
            return pending().await;
        }
        let ((), index, _) =
            select_all(processes.iter().map(|process| Box::pin(process.exit()))).await;
        *self.exited.lock() = Some(index);
        self.exit_code().await
    }

    async fn exit_code(&self) -> i32 {
        let noted = async {
            loop {
                sleep(POLL_INTERVAL).await;
                for id in &self.ids {
                    match self.engine.container(id).await {
                        Ok(container) if container.state.running => {}
                        found => return found.map_or(1, |container| container.state.exit_code),
                    }
                }
            }
        };
        timeout(SETTLING_TIME, noted).await.unwrap_or(1)
    }

    async fn stop(&self, limit: Duration) {
        let processes = self.processes.lock().clone();
        // After `compose restart` it is starting again. It may not handle signals yet, and the next launch takes it over.
        let exited = *self.exited.lock();
        let ids = self.ids.iter().enumerate();
        let ids = ids.filter(|(index, _)| Some(*index) != exited);
        let stopping = async {
            join_all(ids.map(|(_, id)| self.engine.stop(id, limit))).await;
            // An engine that is down has stopped nothing.
            for process in &processes {
                process.terminate();
                process.exit().await;
            }
        };
        let _ = timeout(limit + SETTLING_TIME, stopping).await;
        self.kill_processes();
    }

    async fn kill(&self) {
        self.kill_processes();
        // A container may have been starting.
        let stops = self
            .ids
            .iter()
            .map(|id| self.engine.stop(id, Duration::ZERO));
        let _ = timeout(SETTLING_TIME, join_all(stops)).await;
    }
}

/// Copies a container's output to standard output, also after a restart of the engine.
async fn follow_output(engine: Engine, id: String, is_raw: bool, mut since: SystemTime) {
    loop {
        let time = since.duration_since(UNIX_EPOCH).unwrap_or_default();
        let time = format!("{}.{:09}", time.as_secs(), time.subsec_nanos());
        let path =
            format!("/containers/{id}/logs?follow=true&stdout=true&stderr=true&since={time}");
        if let Ok(mut body) = engine.stream(&path).await {
            let mut frames = Frames::default();
            while let Some(Ok(frame)) = body.frame().await {
                let bytes = frame.into_data().unwrap_or_default();
                let text = if is_raw {
                    bytes.to_vec()
                } else {
                    frames.push(&bytes)
                };
                // A frozen agent reads nothing, which must not block the thread that keeps the lease.
                let _ = tokio::task::spawn_blocking(move || io::stdout().write_all(&text)).await;
                since = SystemTime::now();
            }
        }
        sleep(LOG_RETRY).await;
    }
}

impl Frames {
    const HEADER_BYTES: usize = 8;

    fn push(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        while let [first, rest @ ..] = bytes {
            if self.left > 0 {
                let (own, rest) = bytes.split_at(self.left.min(bytes.len()));
                text.extend(own);
                self.left -= own.len();
                bytes = rest;
                continue;
            }
            self.header.push(*first);
            bytes = rest;
            if let Ok([_, _, _, _, length @ ..]) =
                <[u8; Self::HEADER_BYTES]>::try_from(&self.header[..])
            {
                self.left = u32::from_be_bytes(length) as usize;
                self.header.clear();
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_however_the_stream_is_split() {
        let stream = b"\x01\0\0\0\0\0\0\x03ab\n\x02\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x02c\n";
        for size in 1..=stream.len() {
            let mut frames = Frames::default();
            let text = Vec::from_iter(stream.chunks(size).flat_map(|chunk| frames.push(chunk)));
            assert_eq!(text, b"ab\nc\n", "{size}");
        }
    }
}
