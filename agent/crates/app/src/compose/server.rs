//! A database server or the Redis of a project: its command, its port, and the place of its data.
//!
//! The agent moves the data to a directory inside its volume. There a copy can replace it by a rename, and a container
//! that is started without the override cannot run a second server on it.

use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_agent_config::Config;
use basic_database::Image;
use basic_os::paths::{self, Intent, Owner};
use basic_os::program::Program;

use crate::compose::project::Service;

/// The data directory, below the place that the data had.
pub const SUBDIRECTORY: &str = "basic-agent/data";
/// The content of the files that make an image's own start fail.
const NOTICE: &str = "basic-agent runs this server, with the data in basic-agent/data. This file keeps another from starting here.\n";
const NOTICE_FILE: &str = "basic-agent.txt";
/// This obstacle is a directory with the notice in it, so that a script which copies the snapshot fails.
pub(crate) const SNAPSHOT: &str = "dump.rdb";
/// The usual images' account.
const USUAL_OWNER: Owner = Owner {
    user: 999,
    group: 999,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Postgres,
    Mysql,
    Redis,
}

/// A server that a node's settings name.
#[derive(Clone, Debug)]
pub struct Server {
    pub kind: Kind,
    pub service: String,
    pub data_dir: PathBuf,
    /// The agent's own copy of Redis's password, which follows the project.
    pub password_file: Option<PathBuf>,
}

/// How a service starts its server.
#[derive(Debug, PartialEq)]
pub enum Start {
    /// The program's name, if it is given, and its arguments.
    Words(Option<String>, Vec<String>),
    /// One simple command of a shell.
    Shell(String),
}

impl Kind {
    pub fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Postgres => &["postgres"],
            Self::Mysql => &["mariadbd", "mysqld"],
            Self::Redis => &["redis-server", "valkey-server"],
        }
    }

    /// Where clients in its container look for its socket.
    pub fn sockets(self) -> &'static [&'static str] {
        match self {
            Self::Postgres => &["/var/run/postgresql/.s.PGSQL.5432"],
            Self::Mysql => &["/var/run/mysqld/mysqld.sock"],
            Self::Redis => &[],
        }
    }

    /// With a file of each of these names in its directory, the image's entry script or its server fails.
    pub fn obstacles(self) -> &'static [&'static str] {
        match self {
            Self::Postgres => &[NOTICE_FILE],
            Self::Mysql => &["mysql"],
            Self::Redis => &[SNAPSHOT, "appendonlydir"],
        }
    }

    /// The port that the service's command or variables give, or else the usual one.
    pub fn port(self, service: &Service) -> u16 {
        let (variable, usual) = match self {
            Self::Postgres => ("PGPORT", 5432),
            Self::Mysql => ("MYSQL_TCP_PORT", 3306),
            Self::Redis => ("", 6379),
        };
        let command = service.command.clone().unwrap_or_default().join(" ");
        let words = Vec::from_iter(command.split([' ', '=']));
        let named = words
            .windows(2)
            .rfind(|pair| matches!(pair[0], "--port" | "port" | "-p"));
        let given = named
            .map(|pair| pair[1])
            .or_else(|| service.environment.get(variable)?.as_deref());
        given.and_then(|port| port.parse().ok()).unwrap_or(usual)
    }

    /// Reads a command as the usual images' entry scripts do. `None` if it runs anything but the server.
    pub fn start(self, service: &Service, image_command: &[String]) -> Option<Start> {
        // An entrypoint of the project's own takes the place of the image's command too.
        let own = service.entrypoint.as_deref();
        let command = service
            .command
            .as_deref()
            .or(own.is_none().then_some(image_command));
        self.read(&[own.unwrap_or_default(), command.unwrap_or_default()].concat())
    }

    pub(crate) fn read(self, words: &[String]) -> Option<Start> {
        let (first, rest) = words.split_first()?;
        let name = first.rsplit('/').next()?;
        match rest {
            _ if first.starts_with('-') || first.ends_with(".conf") => {
                Some(Start::Words(None, words.to_vec()))
            }
            _ if self.programs().contains(&name) => {
                Some(Start::Words(Some(name.to_owned()), rest.to_vec()))
            }
            [option, script] if matches!(name, "sh" | "bash") && option == "-c" => {
                let script = script.trim().trim_start_matches("exec ");
                let program = script.split_whitespace().next()?.rsplit('/').next()?;
                let is_simple = !script.contains([';', '&', '|', '<', '>', '\n']);
                (is_simple && self.programs().contains(&program))
                    .then(|| Start::Shell(script.to_owned()))
            }
            _ => None,
        }
    }
}

impl Server {
    /// That of `[database]` comes first, then the further database servers, and Redis last.
    pub fn all(settings: &Config) -> Vec<Self> {
        let Some(compose) = &settings.compose else {
            return Vec::new();
        };
        let first =
            (compose.database.as_ref()).and_then(|service| Self::of_database(service, settings));
        let further = (compose.databases.keys()).filter_map(|name| Self::further(settings, name));
        let redis = compose.redis.as_ref().zip(settings.redis.as_ref());
        let redis = redis.map(|(service, redis)| Self {
            kind: Kind::Redis,
            service: service.clone(),
            data_dir: redis.data_dir.clone(),
            password_file: (redis.password_file.clone())
                .filter(|file| file.starts_with(&settings.node.data_dir)),
        });
        first.into_iter().chain(further).chain(redis).collect()
    }

    /// `settings` are those in which the service's server is `[database]`.
    fn of_database(service: &str, settings: &Config) -> Option<Self> {
        let endpoint = settings.database.endpoint();
        let kind = if endpoint.is_some_and(|endpoint| endpoint.is_postgres) {
            Kind::Postgres
        } else {
            Kind::Mysql
        };
        Some(Self {
            kind,
            service: service.to_owned(),
            data_dir: settings.database.server.as_ref()?.data_dir.clone(),
            password_file: None,
        })
    }

    /// The server of `[databases.NAME]`, if it runs from an image.
    pub fn further(settings: &Config, name: &str) -> Option<Self> {
        let service = settings.compose.as_ref()?.databases.get(name)?;
        Self::of_database(service, &settings.further_database(name)?)
    }

    /// The directory in which the container had the data, unless the agent keeps it elsewhere.
    pub fn former_directory(&self) -> Option<&Path> {
        self.data_dir
            .ancestors()
            .nth(2)
            .filter(|_| self.data_dir.ends_with(SUBDIRECTORY))
    }

    /// Creates the data directory, and moves the content of `from` there. An interrupted attempt can be repeated. No
    /// server may be running. It blocks.
    pub fn receive_data(&self, image: &Image, from: Option<&Path>) -> io::Result<()> {
        // The server must not be root, because only its files are confined.
        let found = from
            .and_then(|path| paths::metadata(path).ok())
            .map(|metadata| Owner::of(&metadata));
        let owner = found
            .filter(|owner| owner.user != 0)
            .unwrap_or_else(|| account_in(image));
        if !self.data_dir.exists() {
            paths::create_dir_all_for(&self.data_dir, Some(owner))?;
            let target = paths::directory(&self.data_dir, Intent::Write)?;
            fs::set_permissions(
                target.pinned(),
                std::os::unix::fs::PermissionsExt::from_mode(0o700),
            )?;
        }
        if let Some(from) = from.filter(|path| path.is_dir()) {
            self.move_data(from, owner)?;
        }
        let Some(former) = self.former_directory() else {
            return Ok(());
        };
        let former = paths::directory(former, Intent::Write)?;
        // The server's user must be able to pass through it.
        lchown(former.join("."), Some(owner.user), Some(owner.group))?;
        for name in self.kind.obstacles() {
            let mut path = former.join(name);
            if *name == SNAPSHOT && !path.is_file() {
                paths::create_dir_all(&path, 0o755)?;
                path.push(NOTICE_FILE);
            }
            paths::write(path, NOTICE, 0o644)?;
        }
        Ok(())
    }

    /// Fails if the data is where the image's own server has it, as after `return_data`.
    pub fn check_is_taken_over(&self) -> io::Result<()> {
        let Some(former) = self.former_directory() else {
            return Ok(());
        };
        let signs = self.kind.obstacles().iter().chain(&["PG_VERSION"]);
        let mut signs = signs.map(|name| former.join(name));
        if self.data_dir.exists() || !signs.any(|sign| sign.exists() && !is_obstacle(&sign)) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the service {} has its data in {}, outside the agent's care; disable the agent, or set a cluster up anew with `init --detect`",
            self.service,
            former.display()
        )))
    }

    /// Undoes [`Server::receive_data`]. No server may be running. It blocks.
    pub(crate) fn return_data(&self) -> io::Result<()> {
        let Some(former) = self.former_directory().filter(|_| self.data_dir.exists()) else {
            return Ok(());
        };
        let source = paths::directory(&self.data_dir, Intent::Write)?;
        let target = paths::directory(former, Intent::Write)?;
        for name in self.kind.obstacles() {
            let path = target.join(name);
            if is_obstacle(&path) {
                fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path))?;
            }
        }
        let names = paths::names(source.pinned())?;
        if let Some(name) = names.iter().find(|name| target.join(name).exists()) {
            let path = former.join(name);
            let message = format!("{} is in the way of the data; move it away", path.display());
            return Err(io::Error::other(message));
        }
        for name in names {
            if name == "basic-agent.json"
                || name == "basic-agent-settings.json"
                || name == "basic-agent-offset.json"
            {
                fs::remove_file(source.join(name))?;
            } else {
                fs::rename(source.join(&name), target.join(&name))?;
            }
        }
        fs::remove_dir(target.join(SUBDIRECTORY))?;
        // It stays if it has a saved copy of the data.
        let _ = fs::remove_dir(target.join("basic-agent"));
        basic_os::atomic::sync_directory(target.path())
    }

    fn move_data(&self, from: &Path, owner: Owner) -> io::Result<()> {
        let source = paths::directory(from, Intent::Write)?;
        let target = paths::directory(&self.data_dir, Intent::Write)?;
        let mut names = paths::names(source.pinned())?;
        names.retain(|name| {
            name != "basic-agent" && name != "lost+found" && !is_obstacle(&source.join(name))
        });
        if names.is_empty() {
            return Ok(());
        } else if self.data_dir.join("basic-agent.json").exists() {
            let message = format!(
                "{} has new files beside the agent's data; move them away",
                from.display()
            );
            return Err(io::Error::other(message));
        }
        let mut mv = Program::new("mv");
        mv.args(["--no-clobber", "--"])
            .args(names)
            .arg(target.path());
        mv.directory(source.pinned()).run()?;
        // A server that a shell has started was root, whoever owns its directory.
        let mut chown = Program::new("chown");
        let owner = format!("{}:{}", owner.user, owner.group);
        chown.args(["-RhP", "--from=0", &owner, "."]);
        chown.directory(target.pinned()).run()?;
        basic_os::atomic::sync_directory(target.path())?;
        basic_os::atomic::sync_directory(source.path())
    }
}

fn is_obstacle(path: &Path) -> bool {
    let is_notice = |path: &Path| {
        path.symlink_metadata()
            .is_ok_and(|metadata| metadata.len() == NOTICE.len() as u64)
            && paths::read(path).is_ok_and(|content| content == NOTICE.as_bytes())
    };
    is_notice(path) || path.ends_with(SNAPSHOT) && is_notice(&path.join(NOTICE_FILE))
}

/// The account that an image has for its server.
fn account_in(image: &Image) -> Owner {
    let accounts = fs::read_to_string(image.root().join("etc/passwd")).unwrap_or_default();
    let found = accounts
        .lines()
        .find_map(|line| match Vec::from_iter(line.split(':'))[..] {
            [
                "postgres" | "mysql" | "redis" | "valkey",
                _,
                user,
                group,
                ..,
            ] => Some(Owner {
                user: user.parse().ok()?,
                group: group.parse().ok()?,
            }),
            _ => None,
        });
    found.filter(|owner| owner.user != 0).unwrap_or(USUAL_OWNER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(command: &[&str]) -> Service {
        serde_json::from_value(serde_json::json!({ "command": command })).unwrap()
    }

    #[test]
    fn a_command_is_read_as_the_entry_scripts_do() {
        let start = |kind: Kind, command: &[&str]| kind.start(&service(command), &[]);
        let words = |name: Option<&str>, rest: &[&str]| {
            Some(Start::Words(
                name.map(str::to_owned),
                rest.iter().map(|word| (*word).to_owned()).collect(),
            ))
        };
        assert_eq!(
            start(Kind::Postgres, &["-c", "a=b"]),
            words(None, &["-c", "a=b"])
        );
        assert_eq!(
            start(Kind::Mysql, &["/usr/sbin/mysqld", "-v"]),
            words(Some("mysqld"), &["-v"])
        );
        assert_eq!(
            start(Kind::Redis, &["/etc/redis.conf"]),
            words(None, &["/etc/redis.conf"])
        );
        let script = "redis-server --requirepass \"$A\"";
        assert_eq!(
            start(Kind::Redis, &["sh", "-c", &format!("exec {script}")]),
            Some(Start::Shell(script.into()))
        );
        assert_eq!(
            start(Kind::Redis, &["sh", "-c", "redis-server; rm x"]),
            None
        );
        assert_eq!(start(Kind::Redis, &["/opt/run.sh"]), None);
        assert_eq!(
            Kind::Postgres.start(&Service::default(), &["postgres".into()]),
            words(Some("postgres"), &[])
        );

        assert_eq!(Kind::Postgres.port(&service(&["-c", "port=5433"])), 5433);
        assert_eq!(
            Kind::Redis.port(&service(&["redis-server", "--port", "7000"])),
            7000
        );
        assert_eq!(Kind::Mysql.port(&service(&[])), 3306);
    }

    #[test]
    fn a_snapshot_cannot_be_copied_from_its_old_place_until_it_returns() {
        let volume = tempfile::tempdir().unwrap();
        let snapshot = volume.path().join(SNAPSHOT);
        fs::write(&snapshot, "keys").unwrap();
        let server = Server {
            kind: Kind::Redis,
            service: "redis".into(),
            data_dir: volume.path().join(SUBDIRECTORY),
            password_file: None,
        };
        for _ in 0..2 {
            server
                .receive_data(&Image::default(), server.former_directory())
                .unwrap();
            assert!(snapshot.exists() && fs::read(&snapshot).is_err());
            server.check_is_taken_over().unwrap();
        }
        fs::write(server.data_dir.join("basic-agent.json"), "{}").unwrap();
        for _ in 0..2 {
            server.return_data().unwrap();
            assert_eq!(paths::names(volume.path()).unwrap(), [SNAPSHOT]);
            assert_eq!(fs::read_to_string(&snapshot).unwrap(), "keys");
            assert!(server.check_is_taken_over().is_err());
        }
    }

    #[test]
    fn data_moves_once_and_leaves_an_obstacle() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir(volume.path().join("mysql")).unwrap();
        fs::write(volume.path().join("mysql/db.frm"), "tables").unwrap();
        let server = Server {
            kind: Kind::Mysql,
            service: "db".into(),
            data_dir: volume.path().join(SUBDIRECTORY),
            password_file: None,
        };
        for _ in 0..2 {
            server
                .receive_data(&Image::default(), server.former_directory())
                .unwrap();
            assert_eq!(
                fs::read_to_string(server.data_dir.join("mysql/db.frm")).unwrap(),
                "tables"
            );
            assert_eq!(
                fs::read_to_string(volume.path().join("mysql")).unwrap(),
                NOTICE
            );
            assert_ne!(Owner::of(&server.data_dir.metadata().unwrap()).user, 0);
        }
    }
}
