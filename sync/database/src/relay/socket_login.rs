//! MySQL's `caching_sha2_password` for a client of `[database] socket`.
//!
//! Until the server has cached an account, it asks for the password itself. A client on a Unix
//! socket sends that in the clear, but the server sees TCP, and expects it encrypted with its
//! public key. So the relay encrypts it. Every other login passes unchanged.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PLUGIN_SWITCH: &[u8] = b"\xfecaching_sha2_password\0";
const FULL_AUTHENTICATION: &[u8] = &[1, 4];
const KEY_REQUEST: &[u8] = &[2];
const TLS_REQUEST_BYTES: usize = 32;
const NONCE_BYTES: usize = 20;
/// What OAEP fits into the server's default key of 2,048 bits.
const PASSWORD_BYTES_MAX: usize = 214;

struct Packet {
    sequence: u8,
    payload: Vec<u8>,
}

/// Relays the start of a login. The caller relays all that follows.
pub(crate) async fn relay(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    server: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    let Some(mut nonce) = nonce(&pass(server, client).await?) else {
        return Ok(());
    };
    if pass(client, server).await?.len() == TLS_REQUEST_BYTES {
        return Ok(());
    }
    let mut response = pass(server, client).await?;
    if let Some(other) = response.strip_prefix(PLUGIN_SWITCH) {
        nonce = other.iter().take(NONCE_BYTES).copied().collect();
        pass(client, server).await?;
        response = pass(server, client).await?;
    }
    if response != FULL_AUTHENTICATION {
        return Ok(());
    }
    let Packet { sequence, payload } = read(client).await?;
    if payload.last() != Some(&0) || payload.len() > PASSWORD_BYTES_MAX {
        return write(server, sequence, &payload).await;
    }
    write(server, sequence, KEY_REQUEST).await?;
    let mut response = read(server).await?;
    if let Some((1, key)) = response.payload.split_first() {
        let masked = payload.iter().zip(nonce.iter().cycle());
        let masked: Vec<_> = masked.map(|(byte, mask)| byte ^ mask).collect();
        let encrypted = mysql_common::crypto::encrypt(&masked, key);
        write(server, response.sequence.wrapping_add(1), &encrypted).await?;
        response = read(server).await?;
    }
    write(client, sequence.wrapping_add(1), &response.payload).await
}

/// Relays the server's greeting, and returns the connection's id. That is 0 if the server has refused the connection.
pub(super) async fn pass_greeting(
    server: &mut (impl AsyncRead + Unpin),
    client: &mut (impl AsyncWrite + Unpin),
) -> io::Result<u32> {
    Ok(connection_id(&pass(server, client).await?).unwrap_or(0))
}

/// The id follows the server's version, which ends with a zero.
fn connection_id(greeting: &[u8]) -> Option<u32> {
    let rest = greeting.strip_prefix(&[10])?;
    let rest = rest.get(rest.iter().position(|byte| *byte == 0)? + 1..)?;
    Some(u32::from_le_bytes(*rest.first_chunk()?))
}

/// The greeting has the nonce in two parts: after the version and the connection id, and after the flags.
fn nonce(greeting: &[u8]) -> Option<Vec<u8>> {
    let rest = greeting.strip_prefix(&[10])?;
    let rest = rest.get(rest.iter().position(|byte| *byte == 0)? + 5..)?;
    Some([rest.get(..8)?, rest.get(27..39)?].concat())
}

async fn pass(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<Vec<u8>> {
    let Packet { sequence, payload } = read(from).await?;
    write(to, sequence, &payload).await?;
    Ok(payload)
}

async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let header = from.read_u32_le().await?;
    // Memory grows only with the bytes that arrive.
    let length = u64::from(header & 0xff_ffff);
    let mut payload = Vec::new();
    if from.take(length).read_to_end(&mut payload).await? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let sequence = header.to_le_bytes()[3];
    Ok(Packet { sequence, payload })
}

async fn write(to: &mut (impl AsyncWrite + Unpin), sequence: u8, payload: &[u8]) -> io::Result<()> {
    let length = payload.len().to_le_bytes();
    to.write_all(&[&length[..3], &[sequence], payload].concat())
        .await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nonce_is_read_from_a_whole_greeting_only() {
        let greeting = [
            &b"\x0a8.4.2\0"[..],
            &[7, 0, 0, 0],
            b"abcdefgh",
            &[0; 19],
            b"ijklmnopqrst",
        ]
        .concat();
        assert_eq!(nonce(&greeting).unwrap(), b"abcdefghijklmnopqrst");
        assert_eq!(connection_id(&greeting), Some(7));
        assert!((0..greeting.len()).all(|end| nonce(&greeting[..end]).is_none()));
    }
}
