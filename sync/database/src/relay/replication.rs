//! Relays replication. With MySQL, the relay makes a confirmation mean that an in-sync standby has the
//! commit on its disk. With PostgreSQL, the relay leaves out the reports that confirm nothing.

use std::io;
use std::sync::Arc;

use basic_database_types::Stream;
use futures_util::TryStreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::codec::LengthDelimitedCodec;

use crate::engine::Engine;
use crate::relay::transport::{BUFFER_BYTES, forward};
use crate::state::access::Access;

/// Joins this node's standby to its source. Whatever a standby with a relay log sends waits until that log is synced.
pub(crate) async fn join_source(
    standby: TcpStream,
    source: Box<dyn Stream>,
    engine: Arc<dyn Engine>,
) -> io::Result<()> {
    let (mut requests, to_standby) = standby.into_split();
    let (responses, mut to_source) = tokio::io::split(source);
    let confirming = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = requests.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            }
            if engine.has_relay_log() {
                let engine = engine.clone();
                tokio::task::spawn_blocking(move || engine.sync_relay_log()).await??;
            } else if precedes_sync(&buffer[..length]) {
                continue;
            }
            to_source.write_all(&buffer[..length]).await?;
            to_source.flush().await?;
        }
    };
    tokio::select! {
        outcome = forward(responses, to_standby) => outcome,
        outcome = confirming => outcome,
    }
}

/// Joins one standby to this node's writer. The server would accept a confirmation from any standby, so
/// that of one outside the required set is withheld until it belongs to the set.
pub(crate) async fn join_standby(
    standby: Box<dyn Stream>,
    server: Box<dyn Stream>,
    node: &str,
    mut access: watch::Receiver<Access>,
) -> io::Result<()> {
    let (requests, to_standby) = tokio::io::split(standby);
    let (responses, mut to_server) = tokio::io::split(server);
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

/// Whether these bytes are one report of a PostgreSQL standby that has written more than it has
/// synced, and asks for no response. The report after the sync replaces it. A report has the written,
/// synced and applied positions, a time and that flag.
fn precedes_sync(chunk: &[u8]) -> bool {
    match chunk {
        [b'd', 0, 0, 0, 38, b'r', numbers @ .., 0] if numbers.len() == 32 => {
            numbers[..8] > numbers[8..16]
        }
        _ => false,
    }
}

/// A packet has three bytes of length and one of sequence. Only a login's later packets may begin alike.
fn is_confirmation(packet: &[u8]) -> bool {
    matches!(packet, [_, _, _, 0, 0xef, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_report_that_the_next_sync_replaces_is_left_out() {
        let report = |written: u64, synced: u64, wants_response: u8| {
            let numbers = [written, synced, 0, 0].map(u64::to_be_bytes).concat();
            [b"d\0\0\0\x26r", &numbers[..], &[wants_response]].concat()
        };
        assert!(precedes_sync(&report(256, 255, 0)));
        assert!(!precedes_sync(&report(256, 256, 0)));
        assert!(!precedes_sync(&report(256, 255, 1)));
        assert!(!precedes_sync(&report(256, 255, 0)[..38]));
        let with_confirmation = [report(9, 5, 0), report(9, 9, 0)].concat();
        assert!(!precedes_sync(&with_confirmation));
    }
}
