//! `restore --at --to`: writes a replayed state to a directory, as a dump and files.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use basic_agent_cluster::console::Console;
use basic_agent_cluster::os::resources::{DiskSpace, bytes};
use basic_agent_config::Printable;
use basic_os::paths;

use super::source::State;
use crate::{Error, unusable};

const SCRIPT: &str = "database.sql";
const SQLITE: &str = "database.sqlite";
/// It has a directory with a [`SCRIPT`] for each further server.
const DATABASES: &str = "databases";
const DIRECTORIES: &str = "directories";

/// Fails unless the directory is empty or missing.
pub(super) fn require_empty(path: &Path) -> Result<(), Error> {
    let entries = basic_os::paths::if_present(fs::read_dir(path));
    let entries =
        entries.map_err(|error| unusable(format!("cannot read {}: {error}", path.display())))?;
    if entries.is_some_and(|mut it| it.next().is_some()) {
        return Err(unusable(format!("{} is not empty", path.display())));
    }
    Ok(())
}

/// After a failure, the directory is as it was.
pub(super) async fn write(
    state: &mut State,
    further: &mut BTreeMap<String, State>,
    target: &Path,
    output: &mut dyn Console,
) -> Result<(), Error> {
    let existed = target.exists();
    let writing = async {
        write_parts(state, target, output).await?;
        for (name, state) in further {
            write_parts(state, &target.join(DATABASES).join(name), output).await?;
        }
        io::Result::Ok(())
    };
    let written = writing.await;
    if written.is_err() {
        // What cannot be removed makes the next attempt refuse the directory.
        let _ = paths::remove_file(target.join(SCRIPT));
        let _ = paths::remove_file(target.join(SQLITE));
        let _ = paths::remove_dir_all(target.join(DIRECTORIES));
        let _ = paths::remove_dir_all(target.join(DATABASES));
        if !existed {
            let _ = fs::remove_dir(target);
        }
    }
    written.map_err(|error| unusable(format!("{} cannot be written: {error}", target.display())))
}

/// Fails unless the disk of `directory` has that many free bytes.
pub(crate) fn require_space(directory: &Path, needed: u64) -> io::Result<()> {
    let DiskSpace { free, total } = DiskSpace::at(directory)?;
    if total == 0 || free >= needed {
        return Ok(());
    }
    let message = format!(
        "the restore needs {} of free space in {}, which has {}",
        bytes(needed),
        directory.display(),
        bytes(free)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

async fn write_parts(state: &mut State, target: &Path, output: &mut dyn Console) -> io::Result<()> {
    paths::create_dir_all(target, 0o700)?;
    let sqlite = state.sqlite.as_deref().map(fs::metadata).transpose()?;
    let files = state.files.as_ref().map_or(0, |files| files.bytes());
    require_space(target, files + sqlite.map_or(0, |it| it.len()))?;
    if let Some(path) = &state.sqlite {
        let mut copy = paths::create_new(target.join(SQLITE), 0o600)?;
        io::copy(&mut fs::File::open(path)?, &mut copy)?;
    } else if state.replay.has_server() {
        let dumped = state.replay.dump(&target.join(SCRIPT)).await;
        for what in dumped.map_err(io::Error::other)? {
            output.remark(&format!("not in the dump: {}", Printable::plain(&what)));
            state.omitted.push(what);
        }
    }
    match state.files.take() {
        Some(files) => files.copy_to(&target.join(DIRECTORIES)),
        None => Ok(()),
    }
}
