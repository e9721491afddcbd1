//! Responds to the requests of other agents, with the part of the crate that each is for.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use basic_database_types::{Code, Error, Stream};
use basic_os::pace;
use basic_writer::frame::{read, write};
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::Primary;
use crate::relay::peers::{Purpose, Request, connect_local};
use crate::relay::replication;
use crate::relay::transport::{self, forward};
use crate::state::status::{HEARTBEAT_INTERVAL, SILENCE_MAX};

/// The relayed connections of a peer that is disconnected for this long are closed, which releases their locks.
const ABSENCE_MAX: Duration = Duration::from_secs(3);

impl Primary {
    /// Serves a connection that the named peer has opened.
    pub async fn serve(self, peer: String, stream: Box<dyn Stream>) {
        let mut access = self.0.access.subscribe();
        let absence = async {
            while timeout(ABSENCE_MAX, async {
                access
                    .wait_for(|access| access.peers.contains(&peer))
                    .await
                    .is_ok()
            })
            .await
                == Ok(true)
            {
                let _ = access
                    .wait_for(|access| !access.peers.contains(&peer))
                    .await;
            }
        };
        let mut stream = stream;
        let serving = async {
            let request: Request = timeout(SILENCE_MAX, read(&mut stream))
                .await
                .map_err(io::Error::from)??;
            if matches!(request.purpose, Purpose::Watch) {
                return self.send_statuses(&peer, stream).await;
            }
            tokio::select! {
                outcome = self.respond(&peer, request, stream) => outcome,
                () = absence => Ok(()),
            }
        };
        if let Err(error) = serving.await {
            debug!(%error, peer, "a peer's database connection has ended");
        }
    }

    async fn send_statuses(&self, peer: &str, mut stream: Box<dyn Stream>) -> io::Result<()> {
        write(&mut stream, &Ok::<(), Error>(())).await?;
        let next_is_due =
            |sent, later| pace::until_tick(HEARTBEAT_INTERVAL, self.news(peer, sent, later));
        self.0.mesh.send_statuses(&mut stream, next_is_due).await
    }

    async fn respond(
        &self,
        peer: &str,
        Request { term, purpose }: Request,
        mut stream: Box<dyn Stream>,
    ) -> io::Result<()> {
        let current = self.0.access.borrow().term;
        let (engine, port) = {
            let view = self.view();
            (view.local.engine.clone(), view.local.port)
        };
        let is_current = term
            .zip(current)
            .is_some_and(|(theirs, own)| theirs.same_term(&own));
        let Some(port) = port.filter(|_| is_current) else {
            let refusal = Error::new(
                Code::NoWriter,
                "that node's server is not running, or the writer has changed",
            );
            return write(&mut stream, &Err::<(), _>(refusal)).await;
        };
        if purpose.is_client() {
            return self.serve_remote_client(current, purpose, stream).await;
        }
        write(&mut stream, &Ok::<(), Error>(())).await?;
        let serving = async {
            match (purpose, engine) {
                (Purpose::Checksums(applied), _) => {
                    write(&mut stream, &self.checksums(&applied).await).await
                }
                (_, None) => crate::pages::serve(self.0.store.clone(), stream).await,
                (Purpose::ExactCopy, _) => self.send_copy(stream).await,
                (Purpose::Snapshot, Some(engine)) => {
                    let tool = engine.snapshot(port).ok_or(io::ErrorKind::NotFound)?;
                    let mut running = tool
                        .spawn(Stdio::null(), Stdio::piped())
                        .map_err(io::Error::other)?;
                    let output = running
                        .process
                        .child
                        .stdout
                        .take()
                        .ok_or(io::ErrorKind::BrokenPipe)?;
                    let (sent, finished) =
                        tokio::join!(forward(output, &mut stream), running.finish());
                    finished
                        .inspect_err(|error| warn!(%error, peer, "cannot copy the database"))
                        .map_err(io::Error::other)?;
                    sent
                }
                (Purpose::Replicate, Some(engine)) => {
                    let (standby, server) =
                        self.watch_standby(peer, stream, connect_local(port).await?);
                    if engine.has_relay_log() {
                        replication::join_standby(standby, server, peer, self.0.access.subscribe())
                            .await
                    } else {
                        transport::join(standby, server).await
                    }
                }
                _ => transport::join(stream, Box::new(connect_local(port).await?)).await,
            }
        };
        let mut access = self.0.access.subscribe();
        tokio::select! {
            outcome = serving => outcome,
            () = async { drop(access.wait_for(|access| access.term != current).await) } => Ok(()),
        }
    }
}
