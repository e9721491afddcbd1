//! The sockets of this network namespace, from proc_pid_net(5) and sock_diag(7).

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use procfs_core::net::TcpNetEntries;
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Type};

use super::process::{Descriptor, Process};
use crate::host::facts::{Unknown, observe, observe_secret};
use crate::host::files::{PathFacts as _, kernel_text};

/// The state of a listening socket, as the kernel numbers it.
const LISTENING: u8 = 10;
/// From here on, the kernel chooses a port anew at each start, so no client relies on it.
pub const EPHEMERAL_MIN: u16 = 32768;

/// One end of a socket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Address {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A socket file.
    Unix(PathBuf),
}

/// A socket that a process has open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Socket {
    /// What a process's descriptor refers to.
    pub inode: u64,
    /// Whether it accepts connections.
    pub is_listening: bool,
    /// This end. A Unix client has no name.
    pub local: Option<Address>,
    /// The other end.
    pub remote: Option<Address>,
}

impl Address {
    /// Whether both lead to one listener. An unspecified IP address stands for any.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ip(one), Self::Ip(other)) => {
                let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
                one.port() == other.port() && (one.ip() == other.ip() || is_any)
            }
            (Self::Unix(one), Self::Unix(other)) => {
                let resolved = |path: &PathBuf| path.resolved();
                one == other || resolved(one).is_some_and(|one| Some(one) == resolved(other))
            }
            _ => false,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

impl Socket {
    /// Whether this end has that address.
    pub fn is_at(&self, address: &Address) -> bool {
        (self.local.as_ref()).is_some_and(|local| local.overlaps(address))
    }
}

/// All TCP and Unix sockets.
pub fn streams() -> Vec<Socket> {
    // Unix sockets come first because they are quicker to read, and a connection may be short.
    let unknown = |error: io::Error| Unknown {
        // A kernel or a sandbox without sock_diag fails in many ways, and only a timeout may pass.
        is_denied: error.kind() != io::ErrorKind::WouldBlock,
        ..Unknown::new("unix-sockets", &error)
    };
    let mut sockets: Vec<_> =
        observe("sockets unix", || unix().map_err(unknown)).unwrap_or_default();
    sockets.extend(tcp());
    sockets
}

/// All TCP sockets.
pub fn tcp() -> Vec<Socket> {
    table("/proc/net/tcp", parse_line)
}

/// The address and the inode of each listening TCP socket.
pub fn tcp_listeners() -> impl Iterator<Item = (SocketAddr, u64)> {
    tcp().into_iter().filter_map(|socket| match socket.local {
        Some(Address::Ip(address)) if socket.is_listening => Some((address, socket.inode)),
        _ => None,
    })
}

/// The process whose listening TCP socket conflicts with `address`, if it is visible from here.
pub fn tcp_holder(address: SocketAddr) -> Option<Process> {
    holder(
        tcp().into_iter().filter(|socket| socket.is_listening),
        address,
    )
}

/// The process whose UDP socket conflicts with `address`, if it is visible from here.
pub fn udp_holder(address: SocketAddr) -> Option<Process> {
    holder(udp().into_iter(), address)
}

fn holder(sockets: impl Iterator<Item = Socket>, address: SocketAddr) -> Option<Process> {
    let conflicting = sockets.filter(|socket| socket.is_at(&Address::Ip(address)));
    let inodes = BTreeSet::from_iter(conflicting.map(|socket| socket.inode));
    if inodes.is_empty() {
        return None;
    }
    let holds = |process: &Process| process.sockets().iter().any(|inode| inodes.contains(inode));
    // systemd has a copy of the sockets that it keeps open for a service, as for the agent.
    let holders = Process::all().into_iter().filter(holds);
    holders.min_by_key(|process| process.pid == 1)
}

/// The TCP sockets in a process's network namespace, with those that were closed in the last minute.
pub fn tcp_of(process: i32) -> Vec<Socket> {
    table(&format!("/proc/{process}/net/tcp"), parse_any)
}

/// The inodes of the listening TCP sockets in a process's network namespace.
pub fn listeners_beside(process: i32) -> BTreeSet<u64> {
    let listening = tcp_of(process)
        .into_iter()
        .filter(|socket| socket.is_listening);
    listening.map(|socket| socket.inode).collect()
}

/// The TCP ports on which a process, its descendants and the rest of its `unit` listen. Of the `expected` ports, it also
/// has those that another process of the same network namespace holds, as a container engine does for its client.
pub fn listening_ports(
    pid: i32,
    unit: Option<&str>,
    expected: &BTreeSet<u16>,
) -> io::Result<BTreeSet<u16>> {
    let all = Process::all();
    let mut own = Process::family(pid.unsigned_abs(), &all);
    own.extend(
        all.iter()
            .filter(|process| unit.is_some() && process.unit().as_deref() == unit),
    );
    let mut inodes = BTreeSet::new();
    for process in own {
        match process.descriptors() {
            Ok(descriptors) => inodes.extend(descriptors.iter().filter_map(Descriptor::socket)),
            Err(error) if process.is_alive() => return Err(error),
            Err(_) => {}
        }
    }
    let port = |socket: Socket| match socket.local {
        Some(Address::Ip(address)) if socket.is_listening => {
            let is_own = inodes.contains(&socket.inode) && address.port() < EPHEMERAL_MIN;
            (is_own || expected.contains(&address.port())).then_some(address.port())
        }
        _ => None,
    };
    Ok(tcp_of(pid).into_iter().filter_map(port).collect())
}

/// All UDP sockets.
pub fn udp() -> Vec<Socket> {
    table("/proc/net/udp", parse_line)
}

/// Reads a table for IPv4, and its sibling for IPv6.
fn table(path: &str, parse: fn(&str) -> Option<Socket>) -> Vec<Socket> {
    let look = || {
        let texts = [kernel_text(path)?, kernel_text(&format!("{path}6"))?];
        Ok(texts
            .iter()
            .flatten()
            .flat_map(|text| text.lines())
            .filter_map(parse)
            .collect())
    };
    observe_secret(format_args!("sockets {path}"), look, without_visitors).unwrap_or_default()
}

/// Leaves out the connections that a listener has accepted, whose other ends are the visitors' addresses.
fn without_visitors(mut sockets: Vec<Socket>) -> Vec<Socket> {
    let listening = Vec::from_iter(
        sockets
            .iter()
            .filter(|socket| socket.is_listening)
            .filter_map(|socket| socket.local.clone()),
    );
    sockets.retain(|socket| {
        socket.is_listening || !listening.iter().any(|address| socket.is_at(address))
    });
    sockets
}

fn parse_line(line: &str) -> Option<Socket> {
    parse_any(line).filter(|socket| socket.inode != 0)
}

/// The tables of TCP and UDP have the same columns.
fn parse_any(line: &str) -> Option<Socket> {
    // The parser uses only the byte order.
    let system = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    // The parser skips a header, and one bad line fails a whole table. So each line is a table of its own.
    let table = format!("\n{line}");
    let mut entries = TcpNetEntries::from_read(table.as_bytes(), &system).ok()?;
    let entry = entries.0.pop()?;
    let address = |address: SocketAddr| {
        Address::Ip(SocketAddr::new(address.ip().to_canonical(), address.port()))
    };
    Some(Socket {
        inode: entry.inode,
        is_listening: entry.state.to_u8() == LISTENING,
        local: Some(address(entry.local_address)),
        remote: (entry.remote_address.port() != 0).then(|| address(entry.remote_address)),
    })
}

/// `/proc/net/unix` does not show what a client is connected to, so this asks through netlink.
fn unix() -> io::Result<Vec<Socket>> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLMSG_ERROR: u16 = 2;
    const REQUEST_DUMP: u16 = 0x301;
    const AF_UNIX: u8 = 1;
    const SHOW_NAME_AND_PEER: u32 = 0x1 | 0x4;
    const HEADER: usize = 16;

    // A `nlmsghdr`, and a `unix_diag_req` for all states.
    let mut request = [0; 40];
    request[0..4].copy_from_slice(&40_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&REQUEST_DUMP.to_ne_bytes());
    request[16] = AF_UNIX;
    request[20..24].fill(0xff);
    request[28..32].copy_from_slice(&SHOW_NAME_AND_PEER.to_ne_bytes());
    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let mut kernel = socket2::Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, protocol)?;
    kernel.set_read_timeout(Some(Duration::from_secs(1)))?;
    kernel.send(&request)?;

    let mut found = Vec::new();
    let mut buffer = vec![0; 1 << 15];
    // The dump ends with a message of another type.
    'dump: loop {
        let length = kernel.read(&mut buffer)?;
        let mut rest = &buffer[..length];
        while let Some(length) = bytes_at(rest, 0).map(u32::from_ne_bytes) {
            let kind = bytes_at(rest, 4).map(u16::from_ne_bytes);
            match rest.get(HEADER..length as usize) {
                Some(body) if kind == Some(SOCK_DIAG_BY_FAMILY) => found.extend(parse_unix(body)),
                _ if kind == Some(NLMSG_ERROR) => return Err(io::ErrorKind::Unsupported.into()),
                _ => break 'dump,
            }
            rest = after(rest, length as usize);
        }
    }
    let names = found
        .iter()
        .map(|(socket, _)| (socket.inode, socket.local.clone()));
    let names: HashMap<_, _> = names.collect();
    let connect = |(socket, peer): (Socket, u64)| Socket {
        remote: names.get(&peer).cloned().flatten(),
        ..socket
    };
    Ok(found.into_iter().map(connect).collect())
}

/// A `unix_diag_msg` and its attributes. Also returns the peer's inode, or 0.
fn parse_unix(body: &[u8]) -> Option<(Socket, u64)> {
    const NAME: u16 = 0;
    const PEER: u16 = 2;
    let mut socket = Socket {
        inode: u32::from_ne_bytes(bytes_at(body, 4)?).into(),
        is_listening: *body.get(2)? == LISTENING,
        local: None,
        remote: None,
    };
    let mut peer = 0;
    let mut rest = body.get(16..)?;
    while let Some(length) = bytes_at(rest, 0).map(u16::from_ne_bytes) {
        let value = rest.get(4..length.into())?;
        match u16::from_ne_bytes(bytes_at(rest, 2)?) {
            NAME => {
                let path = value.split(|byte| *byte == 0).next();
                let path = path.filter(|path| !path.is_empty());
                socket.local = path.map(|path| Address::Unix(OsStr::from_bytes(path).into()));
            }
            PEER => peer = u32::from_ne_bytes(bytes_at(value, 0)?),
            _ => {}
        }
        rest = after(rest, length.into());
    }
    Some((socket, peer.into()))
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Messages and attributes are aligned to four bytes.
fn after(bytes: &[u8], length: usize) -> &[u8] {
    bytes.get(length.next_multiple_of(4)..).unwrap_or_default()
}

/// Whether this host has an IPv6 address of global scope. A host without that file has no IPv6.
pub fn has_ipv6() -> bool {
    match std::fs::read_to_string("/proc/net/if_inet6") {
        Ok(addresses) => addresses
            .lines()
            .any(|line| line.split_whitespace().nth(3) == Some("00")),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, UdpSocket};
    use std::os::unix::net::{UnixListener, UnixStream};

    use proptest::prelude::*;

    use super::*;
    use crate::host::process::Process;

    fn parse_address(text: &str) -> Option<Address> {
        let line =
            format!("0: {text} 00000000:0000 07 00000000:00000000 00:00000000 00000000 0 0 77");
        parse_line(&line)?.local
    }

    #[test]
    fn addresses_are_read_as_the_kernel_prints_them() {
        if cfg!(target_endian = "big") {
            return;
        }
        for (text, address) in [
            ("0100007F:24B8", "127.0.0.1:9400"),
            ("00000000:0050", "0.0.0.0:80"),
            ("00000000000000000000000001000000:24B9", "[::1]:9401"),
            ("0000000000000000FFFF00000100007F:24B8", "127.0.0.1:9400"),
        ] {
            assert_eq!(
                parse_address(text),
                address.parse().ok().map(Address::Ip),
                "{text}"
            );
        }
        for text in [
            "",
            ":",
            "0100007F",
            "0100007F:XX",
            "01:24B8",
            "梁梁梁梁:24B8",
        ] {
            assert_eq!(parse_address(text), None, "{text}");
        }
    }

    #[test]
    fn only_sockets_at_the_same_or_a_wildcard_address_overlap() {
        if cfg!(target_endian = "big") {
            return;
        }
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:24B8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 77 1 0\n\
             1: 0100007F:24B8 0100007F:C000 01 00000000:00000000 00:00000000 00000000     0        0 78 1 0\n\
             2: 00000000:24B8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 79 1 0\n\
             3: 0200007F:24B8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 80 1 0\n\
             4: corrupt\n";
        let address = Address::Ip("127.0.0.1:9400".parse().unwrap());
        let sockets = table.lines().filter_map(parse_line);
        let found = sockets.filter(|socket| socket.is_at(&address));
        let found = Vec::from_iter(found.map(|socket| (socket.inode, socket.is_listening)));
        assert_eq!(found, [(77, true), (78, false), (79, true)]);
    }

    #[test]
    fn the_holder_of_a_port_is_this_process() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        let own = Some(Process::current().unwrap());
        assert_eq!(tcp_holder(address), own);
        assert_eq!(udp_holder(udp.local_addr().unwrap()), own);
        let everywhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
        assert_eq!(tcp_holder(everywhere), own);
        drop(tcp);
        assert_eq!(tcp_holder(everywhere), None);
    }

    #[test]
    fn a_unix_client_is_shown_with_its_servers_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let _client = UnixStream::connect(&path).unwrap();
        let _accepted = listener.accept().unwrap();
        let own = Process::current().unwrap().sockets();
        let address = Address::Unix(path);
        let mut sockets = unix().unwrap();
        sockets.retain(|socket| own.contains(&socket.inode));
        let count =
            |test: &dyn Fn(&Socket) -> bool| sockets.iter().filter(|socket| test(socket)).count();
        assert_eq!(count(&|it| it.is_listening && it.is_at(&address)), 1);
        assert_eq!(count(&|it| it.remote.as_ref() == Some(&address)), 1);
    }

    proptest! {
        #[test]
        fn no_input_makes_the_parsers_panic(bytes: Vec<u8>, line in "[0-9A-F: 梁]{0,120}") {
            parse_unix(&bytes);
            parse_line(&line);
        }
    }
}
