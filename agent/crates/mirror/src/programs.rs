//! The programs that the agent runs for the app, and the files that their units and commands name. Everything here blocks.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use basic_agent_config::{Config, ProcessOverrides, ServiceLaunch};
use basic_agent_site::renewal::assignments;
use basic_os::host::listing::{entries, matching};
use basic_os::host::names;

use crate::error::{Result, about, run};

pub(crate) const UNIT_DIRECTORY: &str = "/etc/systemd/system";
const PROPERTIES: &str = "WorkingDirectory,ExecStart,ExecStartPre,EnvironmentFiles,User,Group";
/// Services of one project often share such a directory, and open it by a path like `../../configs`.
const SETTINGS_DIRECTORIES: [&str; 4] = ["conf", "config", "configs", "etc"];
/// The unit of such a server starts as root, and these files name the accounts of its workers.
const WORKER_SETTINGS: [&str; 2] = ["/etc/php/*/fpm/pool.d/*.conf", "/etc/uwsgi/apps-enabled/*"];
const SETTINGS_LEVELS: usize = 3;
const SETTINGS_EXTENSIONS: [&str; 8] = [
    "cfg",
    "conf",
    "env",
    "ini",
    "properties",
    "toml",
    "yaml",
    "yml",
];

/// The app, a service or a job.
#[derive(Debug, Default)]
pub(crate) struct Program {
    pub(crate) unit: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) directory: Option<PathBuf>,
    pub(crate) is_job: bool,
    words: Vec<String>,
    environment_files: Vec<PathBuf>,
}

pub(crate) struct Programs {
    pub(crate) app: Program,
    /// The services and the jobs.
    pub(crate) others: Vec<Program>,
}

impl Programs {
    pub(crate) fn find(settings: &Config) -> Result<Self> {
        let process = &settings.process;
        let of_command = |words: &[String], own: &ProcessOverrides| Program {
            user: own.user.clone().or(process.user.clone()),
            directory: own.working_dir.clone().or(process.working_dir.clone()),
            words: words.iter().flat_map(|word| split(word)).collect(),
            environment_files: own
                .environment_file
                .iter()
                .chain(&process.environment_file)
                .cloned()
                .collect(),
            ..Program::default()
        };
        // The commands of a Compose project run in its containers, whose paths and accounts are not the host's.
        let of_command = |words: &[String], own: &ProcessOverrides| match settings.compose {
            Some(_) => Program::default(),
            None => of_command(words, own),
        };
        let app = match &process.unit {
            Some(unit) => Program::of_unit(unit)?,
            None => of_command(
                settings.launch.command.words(),
                &ProcessOverrides::default(),
            ),
        };
        let mut others = Vec::from_iter(settings.jobs.values().map(|job| Program {
            is_job: true,
            ..of_command(job.command.words(), &job.process)
        }));
        for service in settings.services.values() {
            match &service.launch {
                ServiceLaunch::Unit(unit) => others.push(Program::of_unit(unit)?),
                ServiceLaunch::Command(command) => {
                    others.push(of_command(command.words(), &service.process));
                }
                // A container has its program in its image.
                _ => {}
            }
        }
        Ok(Self { app, others })
    }

    /// The users and the groups that they run as.
    pub(crate) fn accounts(&self) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
        let mut users = BTreeSet::from_iter(self.all().filter_map(|program| program.user.clone()));
        let mut groups =
            BTreeSet::from_iter(self.all().filter_map(|program| program.group.clone()));
        let files = WORKER_SETTINGS
            .iter()
            .flat_map(|pattern| matching(pattern.as_ref()));
        // An agent without root runs no unit, and may not read those files.
        for file in files.filter(|file| self.app.unit.is_some() && file.is_file()) {
            let bytes = std::fs::read(&file).map_err(about(&file))?;
            for (key, name) in assignments(&String::from_utf8_lossy(&bytes)) {
                match key {
                    "user" | "listen.owner" | "uid" => users.insert(name),
                    "group" | "listen.group" | "gid" => groups.insert(name),
                    _ => continue,
                };
            }
        }
        Ok((users, groups))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Program> {
        self.others.iter().chain([&self.app])
    }
}

impl Program {
    fn of_unit(unit: &str) -> Result<Self> {
        let service = unit
            .strip_suffix(".timer")
            .map_or(unit.to_owned(), |name| format!("{name}.service"));
        let properties = run(&basic_os::unit::systemctl(&[
            "show",
            "--property",
            PROPERTIES,
            "--",
            &service,
        ]))?;
        Ok(Self {
            unit: Some(unit.to_owned()),
            ..Self::parse(&properties)
        })
    }

    fn parse(properties: &str) -> Self {
        let mut program = Self::default();
        for (name, value) in properties
            .lines()
            .filter_map(|line| line.split_once('='))
            .filter(|(_, value)| !value.is_empty())
        {
            match name {
                "User" => program.user = Some(value.to_owned()),
                "Group" => program.group = Some(value.to_owned()),
                // A directory that may be missing has a prefix.
                "WorkingDirectory" => {
                    program.directory = Some(PathBuf::from(value.trim_start_matches(['!', '-'])))
                        .filter(|path| path.is_absolute());
                }
                "EnvironmentFiles" => program
                    .environment_files
                    .extend(value.rsplit_once(" (").map(|(path, _)| path.into())),
                _ => program.words.extend(
                    value
                        .split(" ; ")
                        .filter_map(|field| field.strip_prefix("argv[]="))
                        .flat_map(split),
                ),
            }
        }
        program
    }

    /// Its existing programs, scripts and settings files, except those of packages in `/usr`.
    pub(crate) fn files(&self) -> BTreeSet<PathBuf> {
        let base = self.directory.as_deref().unwrap_or("/".as_ref());
        let is_input = |path: &PathBuf| {
            path.metadata().is_ok_and(|found| {
                found.is_file()
                    && (found.mode() & 0o100 != 0
                        || names::is_code(path)
                        || is_settings(path)
                        || path.starts_with("/etc"))
            })
        };
        let named = self
            .words
            .iter()
            .map(|word| normalized(&base.join(word)))
            .filter(is_input);
        let variables = self
            .environment_files
            .iter()
            .flat_map(|pattern| matching(pattern));
        let nearby = self
            .settings_directories()
            .into_iter()
            .flat_map(|directory| entries(&directory))
            .filter(|path| is_settings(path) && path.is_file());
        named
            .chain(variables)
            .chain(nearby)
            .filter(|path| path.is_absolute() && !is_packaged(path) && !path.starts_with("/run"))
            .collect()
    }

    /// The programs, scripts and settings files that it names, and that this host lacks.
    pub(crate) fn missing_files(&self) -> impl Iterator<Item = PathBuf> {
        let base = self.directory.as_deref().unwrap_or("/".as_ref());
        let is_input = |(position, path): &(usize, PathBuf)| {
            *position == 0
                || names::is_code(path)
                || is_settings(path)
                || path.starts_with("/usr/local")
        };
        let named = self
            .words
            .iter()
            .map(move |word| normalized(&base.join(word)))
            .enumerate()
            .filter(is_input)
            .map(|(_, path)| path);
        named
            .chain(self.environment_files.iter().cloned())
            .filter(|path| !is_packaged(path) && !path.exists())
    }

    /// The existing directories in which it may look for its settings.
    pub(crate) fn settings_directories(&self) -> Vec<PathBuf> {
        let Some(directory) = self
            .directory
            .as_ref()
            .filter(|path| !names::is_shared(path) && !names::is_system(path))
        else {
            return Vec::new();
        };
        let above = directory
            .ancestors()
            .take(SETTINGS_LEVELS)
            .filter(|path| path.parent().is_some());
        let usual = above.flat_map(|path| SETTINGS_DIRECTORIES.map(|name| path.join(name)));
        usual
            .chain([directory.clone()])
            .filter(|path| path.is_dir())
            .collect()
    }
}

pub(crate) fn is_settings(path: &Path) -> bool {
    names::file_name(path) == ".env"
        || path
            .extension()
            .is_some_and(|own| SETTINGS_EXTENSIONS.iter().any(|known| own == *known))
}

/// Whether only the package manager puts files there.
pub(crate) fn is_packaged(path: &Path) -> bool {
    let is_in = |trees: &[&str]| trees.iter().any(|tree| path.starts_with(tree));
    is_in(&[
        "/usr",
        "/bin",
        "/sbin",
        "/lib",
        "/lib64",
        "/snap",
        "/etc/init.d",
    ]) && !is_in(&["/usr/local", "/usr/share/nginx/html"])
}

/// Removes `.` and `..` without a look at the disk.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}

/// The pieces of a command line or a shell script that may be paths.
fn split(text: &str) -> impl Iterator<Item = String> {
    text.split([' ', '=', ';', '"', '\''])
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_unit_leads_to_its_script_and_its_settings_but_not_to_its_output() {
        let top = tempfile::tempdir().unwrap();
        let inputs = [
            "configs/config.yaml",
            "duo/side/main.py",
            "flags.toml",
            "variables",
        ];
        for name in inputs.iter().chain(&["duo/side/report.csv"]) {
            let path = top.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let root = top.path().display();
        let program = Program::parse(&format!(
            "ExecStart={{ path=/bin/sh ; argv[]=/bin/sh main.py --flags=../../flags.toml report.csv ; pid=0 }}\n\
             EnvironmentFiles={root}/variables (ignore_errors=no)\nWorkingDirectory=!{root}/duo/side\nUser=duo\nGroup=\n"
        ));
        assert_eq!(
            program.files(),
            inputs.map(|name| top.path().join(name)).into()
        );
        assert_eq!(
            (program.user.as_deref(), program.group.as_deref()),
            (Some("duo"), None)
        );
        let script = top.path().join(inputs[1]);
        fs::remove_file(&script).unwrap();
        assert_eq!(Vec::from_iter(program.missing_files()), [script]);
    }
}
