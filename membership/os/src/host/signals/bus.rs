//! Receives signals at systemd's private D-Bus socket. Everything here blocks.
//!
//! zbus decodes the messages. Its own connection cannot be used, because it rejects the sender that systemd names on
//! this socket, which is no unique name.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;

use zbus::Variant;
use zbus::wire::NATIVE_ENDIAN;
use zbus::wire::serialized::{Context, Data};

const SOCKET: &str = "/run/systemd/private";
/// A unit's properties take a few KiB.
const MESSAGE_BYTES_MAX: u64 = 4 << 20;
/// The codes of a header's fields.
const PATH: u8 = 1;
const MEMBER: u8 = 3;

/// The byte order, the type, the flags, the version, the length of the body, the serial number, and the fields.
type Header<'a> = (u8, u8, u8, u8, u32, u32, Vec<(u8, Variant<'a>)>);
/// The interface, its changed properties, and those whose new values are left out.
type Changes<'a> = (&'a str, HashMap<&'a str, Variant<'a>>, Vec<&'a str>);

#[derive(Debug, PartialEq)]
pub(super) enum Signal {
    /// Any unit's settings may have changed.
    Reload,
    /// The unit has this path on the bus.
    Unit(String, State),
    Other,
}

#[derive(Debug, PartialEq)]
pub(super) struct State {
    pub(super) is_active: bool,
    /// When it was entered. That is 0 for a unit that systemd has only just loaded.
    pub(super) since: u64,
}

pub(super) fn connect() -> io::Result<impl Read> {
    let mut socket = BufReader::new(UnixStream::connect(SOCKET)?);
    // The user's number is sent as text, in hexadecimal. Only root is admitted.
    socket
        .get_mut()
        .write_all(b"\0AUTH EXTERNAL 30\r\nBEGIN\r\n")?;
    let mut response = String::new();
    socket.read_line(&mut response)?;
    if !response.starts_with("OK ") {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(socket)
}

pub(super) fn receive(socket: &mut impl Read) -> io::Result<Signal> {
    let mut start = [[0; 4]; 4];
    socket.read_exact(start.as_flattened_mut())?;
    let [_, body_bytes, _, field_bytes] = start.map(|bytes| u64::from(u32::from_ne_bytes(bytes)));
    let rest = field_bytes.next_multiple_of(8) + body_bytes;
    let mut message = start.concat();
    if socket
        .take(rest.min(MESSAGE_BYTES_MAX))
        .read_to_end(&mut message)? as u64
        != rest
    {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    decode(&Data::new(message, Context::new(NATIVE_ENDIAN, 0))).map_err(io::Error::other)
}

fn decode(message: &Data<'_, '_>) -> zbus::Result<Signal> {
    let ((.., fields), header_bytes) = message.deserialize::<Header<'_>>()?;
    let field = |code| {
        fields
            .iter()
            .find(|(own, _)| *own == code)
            .map(|(_, value)| value)
    };
    let path = match (
        field(MEMBER)
            .map(Variant::downcast_ref::<&str>)
            .transpose()?,
        field(PATH),
    ) {
        (Some("Reloading" | "UnitFilesChanged"), _) => return Ok(Signal::Reload),
        (Some("PropertiesChanged"), Some(Variant::ObjectPath(path))) => path.to_string(),
        _ => return Ok(Signal::Other),
    };
    let body = message.slice(header_bytes.next_multiple_of(8)..);
    let ((_, changed, _), _) = body.deserialize::<Changes<'_>>()?;
    // A job has other properties, and so has the part of a unit that depends on its type.
    let Some((state, since)) = changed
        .get("ActiveState")
        .zip(changed.get("StateChangeTimestampMonotonic"))
    else {
        return Ok(Signal::Other);
    };
    Ok(Signal::Unit(
        path,
        State {
            is_active: state.downcast_ref::<&str>()? == "active",
            since: since.downcast_ref()?,
        },
    ))
}

#[cfg(test)]
mod tests {
    use zbus::wire::{ObjectPath, to_bytes};

    use super::*;

    /// As systemd sends it.
    fn message() -> Vec<u8> {
        let context = Context::new(NATIVE_ENDIAN, 0);
        let conditions = Vec::<(String, bool, bool, String, i32)>::new();
        let changed = [
            ("ActiveState", "active".into()),
            ("StateChangeTimestampMonotonic", 7_u64.into()),
            ("Conditions", conditions.into()),
        ];
        let body: Changes<'_> = ("org.freedesktop.systemd1.Unit", changed.into(), vec![]);
        let body = to_bytes(context, &body).unwrap();
        let fields = vec![
            (PATH, ObjectPath::try_from("/unit/a").unwrap().into()),
            (MEMBER, "PropertiesChanged".into()),
            (7, "org.freedesktop.systemd1".into()),
        ];
        let header: Header<'_> = (b'l', 4, 1, 1, body.len().try_into().unwrap(), 1, fields);
        let mut bytes = to_bytes(context, &header).unwrap().to_vec();
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        bytes.extend(b"\x08\x01g\0\x08sa{sv}as\0");
        let field_bytes = u32::try_from(bytes.len() - 16).unwrap();
        bytes[12..16].copy_from_slice(&field_bytes.to_ne_bytes());
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        [&bytes[..], &body].concat()
    }

    #[test]
    fn signals_with_systemds_own_sender_are_received_one_by_one() {
        let stream = message().repeat(2);
        let mut stream = &stream[..];
        for _ in 0..2 {
            assert_eq!(
                receive(&mut stream).unwrap(),
                Signal::Unit(
                    "/unit/a".to_owned(),
                    State {
                        is_active: true,
                        since: 7
                    }
                )
            );
        }
    }

    #[test]
    fn a_short_message_is_an_error_and_a_damaged_one_no_panic() {
        let whole = message();
        for place in 0..whole.len() {
            assert!(receive(&mut &whole[..place]).is_err());
            for byte in [0, 1, 9, 0xff] {
                let mut damaged = whole.clone();
                damaged[place] = byte;
                let _ = receive(&mut &damaged[..]);
            }
        }
    }
}
