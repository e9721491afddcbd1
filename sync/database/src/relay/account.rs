//! Logins by system account, for the clients of `[database] socket`.
//!
//! A server's own socket tells it which account has connected, and `sudo -u postgres psql` or `sudo mysql` rely on that.
//! So the relay asks the kernel for its client's account, and the writer's agent connects to the server's own socket
//! under the account of that name. The server decides about the login as it would without a relay, so nobody gains one.
//! Names are passed and not numbers, because the same account has another number on each host.

use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use basic_database_types::{Code, Error};
use basic_os::{account, paths};
use rustix::fs::OFlags;
use tokio::net::UnixStream;
use tokio::task::spawn_blocking;

use crate::Result;

/// The name of a local client's account, if it has one.
pub(super) async fn name_of(user: u32) -> Result<Option<String>> {
    if let Some(name) = account::local_name_of(user) {
        return Ok(Some(name));
    }
    let found = spawn_blocking(move || account::name_of(user)).await;
    found.map_err(io::Error::from).flatten().map_err(|error| {
        let message = format!("cannot look up the client's account: {error}");
        Error::new(Code::Privilege, message)
    })
}

/// Connects to the socket of a server whose files belong to `owner`.
pub(super) async fn connect(name: Option<String>, path: PathBuf, owner: u32) -> Result<UnixStream> {
    let connecting = async {
        let socket = open_socket(&path, owner)?;
        // PHP logs in for each request, so the usual login stays on the relay's thread.
        if let Some(name) = &name
            && let Some(stream) = account::try_connect_as(name, &socket)?
        {
            return Ok(stream);
        }
        let stream =
            spawn_blocking(move || account::connect_as(name.as_deref(), &socket)).await??;
        stream.set_nonblocking(true).map(|()| stream)
    };
    connecting.await.and_then(UnixStream::from_std).map_err(|error| {
        let code = match error.kind() {
            io::ErrorKind::PermissionDenied => Code::Privilege,
            _ => Code::NoWriter,
        };
        let message = format!(
            "the writer's agent cannot connect to its server under the client's account: {error}"
        );
        Error::new(code, message)
            .next("run the agents as root, or turn [database] peer_authentication off")
    })
}

/// The server's user could put a link or another program's socket there, and so act with the client's rights.
fn open_socket(path: &Path, owner: u32) -> io::Result<std::fs::File> {
    #[cfg(target_os = "linux")]
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    #[cfg(not(target_os = "linux"))]
    let flags = OFlags::NOFOLLOW;
    let socket = paths::open_with(path, flags, 0)?;
    let found = socket.metadata()?;
    if found.file_type().is_socket() && found.uid() == owner {
        Ok(socket)
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_the_servers_own_socket_is_opened() {
        let directory = tempfile::tempdir().unwrap();
        let [socket, link, file] = ["socket", "link", "file"].map(|it| directory.path().join(it));
        let _listener = UnixListener::bind(&socket).unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        std::fs::write(&file, "").unwrap();
        let own = rustix::process::geteuid().as_raw();
        open_socket(&socket, own).unwrap();
        assert!(open_socket(&socket, own + 1).is_err());
        assert!(open_socket(&link, own).is_err() && open_socket(&file, own).is_err());
    }
}
