//! Facts about the host's accounts, addresses and programs.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use rustix::io::Errno;

use crate::host::facts::{Unknown, observe};

/// The effective user of this process.
pub fn own_user() -> u32 {
    observe("own-user", || Ok(rustix::process::geteuid().as_raw())).unwrap_or(u32::MAX)
}

pub fn is_root() -> bool {
    own_user() == 0
}

/// Whether a program is at this path, or in the search path.
pub fn has_program(name: &str) -> bool {
    observe(format_args!("program {name}"), || {
        Ok(crate::process::is_executable(name))
    })
    .unwrap_or(false)
}

/// Whether the address is one of this host's, which alone can be bound.
pub fn has_address(address: IpAddr) -> bool {
    let look = || match UdpSocket::bind((address, 0)) {
        Ok(_) => Ok(true),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT | Errno::INVAL) => Ok(false),
            _ => Err(Unknown::new(address, &error)),
        },
    };
    observe(format_args!("address {address}"), look).unwrap_or(false)
}

/// The addresses of a name. The resolver does not tell a missing name from a failure, so a caller must refuse what has none.
pub fn resolve(host: &str, port: u16) -> Vec<SocketAddr> {
    let host = host.trim_matches(['[', ']']);
    let look = || {
        Ok((host, port)
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .collect())
    };
    observe(format_args!("name {host} {port}"), look).unwrap_or_default()
}
