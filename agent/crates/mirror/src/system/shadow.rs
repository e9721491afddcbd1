//! Reads this host's local accounts, and changes them with the programs of the shadow suite.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use basic_os::account::Names;
use basic_os::host::mounts::Mounts;
use basic_os::paths::{self, Draft, Intent, if_present};
use basic_os::program::{Failure, Program};
use tracing::info;

use super::accounts::{Accounts, FIRST_PERSON, Field, Logins, Step, User};
use crate::error::{Error, Result, about, run};

pub(crate) const FILES: [&str; 3] = ["/etc/passwd", "/etc/group", "/etc/shadow"];
pub(crate) const KEYS: &str = "authorized_keys";
/// Any account can fill its own file, and the keys are held in memory.
const KEYS_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn read() -> Result<Accounts> {
    let [passwd, group, shadow] = FILES.map(|path| {
        let bytes = fs::read(path).map_err(about(path))?;
        Ok::<_, Error>(String::from_utf8_lossy(&bytes).into_owned())
    });
    let mut accounts = parse(&passwd?, &group?, &shadow?);
    // The server of a network file system may be the lost writer.
    let remote = Mounts::read().map_err(about("/proc"))?.remote;
    let is_local = |user: &&mut User| {
        !remote
            .iter()
            .any(|point| ssh_directory(user).starts_with(point))
    };
    for user in accounts.users.values_mut().filter(is_local) {
        let text = read_keys(user)?;
        let lines = text.lines().map(str::trim);
        let keys = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        user.keys = keys.map(str::to_owned).collect();
    }
    Ok(accounts)
}

/// Takes this host from the accounts of `base` to those of `target`. It can be repeated, and must be for the keys of a user
/// whose home does not exist yet.
pub(crate) fn follow(base: &Accounts, target: &Accounts, own: &Logins) -> Result<()> {
    let local = read()?;
    for step in local.steps(base, target, own) {
        match step {
            Step::AddGroup(name, id) => {
                let number = number_option("--gid", id, &Names::groups());
                run(Program::new("groupadd").args(number).args(["--", name]))?;
            }
            Step::AddUser(name, user) => {
                info!(name, "adding an account of the writer");
                run(Program::new("useradd")
                    .args(number_option("--uid", user.id, &Names::users()))
                    .args(["--no-create-home", "--no-log-init", "--shell=/bin/false"])
                    .args(["--gid", user.field(Field::Group)])
                    .args(["--home-dir", user.field(Field::Home), "--", name]))?;
            }
            Step::Set(name, field, value) => set(name, field, value)?,
            Step::Join(name, group) => {
                run(Program::new("gpasswd").args(["--add", name, "--", group]))?;
            }
            Step::Leave(name, group) => {
                run(Program::new("gpasswd").args(["--delete", name, "--", group]))?;
            }
            Step::Keys {
                user,
                added,
                removed,
            } => write_keys(user, &added, &removed)?,
            Step::RemoveUser(name) => {
                info!(name, "removing an account that the writer has removed");
                remove_user(name)?;
                // The user's private group has gone too.
                return follow(base, target, own);
            }
        }
    }
    Ok(())
}

/// Whether [`follow`] would change nothing.
pub(crate) fn has_followed(base: &Accounts, target: &Accounts, own: &Logins) -> Result<bool> {
    Ok(read()?.steps(base, target, own).is_empty())
}

/// The users that lack here what they have in `target`.
pub(crate) fn differing(target: &Accounts, own: &Logins) -> Result<BTreeSet<String>> {
    let (local, none) = (read()?, Accounts::default());
    let steps = local.steps(&none, target, own);
    Ok(steps
        .iter()
        .filter_map(Step::user)
        .map(str::to_owned)
        .collect())
}

/// The writer's number if it is free here, so that containers and archives find the same owners.
fn number_option(option: &str, id: u32, taken: &Names) -> Vec<String> {
    let system = (id < FIRST_PERSON).then(|| "--system".to_owned());
    let number = taken.name(id).is_none().then(|| format!("{option}={id}"));
    system.into_iter().chain(number).collect()
}

fn remove_user(name: &str) -> Result<()> {
    /// userdel(8) has this code for a user who is logged in.
    const LOGGED_IN: i32 = 8;
    match Program::new("userdel").args(["--", name]).run() {
        Ok(_) => Ok(()),
        Err(Failure::Exit { status, .. }) if status.code() == Some(LOGGED_IN) => {
            run(Program::new("userdel").args(["--force", "--", name])).map(drop)
        }
        Err(failure) => Err(Error::Program("userdel".to_owned(), failure)),
    }
}

fn set(name: &str, field: Field, value: &str) -> Result<()> {
    let option = match field {
        Field::Comment => "--comment",
        Field::Expiry => "--expiredate",
        Field::Group => "--gid",
        Field::Home => "--home",
        Field::Shell => "--shell",
        // Any account could read an argument in the process list.
        Field::Password => {
            let mut program = Program::new("chpasswd");
            let fed = program
                .arg("--encrypted")
                .feed(format!("{name}:{value}\n").as_bytes());
            return fed
                .map(drop)
                .map_err(|failure| Error::Program(program.name(), failure));
        }
    };
    run(Program::new("usermod").args([option, value, "--", name])).map(drop)
}

fn ssh_directory(user: &User) -> PathBuf {
    Path::new(user.field(Field::Home)).join(".ssh")
}

/// Like sshd, it ignores a file that the user cannot read, or that belongs to neither the user nor root.
fn read_keys(user: &User) -> Result<String> {
    let path = ssh_directory(user).join(KEYS);
    let read = || {
        let metadata = paths::metadata(&path)?;
        let mut bytes = Vec::new();
        let is_public = metadata.uid() == 0 && metadata.mode() & 0o004 != 0;
        if metadata.is_file() && (metadata.uid() == user.id || is_public) {
            paths::open(&path)?
                .take(KEYS_BYTES_MAX)
                .read_to_end(&mut bytes)?;
        }
        Ok::<_, io::Error>(bytes)
    };
    match if_present(read()) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()),
        // A link that the user may not follow leads to no keys.
        Err(error) if paths::is_refusal(&error) || error.kind() == io::ErrorKind::NotADirectory => {
            Ok(String::new())
        }
        Err(error) => Err(about(&path)(error)),
    }
}

/// Keeps the file's other lines, and their order.
fn write_keys(name: &str, added: &[&str], removed: &[&str]) -> Result<()> {
    let accounts = read()?;
    let Some(user) = accounts.users.get(name) else {
        return Ok(());
    };
    let text = read_keys(user)?;
    let kept = text.lines().filter(|line| !removed.contains(&line.trim()));
    let text = String::from_iter(
        kept.chain(added.iter().copied())
            .flat_map(|line| [line, "\n"]),
    );
    let directory = ssh_directory(user);
    let write = || {
        // The snapshot brings the directory, with its owner and its mode.
        let Some(opened) = if_present(paths::directory(&directory, Intent::Write))? else {
            return Ok(());
        };
        // An empty file would keep the home of a deleted user from being removed.
        if text.is_empty() {
            return fs::remove_file(opened.join(KEYS));
        }
        // Whoever has the directory can replace the file anyway.
        let owner = paths::Owner::of(&opened.metadata()?);
        let mode = if owner.user == user.id { 0o600 } else { 0o644 };
        let draft = Draft::new_in(&directory, ".basic-agent")?;
        draft.as_file().write_all(text.as_bytes())?;
        draft
            .as_file()
            .set_permissions(Permissions::from_mode(mode))?;
        owner.give(draft.as_file())?;
        draft.persist(KEYS)
    };
    write().map_err(about(&directory))
}

fn parse(passwd: &str, group: &str, shadow: &str) -> Accounts {
    let groups = Vec::from_iter(records::<4>(group));
    let secrets = BTreeMap::from_iter(records::<9>(shadow).map(|record| (record[0], record)));
    let user = |[name, _, id, group_id, comment, home, shell]: [&str; 7]| {
        let secret = secrets.get(name);
        let primary = groups.iter().find(|[_, _, id, _]| *id == group_id);
        let fields = [
            (Field::Comment, comment),
            (Field::Expiry, secret.map_or("", |record| record[7])),
            (Field::Group, primary.map_or("nogroup", |record| record[0])),
            (Field::Home, home),
            (Field::Password, secret.map_or("!", |record| record[1])),
            (Field::Shell, shell),
        ];
        let joined = groups
            .iter()
            .filter(|[.., members]| members.split(',').any(|member| member == name));
        let user = User {
            id: id.parse().ok()?,
            fields: fields
                .map(|(field, value)| (field, value.to_owned()))
                .into(),
            groups: joined.map(|record| record[0].to_owned()).collect(),
            ..User::default()
        };
        Some((name.to_owned(), user))
    };
    let numbered = |[name, _, id, _]: &[&str; 4]| Some(((*name).to_owned(), id.parse().ok()?));
    Accounts {
        users: records(passwd).filter_map(user).collect(),
        groups: groups.iter().filter_map(numbered).collect(),
    }
}

/// The lines of a file such as `/etc/passwd` that have this many fields.
pub(crate) fn records<const FIELDS: usize>(text: &str) -> impl Iterator<Item = [&str; FIELDS]> {
    text.lines()
        .filter_map(|line| Vec::from_iter(line.split(':')).try_into().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_put_together_from_the_three_files() {
        let accounts = parse(
            "ann:x:1000:50:Ann:/home/ann:/bin/bash\n+::::::\n",
            "staff:x:50:\nsudo:x:27:bob,ann\nadm:x:4:anne\n",
            "ann:$y$hash:20000:0:99999:7::21000:\n",
        );
        let [(name, ann)] = Vec::from_iter(accounts.users).try_into().unwrap();
        assert_eq!((name.as_str(), ann.id), ("ann", 1000));
        let expected = ["Ann", "21000", "staff", "/home/ann", "$y$hash", "/bin/bash"];
        assert!(ann.fields.values().eq(expected));
        assert!(ann.groups.iter().eq(["sudo"]));
    }
}
