//! Relays MySQL's semi-synchronous replication, so that a confirmation means that an in-sync
//! standby has the commit on its disk.

use std::io;
use std::sync::Arc;

use basic_sql::Stream;
use futures_util::TryStreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::codec::LengthDelimitedCodec;

use crate::engine::Engine;
use crate::relay::{BUFFER_BYTES, forward};
use crate::view::Access;

/// On a standby's node. Whatever the standby sends waits until its relay log is synced.
pub(crate) async fn join_source(
    standby: TcpStream,
    source: Box<dyn Stream>,
    engine: Arc<dyn Engine>,
) -> io::Result<()> {
    let ((mut requests, to_standby), (responses, mut to_source)) =
        (standby.into_split(), tokio::io::split(source));
    let confirming = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = requests.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            }
            let engine = engine.clone();
            tokio::task::spawn_blocking(move || engine.sync_relay_log()).await??;
            to_source.write_all(&buffer[..length]).await?;
            to_source.flush().await?;
        }
    };
    tokio::select! {
        outcome = forward(responses, to_standby) => outcome,
        outcome = confirming => outcome,
    }
}

/// On the writer's node, for one standby. The server would accept a confirmation from any standby, so
/// that of one outside the required set is withheld until it belongs to the set.
pub(crate) async fn join_standby(
    standby: Box<dyn Stream>,
    server: Box<dyn Stream>,
    node: &str,
    mut access: watch::Receiver<Access>,
) -> io::Result<()> {
    let ((requests, to_standby), (responses, mut to_server)) =
        (tokio::io::split(standby), tokio::io::split(server));
    let mut codec = LengthDelimitedCodec::builder();
    let mut packets = codec
        .little_endian()
        .length_field_length(3)
        .length_adjustment(4)
        .num_skip(0)
        .new_read(requests);
    let may_confirm = |access: &Access| access.may_confirm(node);
    let filtering = async {
        let mut withheld = None;
        loop {
            let is_due = async { access.wait_for(may_confirm).await.is_ok() };
            let packet = tokio::select! {
                biased;
                true = is_due, if withheld.is_some() => withheld.take().unwrap_or_default(),
                packet = packets.try_next() => match packet? {
                    // Each confirmation includes the earlier ones.
                    Some(packet) if is_confirmation(&packet) => {
                        withheld = Some(packet);
                        continue;
                    }
                    Some(packet) => packet,
                    None => return Ok(()),
                },
            };
            to_server.write_all(&packet).await?;
        }
    };
    tokio::select! {
        outcome = forward(responses, to_standby) => outcome,
        outcome = filtering => outcome,
    }
}

/// A packet has three bytes of length and one of sequence. Only a login's later packets may begin alike.
fn is_confirmation(packet: &[u8]) -> bool {
    matches!(packet, [_, _, _, 0, 0xef, ..])
}
