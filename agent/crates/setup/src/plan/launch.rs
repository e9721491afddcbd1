//! Finds out how the agent can start and stop the app: by its systemd unit, or else by its command.

use std::collections::BTreeSet;
use std::env;
use std::path::PathBuf;

use basic_agent_config::SHARED_ENVIRONMENT;
use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::app::App;
use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;
use basic_os::host::units::is_user_manager;
use basic_os::host::{names, system};
use toml_edit::Array;

use super::decisions::Plan;
use super::observe::Observed;
use super::{Request, Result, refuse};
pub(crate) use crate::systemd::units::unit_of;

/// The name of `[app] environment_file` in the data directory.
pub(crate) const ENVIRONMENT_FILE: &str = "app.env";
/// The numbers that systemd gives to a unit with `DynamicUser=`. Such an account exists only while its unit runs.
const DYNAMIC_USERS: std::ops::RangeInclusive<u32> = 61_184..=65_519;
/// The umask of the packaged unit.
const SERVICE_UMASK: &str = "0027";
/// Programs that start an app again when it is stopped.
const SUPERVISORS: [&str; 7] = [
    "supervisord",
    "runsv",
    "s6-supervise",
    "circusd",
    "monit",
    "supervise",
    "PM2",
];
/// Programs whose units run more than the app.
const SESSIONS: [&str; 6] = ["sshd", "cron", "atd", "login", "tmux", "Runner."];
/// The beginnings of variables that belong to a login or a service manager.
const SESSION_VARIABLES: [&str; 16] = [
    "BASIC_AGENT_",
    "DBUS_",
    "DISPLAY",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LISTEN_FD",
    "LISTEN_PID",
    "LS_COLORS",
    "NOTIFY_SOCKET",
    "OLDPWD",
    "SHLVL",
    "SSH_",
    "SUDO_",
    "SYSTEMD_",
    "TMUX",
    "XDG_SESSION",
];

/// Lets one command change the unit's environment file on all nodes. Nothing happens to the file until then.
fn share_environment(plan: &mut Plan, unit: &str) -> Result<()> {
    let files = crate::systemd::units::environment_files(unit);
    let [file] = files.as_slice() else {
        return Ok(());
    };
    if !file.is_regular_file() || file.starts_with("/etc/default") {
        return Ok(());
    }
    let mut delivery = toml_edit::Table::new();
    delivery["path"] = toml_edit::value(super::decisions::as_text(file)?);
    delivery["restart"] = toml_edit::value(true);
    plan.table("files")
        .insert(SHARED_ENVIRONMENT, delivery.into());
    let how = format!(
        "`basic-agent config set {SHARED_ENVIRONMENT} FILE` changes it on all nodes, and restarts the app"
    );
    plan.found("secrets", file.display(), how);
    Ok(())
}

pub(super) fn decide(plan: &mut Plan, request: &Request, observed: &Observed) -> Result<()> {
    let main = &observed.app.main;
    let above = |names: &[&str]| {
        main.ancestors()
            .find(|it| names.iter().any(|name| it.name.starts_with(name)))
    };
    if above(&["basic-agent"]).is_some() {
        let next = "give the address of this node's own app with --app";
        return Err(refuse(
            format!("an agent already runs the app, {main}"),
            next,
        ));
    }
    let is_shared = above(&SESSIONS).is_some();
    let own_unit = unit_of(main).filter(|_| !is_shared && !request.has("app.command"));
    let own_unit = own_unit.filter(|unit| request.is_service || !is_user_manager(unit));
    if let Some(unit) = request.unit(None).or(own_unit) {
        if Process::current()
            .and_then(|own| own.user_manager())
            .as_ref()
            == Some(&unit)
        {
            let what = format!("this command runs in {unit}, which it would stop with the app");
            return Err(refuse(
                what,
                "run it directly in an SSH session, without tmux or a desktop",
            ));
        }
        plan.set("app", "unit", &unit);
        let why = match above(&SUPERVISORS) {
            _ if is_user_manager(&unit) => {
                "it runs the user's own systemd, whose units all move with the app".to_owned()
            }
            Some(supervisor) => {
                format!("it runs {supervisor}, whose programs all move with the app")
            }
            None => "the app runs in it".to_owned(),
        };
        plan.found("unit", &unit, why);
        plan.in_unit = Some(main.clone());
        share_environment(plan, &unit)?;
        // The user is set for the jobs, which would otherwise run as root.
        if let Some(account) = &observed.account
            && !DYNAMIC_USERS.contains(&account.user)
        {
            plan.set("app", "user", &account.name);
        }
        return Ok(());
    }
    if let Some(supervisor) = above(&SUPERVISORS) {
        let what = format!("{supervisor} would restart the app on the standbys");
        let next = "let a systemd unit run that supervisor, as after `pm2 startup`, `pm2 save`, `pm2 kill` and a start of the new unit; or give the app a unit of its own";
        return Err(refuse(what, next));
    }
    if let Some(unit) = main
        .user_unit()
        .filter(|unit| Process::current().and_then(|it| it.user_unit()).as_ref() != Some(unit))
    {
        let what = format!("the agent cannot stop {unit}, which is a user's own unit");
        return Err(refuse(
            what,
            "give --service, or disable that unit and start the app by hand",
        ));
    }
    if !request.has("app.command") {
        decide_command(plan, request, main)?;
    }
    if let Some(directory) = main.directory() {
        plan.set_path("app", "working_dir", &directory)?;
    }
    let user = main.user().unwrap_or(0);
    match Account::find(&user.to_string()) {
        Some(account) => plan.set("app", "user", account.name),
        None if user == system::own_user() => {}
        None => {
            return Err(refuse(
                format!("the app's user {user} has no account, so the agent cannot launch it"),
                "create one with useradd --uid",
            ));
        }
    }
    let lines = environment_file(&variables(main));
    plan.keep_secret("app", "environment_file", ENVIRONMENT_FILE, lines)?;
    plan.processes.push(main.clone());
    Ok(())
}

fn decide_command(plan: &mut Plan, request: &Request, main: &Process) -> Result<()> {
    let is_daemon = names::WEB_SERVERS.contains(&&*main.name)
        || main
            .arguments()
            .iter()
            .any(|word| word.starts_with("--daemon"));
    let words = command_of(main).filter(|_| !is_daemon).ok_or_else(|| {
            let what = format!("the command that runs the app in the foreground is unknown: {main} is a daemon, or has replaced its command line");
            refuse(what, "give it after `--`, or the app's systemd unit with --app-unit")
        })?;
    // The arguments may hold secrets.
    let shown = format!(
        "{} with {}",
        words[0],
        basic_agent_config::counted(words.len() - 1, "argument")
    );
    plan.found(
        "command",
        shown,
        "the app runs with it, in no systemd unit of its own",
    );
    // The umask decides who may read the app's new files.
    let inherited = if request.is_service {
        Some(SERVICE_UMASK.to_owned())
    } else {
        Process::current().and_then(|own| own.umask())
    };
    let umask = main
        .umask()
        .filter(|umask| Some(umask) != inherited.as_ref());
    let prefix = umask.map(|umask| {
        [
            "sh".to_owned(),
            "-c".to_owned(),
            format!("umask {umask}; exec \"$0\" \"$@\""),
        ]
    });
    plan.set(
        "app",
        "command",
        Array::from_iter(prefix.into_iter().flatten().chain(words)),
    );
    Ok(())
}

/// The directory of the app's code: where its process works, or else the project that its web server serves.
pub(super) fn directory(app: &App) -> Option<PathBuf> {
    let is_own = |it: &PathBuf| !names::is_shared(it) && !names::is_system(it);
    let projects = app.front.iter().flat_map(|it| it.projects());
    // A supervisor such as pm2 works in `/`. Its children name the directory if they agree.
    let of_children = app
        .family
        .iter()
        .filter_map(Process::directory)
        .filter(is_own);
    let of_children = BTreeSet::from_iter(of_children);
    let agreed = of_children
        .first()
        .filter(|_| of_children.len() == 1)
        .cloned();
    let found = app
        .main
        .directory()
        .into_iter()
        .chain(projects)
        .chain(agreed)
        .find(is_own)?;
    // The kernel names the release to which a link leads now, and the next deployment moves that link.
    let links = found
        .ancestors()
        .skip(1)
        .take(2)
        .map(|it| it.join("current"));
    let mut links = links.filter(|link| link.resolved().is_some_and(|it| it == found));
    Some(links.next().unwrap_or_else(|| found.clone()))
}

/// A process's command line, with an absolute path for the program. `None` if it has overwritten that.
pub(crate) fn command_of(process: &Process) -> Option<Vec<String>> {
    let mut words = process.arguments();
    let program = process.program()?;
    let first = PathBuf::from(words.first()?);
    let search = process
        .environment()
        .into_iter()
        .find(|(name, _)| name == "PATH");
    let directories = match first.components().count() {
        1 => env::split_paths(&search.map_or("/usr/bin".to_owned(), |(_, path)| path)).collect(),
        _ => Vec::from_iter(process.directory()),
    };
    // Links stay, because Python finds its virtual environment by the path that it was started with.
    let mut candidates = directories
        .iter()
        .map(|directory| PathBuf::from_iter(directory.join(&first).components()));
    let found = candidates.find(|path| path.resolved().is_some_and(|it| it == program));
    // A server that has changed its directory can still be found by its program's name.
    let found = found.or_else(|| (first.file_name() == program.file_name()).then_some(program))?;
    words[0] = found.to_str()?.to_owned();
    // A new title is padded with empty words.
    (!words.ends_with(&[String::new(), String::new()])).then_some(words)
}

/// The variables that a process should get again.
pub(crate) fn variables(process: &Process) -> Vec<(String, String)> {
    let is_kept = |name: &str| {
        !matches!(name, "" | "_" | "PWD" | "TERM")
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
            && !SESSION_VARIABLES
                .iter()
                .any(|start| name.starts_with(start))
    };
    let mut variables = process.environment();
    variables.retain(|(name, _)| is_kept(name));
    variables
}

/// The text of an `environment_file`.
pub(super) fn environment_file(variables: &[(String, String)]) -> String {
    let line = |(name, value): &(String, String)| format!("{name}={}\n", quoted(value));
    variables.iter().map(line).collect()
}

fn quoted(value: &str) -> String {
    let escaped = value.replace('\\', r"\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('\n', r"\n").replace('\r', r"\r"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_is_read_back_from_the_environment_file() {
        for value in ["", " a # b ", "$HOME \\n \\", "\"'`", "two\r\nlines\t梁"] {
            let line = format!("NAME={}\n", quoted(value));
            let read = basic_agent_app::syntax::parse_env(line.as_bytes()).unwrap();
            assert_eq!(read, [("NAME".to_owned(), value.to_owned())]);
        }
    }
}
