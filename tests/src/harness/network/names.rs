//! Per-host name resolution files.
//!
//! `ip netns exec` bind-mounts each file in `/etc/netns/NAMESPACE` over its counterpart in `/etc`.
//! The started process sees later writes to the file, but not a replacement file. Hosts have no
//! working name server, so only names in the file resolve.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

/// Where `ip netns exec` looks for the files.
const DIRECTORY: &str = "/etc/netns";
/// The entry that every `hosts` file contains.
const LOCALHOST: &str = "127.0.0.1 localhost\n";
/// Nothing listens there, so DNS queries fail immediately.
const NAME_SERVER: &str = "nameserver 127.0.0.1\n";

/// Takes the machine-wide lock for creating hosts. Dropping the file releases it.
pub(super) fn turn() -> io::Result<File> {
    fs::create_dir_all(DIRECTORY)?;
    let directory = File::open(DIRECTORY)?;
    directory.lock()?;
    Ok(directory)
}

/// Creates a host's files, in which only `localhost` resolves.
pub(super) fn add(namespace: &str) -> io::Result<()> {
    fs::create_dir_all(directory(namespace))?;
    fs::write(directory(namespace).join("hosts"), LOCALHOST)?;
    fs::write(directory(namespace).join("resolv.conf"), NAME_SERVER)
}

/// Makes `name` resolve to `addresses` on a host, replacing any name set earlier.
pub(super) fn point(namespace: &str, name: &str, addresses: &[IpAddr]) -> io::Result<()> {
    let lines = addresses
        .iter()
        .map(|address| format!("{address} {name}\n"));
    let hosts = LOCALHOST.to_owned() + &lines.collect::<String>();
    fs::write(directory(namespace).join("hosts"), hosts)
}

pub(super) fn remove(namespace: &str) -> io::Result<()> {
    match fs::remove_dir_all(directory(namespace)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The namespaces that have name resolution files.
pub(super) fn namespaces() -> BTreeSet<String> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten();
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

fn directory(namespace: &str) -> PathBuf {
    PathBuf::from(DIRECTORY).join(namespace)
}
