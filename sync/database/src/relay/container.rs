//! A relay's listeners inside the idle container of its server, so that the service's name and socket lead to it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;

use super::clients;
use super::socket::open_to_all;
use super::transport::{Listeners, accept_on_socket, accept_tcp, bind_anywhere};
use crate::Primary;

/// Where a server would listen in its container.
#[derive(Clone, Debug)]
pub struct Entrance {
    /// A process of the container.
    pub process: i32,
    /// The TCP port.
    pub port: u16,
    /// Unix sockets, by their paths in the container. One whose directory is missing is left out.
    pub sockets: &'static [&'static str],
}

impl Primary {
    /// Listens there, and returns the task that serves the clients, as those of another host.
    pub fn serve_container(
        &self,
        entrance: &Entrance,
    ) -> io::Result<impl Future<Output = ()> + use<>> {
        let listeners = entrance.listen()?;
        let relay = self.clone();
        Ok(async move { clients::accept(&relay, listeners).await })
    }
}

impl Entrance {
    pub fn listen(&self) -> io::Result<Listeners> {
        let runtime = Handle::current();
        // The thread stays in the container's network namespace, so it must do nothing else.
        let bound = std::thread::scope(|scope| {
            let binding = scope.spawn(|| {
                let _entered = runtime.enter();
                system::enter_network(self.process)?;
                self.bind()
            });
            binding.join()
        });
        let bound = bound.map_err(|_| io::Error::other("the listening thread has panicked"))??;
        let mut listeners = Listeners::from_iter(bound.into_iter().map(accept_tcp));
        for path in self.sockets.iter().map(Path::new) {
            let directory =
                match system::open_directory(self.process, path.parent().unwrap_or(path)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    directory => directory?,
                };
            listeners.push(accept_on_socket(bind_socket(&directory, path)?));
        }
        Ok(listeners)
    }

    fn bind(&self) -> io::Result<Vec<TcpListener>> {
        let bind = |address: IpAddr| {
            TcpListener::from_std(bind_anywhere(SocketAddr::new(address, self.port))?)
        };
        let mut bound = vec![bind(Ipv4Addr::UNSPECIFIED.into())?];
        // The host may have no IPv6.
        bound.extend(bind(Ipv6Addr::UNSPECIFIED.into()));
        Ok(bound)
    }
}

fn bind_socket(directory: &OwnedFd, path: &Path) -> io::Result<UnixListener> {
    let pinned = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    let pinned = pinned.join(path.file_name().unwrap_or_default());
    // An earlier agent has left its socket.
    let _ = std::fs::remove_file(&pinned);
    let listener = UnixListener::bind(&pinned)?;
    open_to_all(&pinned).map(|()| listener)
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::fd::{AsFd as _, OwnedFd};
    use std::path::Path;

    use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

    pub(super) fn enter_network(process: i32) -> io::Result<()> {
        let namespace = File::open(format!("/proc/{process}/ns/net"))?;
        let kind = Some(LinkNameSpaceType::Network);
        Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
    }

    /// No link of the container's leads out of it.
    pub(super) fn open_directory(process: i32, path: &Path) -> io::Result<OwnedFd> {
        let root = File::open(format!("/proc/{process}/root"))?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let within = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        Ok(openat2(root, path, flags, Mode::empty(), within)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::path::Path;

    pub(super) fn enter_network(_: i32) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn open_directory(_: i32, _: &Path) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
