//! Decides whether a unit, a crontab line or a process belongs to the app, by its account and by what it names.

use std::path::{Path, PathBuf};

use basic_agent_config::{AppUrl, ComposeConfig};
use basic_os::host::files::PathFacts as _;

use super::account::Account;
use super::app::{App, Usage};
use super::crontab::Line;
use super::files::small_text;
use super::roots::{WEB_ACCOUNTS, program_names};
use super::units::Unit;
use basic_os::host::names::{self, file_name};
use basic_os::host::units;

/// Programs that deploy or look after one host, which every host needs for itself.
const HOST_TOOLS: [&str; 8] = [
    "acme.sh",
    "borg",
    "certbot",
    "git",
    "logrotate",
    "restic",
    "rsync",
    "systemctl",
];
const DATABASE_SCHEMES: [&str; 3] = ["postgres", "mysql", "mariadb"];
const CONTAINER_TOOLS: [&str; 4] = ["docker", "docker-compose", "podman", "podman-compose"];
const DUMP_TOOLS: [&str; 4] = ["mariadb-dump", "mysqldump", "pg_dump", "pg_dumpall"];
const SCRIPTS_MAX: usize = 4;

/// What identifies an app.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// The name and the number of its account, unless that is root.
    users: Vec<String>,
    /// The names and numbers of the accounts that only it and its services have.
    own_users: Vec<String>,
    /// Its programs, their directories and its files of variables.
    pub programs: Vec<PathBuf>,
    /// Its databases as URLs end, such as `127.0.0.1:5432/shop`, or as paths.
    pub databases: Vec<String>,
    /// What a URL of it has, such as `127.0.0.1:8080`.
    hosts: Vec<String>,
    /// The app's own unit.
    pub unit: Option<String>,
}

/// Why something belongs to the app, or may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    Certain(String),
    Possible(String),
}

impl Marks {
    /// Those of an app that is not running.
    pub fn recorded(account: Option<&Account>, programs: Vec<PathBuf>, unit: Option<&str>) -> Self {
        let account = account.filter(|account| account.user != 0);
        let users = account.map(|account| vec![account.name.clone(), account.user.to_string()]);
        // An account that is named after the app is no person's, even with a shell.
        let stem = unit.map(|unit| unit.trim_end_matches(".service"));
        let is_own = account.is_some_and(|account| {
            (account.is_for_service || stem == Some(account.name.as_str()))
                && !WEB_ACCOUNTS.contains(&&*account.name)
        });
        Self {
            own_users: users.clone().filter(|_| is_own).unwrap_or_default(),
            users: users.unwrap_or_default(),
            programs,
            unit: unit.map(str::to_owned),
            ..Self::default()
        }
    }

    /// Those of a running app. `unit` is the one that runs it.
    pub fn of(app: &App, account: Option<&Account>, url: &AppUrl, unit: Option<&str>) -> Self {
        let mut marks = Self::recorded(account, programs(app, unit), unit);
        let values = app.main.environment().into_iter().map(|(_, value)| value);
        let values = values.chain(app.main.arguments());
        marks.databases = values.filter_map(|value| database_in(&value)).collect();
        if let Some(address) = url.host_port() {
            let port = if address.port() == 80 {
                "/".to_owned()
            } else {
                format!(":{}", address.port())
            };
            marks.hosts = ["localhost", "127.0.0.1"]
                .map(|host| format!("{host}{port}"))
                .into();
        }
        marks
            .hosts
            .extend(app.front.iter().flat_map(|front| front.names.clone()));
        marks
    }

    /// Adds the code and the account of a sibling service, whose tasks are the app's too.
    pub fn include(&mut self, service: &App, unit: &str) {
        let account = Account::find(&service.user().to_string());
        let other = Self::recorded(account.as_ref(), programs(service, Some(unit)), Some(unit));
        self.programs.extend(other.programs);
        self.own_users.extend(other.own_users);
    }

    pub fn weigh_line(&self, line: &Line) -> Option<Evidence> {
        self.weigh(&line.user, &line.mentions())
    }

    /// `None` also for the app's own unit.
    pub fn weigh_unit(&self, unit: &Unit) -> Option<Evidence> {
        match &self.unit {
            Some(own) if *own == unit.name => None,
            Some(own) if unit.needs.contains(own) => {
                Some(Evidence::Certain("it needs the app's unit".to_owned()))
            }
            _ => self.weigh(&unit.user, &unit.mentions),
        }
    }

    /// Whether it is the name or the number of the app's account.
    pub fn is_user(&self, user: &str) -> bool {
        self.users.iter().any(|known| known == user)
    }

    /// Weighs a command that runs as `user`, with the scripts that it names.
    pub fn weigh(&self, user: &str, command: &str) -> Option<Evidence> {
        let scripts =
            paths_in(command).filter(|path| is_script(path) && self.program_at(path).is_none());
        let scripts = scripts.take(SCRIPTS_MAX).map(small_text);
        let text = scripts.fold(command.to_owned(), |text, script| text + "\n" + &script);
        let has_word = |wanted: &&str| words(&text).any(|word| file_name(word.as_ref()) == *wanted);
        let is_named = |database: &String| names::has_whole(&text, database);
        let why = if let Some(program) = paths_in(&text).find_map(|path| self.program_at(path)) {
            format!("it names {}", program.display())
        } else if self.own_users.iter().any(|own| own == user) {
            "it runs as the app's own user".to_owned()
        } else if self.databases.iter().any(is_named) {
            "it names the app's database".to_owned()
        } else if ["curl", "wget"].iter().any(has_word)
            && self.hosts.iter().any(|host| text.contains(host))
        {
            return Some(Evidence::Possible(
                "it sends requests to the app".to_owned(),
            ));
        } else {
            let why = "it runs as the app's user, as others may";
            return self
                .is_user(user)
                .then(|| Evidence::Possible(why.to_owned()));
        };
        let tool = HOST_TOOLS
            .iter()
            .find(|tool| has_word(tool) && !self.is_user(tool));
        Some(match tool {
            Some(tool) => Evidence::Possible(format!("{why}, but every host may need its {tool}")),
            None => Evidence::Certain(why),
        })
    }

    /// The app's program or directory that a path is in, also through a link such as `current`.
    fn program_at(&self, path: &Path) -> Option<&PathBuf> {
        let resolved = path.resolved().unwrap_or_default();
        let mut programs = self.programs.iter();
        programs.find(|program| path.starts_with(program) || resolved.starts_with(program))
    }
}

/// Whether a command, or a script that it names, dumps a database server.
pub fn dumps_database(command: &str) -> bool {
    words(&with_scripts(command)).any(|word| DUMP_TOOLS.contains(&file_name(word.as_ref())))
}

/// Whether a command, or a script that it names, runs a program in a container of the project. A dump does not count.
pub fn runs_in_project(command: &str, project: &ComposeConfig) -> bool {
    let text = with_scripts(command);
    let has_any =
        |wanted: &[&str]| words(&text).any(|word| wanted.contains(&file_name(word.as_ref())));
    let name = (project.name.as_deref()).unwrap_or(file_name(&project.directory));
    let is_own_name = |word: &str| {
        let rest = word.strip_prefix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '_']))
    };
    has_any(&CONTAINER_TOOLS)
        && has_any(&["exec", "run"])
        && !has_any(&DUMP_TOOLS)
        && (paths_in(&text).any(|path| path.starts_with(&project.directory))
            || words(&text).any(is_own_name))
}

fn with_scripts(command: &str) -> String {
    let scripts = paths_in(command).filter(|path| is_script(path));
    let scripts = scripts.take(SCRIPTS_MAX).map(small_text);
    scripts.fold(command.to_owned(), |text, script| text + "\n" + &script)
}

/// The absolute paths in a command.
pub fn paths_in(text: &str) -> impl Iterator<Item = &Path> {
    let is_path = |word: &&str| word.starts_with('/') && !word.starts_with("//");
    words(text).filter(is_path).map(Path::new)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "\"'`;&|()<>=:,?".contains(c))
}

fn programs(app: &App, unit: Option<&str>) -> Vec<PathBuf> {
    let called = program_names(app, &Usage::default());
    let directory = app.main.directory().unwrap_or_default();
    let mut programs = vec![directory.clone()];
    programs.extend(app.front.iter().flat_map(|front| front.projects()));
    for word in app.main.arguments().iter().skip(1) {
        let script = directory.join(word);
        if names::is_code(&script) && script.is_regular_file() {
            programs.extend(script.ancestors().take(2).map(Path::to_owned));
        }
    }
    programs.retain(|program| {
        program.is_absolute() && !names::is_shared(program) && !names::is_system(program)
    });
    // Other apps may share a program of the system, such as uWSGI, unless the app is named after it.
    programs.extend(app.main.program().filter(|program| {
        let name = file_name(program);
        let is_own = !names::is_system(program)
            || unit.and_then(|unit| unit.strip_suffix(".service")) == Some(name);
        is_own
            && called.iter().any(|command| command == name)
            && !names::WEB_SERVERS.contains(&name)
    }));
    let files = unit.map(units::environment_files).unwrap_or_default();
    let is_general = |file: &PathBuf| ["environment", "locale"].contains(&file_name(file));
    programs.extend(files.into_iter().filter(|file| !is_general(file)));
    let resolved = Vec::from_iter(programs.iter().filter_map(|program| program.resolved()));
    programs.extend(resolved);
    programs.sort();
    programs.dedup();
    programs
}

/// The server and the database of a URL, without its login.
fn database_in(value: &str) -> Option<String> {
    let (scheme, rest) = value.split_once("://")?;
    let location = rest.rsplit('@').next()?.split('?').next()?;
    let has_name = location
        .split_once('/')
        .is_some_and(|(_, name)| !name.is_empty());
    let is_database = DATABASE_SCHEMES.iter().any(|known| scheme.contains(known));
    (is_database && has_name).then(|| location.to_owned())
}

/// A SQLite file, which consists of whole pages, must never count: closing it would release this process's locks.
fn is_script(path: &Path) -> bool {
    let is_runnable = |mode: u32| {
        mode & 0o111 != 0 || path.extension().is_some_and(|extension| extension == "sh")
    };
    let is_installed = [
        "/bin",
        "/sbin",
        "/lib",
        "/usr/bin",
        "/usr/sbin",
        "/usr/lib",
        "/usr/libexec",
        "/usr/share",
    ];
    !is_installed
        .iter()
        .any(|directory| path.starts_with(directory))
        && path.is_regular_file()
        && path
            .stat()
            .is_some_and(|stat| is_runnable(stat.mode) && !stat.size.is_multiple_of(512))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn marks(has_own_account: bool) -> Marks {
        Marks {
            users: vec!["shop".to_owned()],
            own_users: Vec::from_iter(has_own_account.then(|| "shop".to_owned())),
            programs: vec!["/srv/shop".into()],
            databases: Vec::from_iter(database_in("postgresql+psycopg://u:p@db:5432/shop?a=b")),
            hosts: vec!["localhost:8080".to_owned()],
            unit: None,
        }
    }

    fn verdict(marks: &Marks, user: &str, command: &str) -> &'static str {
        match marks.weigh(user, command) {
            Some(Evidence::Certain(_)) => "certain",
            Some(Evidence::Possible(_)) => "possible",
            None => "no",
        }
    }

    #[test]
    fn a_command_belongs_to_the_app_by_its_code_its_database_or_an_account_of_its_own() {
        for (user, command, expected) in [
            ("root", "cd '/srv/shop' && ./mail", "certain"),
            ("root", "mail --root=/srv/shop/x", "certain"),
            ("root", "/srv/shop2/mail", "no"),
            ("other", "URL=postgres://a:b@db:5432/shop mail", "certain"),
            ("other", "URL=postgres://a:b@db:5432/shopping mail", "no"),
            ("shop", "/srv/blog/mail", "possible"),
            ("root", "curl http://localhost:8080/cron", "possible"),
            ("root", "cd /srv/shop; git pull", "possible"),
            ("root", "certbot renew", "no"),
        ] {
            assert_eq!(verdict(&marks(false), user, command), expected, "{command}");
        }
        assert_eq!(verdict(&marks(true), "shop", "mail"), "certain");
    }

    #[test]
    fn a_dump_is_found_by_its_program_also_in_a_script() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("nightly.sh");
        fs::write(&script, "/usr/bin/mysqldump shop >/var/backups/shop.sql\n").unwrap();
        assert!(dumps_database(&format!("sh {}", script.display())));
        assert!(dumps_database("pg_dump shop|gzip >/var/backups/shop.gz"));
        assert!(!dumps_database("rm /var/backups/pg_dump.log"));
    }

    #[test]
    fn the_code_is_also_found_in_a_script_and_behind_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        fs::create_dir(root.join("42")).unwrap();
        symlink("42", root.join("current")).unwrap();
        let script = root.join("mail.sh");
        fs::write(&script, format!("cd {}/current\n", root.display())).unwrap();
        let marks = Marks::recorded(None, vec![root.join("42")], None);
        assert_eq!(
            verdict(&marks, "root", &format!("sh {}", script.display())),
            "certain"
        );
    }
}
