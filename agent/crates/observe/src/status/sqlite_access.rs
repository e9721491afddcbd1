//! Detects that the owner of a SQLite database cannot write to its write-ahead log.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use basic_agent_config::Config;
use basic_agent_types::finding::{Finding, Kind};
use basic_os::account::Account;

/// Reads the disk.
pub(super) fn finding(config: &Config) -> Option<Finding> {
    let url = config.database.url.as_ref()?.parsed();
    let path = fs::canonicalize(url.sqlite_path()?).ok()?;
    let (database, path) = (path.metadata().ok()?, path.to_str()?);
    let (name, file) = ["-wal", "-shm"].into_iter().find_map(|suffix| {
        let name = format!("{path}{suffix}");
        let file = fs::metadata(&name).ok()?;
        (!is_writable_by_owner(&file, &database)).then_some((name, file))
    })?;
    let owner = database.uid();
    let evidence = format!(
        "{name} has user {}, group {} and mode {:o}",
        file.uid(),
        file.gid(),
        file.mode() & 0o777
    );
    let finding = Finding::error(Kind::SqliteUnwritable, format!("user {owner} cannot write to its database {path}"))
        .cause("another user opened the database first, and SQLite created its log for that user")
        .evidence(evidence)
        .next("run the agent as the app's user, or give the database a group that both are in; then stop both, and start them again");
    Some(finding)
}

fn is_writable_by_owner(file: &Metadata, database: &Metadata) -> bool {
    [0, file.uid()].contains(&database.uid())
        || file.mode() & 0o002 != 0
        || file.mode() & 0o020 != 0 && groups_of_owner(database).contains(&file.gid())
}

/// A user without an account, as in a container, is taken to be in the file's group.
fn groups_of_owner(file: &Metadata) -> Vec<u32> {
    let account = Account::find(&file.uid().to_string()).ok().flatten();
    let groups = account.and_then(|account| account.groups().ok());
    groups.unwrap_or_else(|| vec![file.gid()])
}
