//! Starts a program of the app, so that neither it nor its variables take effect in a process of root's.
//!
//! Variables such as `LD_PRELOAD` and `PATH` decide which code a process runs. They therefore travel under a prefix,
//! where they mean nothing, to this binary again, as `basic-agent run-as`. That changes its user, restores their names
//! and executes the program in its own place. The values never appear on a command line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::{env, io};

use super::{User, own_binary};
use crate::account::Account;
use crate::credentials::Credentials;
use crate::paths::{self, Intent};
use crate::program::Program;

const PREFIX: &str = "BASIC_AGENT_LAUNCH_";

/// A command of the app's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Launch<'a> {
    /// The program and its arguments. A bare name is looked up in the app's `PATH`, and then in the caller's.
    pub words: &'a [String],
    /// These are added to the caller's variables, and to the user's `HOME`, `USER` and `LOGNAME`.
    pub variables: &'a [(String, String)],
    /// `None` is the caller's own account.
    pub user: Option<&'a User>,
    /// `None` is the caller's working directory.
    pub directory: Option<&'a Path>,
    /// The program is killed when the thread that started it ends.
    pub dies_with_parent: bool,
}

impl Launch<'_> {
    /// The command to run, with any streams, also the terminal. The process that it starts becomes the program. If that
    /// cannot be executed, it exits with 126 or 127, as a shell does.
    pub fn program(&self) -> io::Result<Program> {
        let mut program = Program::new(own_binary()?);
        program.arg("run-as").without_settings();
        if let Some(User(account)) = self.user {
            program.args(["--user", &account.name]);
            program.env(format!("{PREFIX}HOME"), &account.home);
            program.env(format!("{PREFIX}USER"), &account.name);
            program.env(format!("{PREFIX}LOGNAME"), &account.name);
        }
        if let Some(directory) = self.directory {
            // The caller reports this better than an exit code does.
            paths::directory(directory, Intent::Look)?;
            program
                .arg("--directory")
                .arg(std::path::absolute(directory)?);
        }
        for (name, value) in self.variables {
            program.env(format!("{PREFIX}{name}"), value);
        }
        program.args(self.dies_with_parent.then_some("--dies-with-parent"));
        program.arg("--").args(self.words);
        Ok(program)
    }
}

/// The other end of [`Launch::program`]. It returns only if it has failed.
pub fn execute(
    words: &[String],
    user: Option<&str>,
    directory: Option<&Path>,
    dies_with_parent: bool,
) -> io::Error {
    let Some((path, arguments)) = words.split_first() else {
        return io::ErrorKind::InvalidInput.into();
    };
    if let Err(error) = prepare(user, directory, dies_with_parent) {
        return error;
    }
    let variables = Vec::from_iter(env::vars_os().filter_map(restored));
    let exec = |path: &Path| {
        let mut program = Program::new(path);
        program.args(arguments).without_settings();
        program.envs(variables.iter().cloned()).command().exec()
    };
    let own_search = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let error = exec(path.as_ref());
    // The app's `PATH` may have only its own programs, and the command may begin with `sh`.
    let mut candidates = env::split_paths(&own_search).map(|directory| directory.join(path));
    match candidates.find(|candidate| !path.contains('/') && candidate.is_file()) {
        Some(found) if error.kind() == io::ErrorKind::NotFound => exec(&found),
        _ => error,
    }
}

fn prepare(user: Option<&str>, directory: Option<&Path>, dies_with_parent: bool) -> io::Result<()> {
    let parent = rustix::process::getppid();
    // The look-up runs programs, so it comes before the app's directory becomes the working one.
    let credentials = user.map(credentials).transpose()?;
    if let Some(directory) = directory {
        rustix::process::fchdir(paths::directory(directory, Intent::Look)?)?;
    }
    credentials.as_ref().map_or(Ok(()), Credentials::adopt)?;
    // A change of user cancels the signal, so it is set last.
    if dies_with_parent {
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        if rustix::process::getppid() != parent {
            return Err(io::Error::other("the process that started it has ended"));
        }
    }
    Ok(())
}

fn credentials(user: &str) -> io::Result<Credentials> {
    let missing = || io::Error::other(format!("the user {user:?} does not exist on this host"));
    Credentials::find(&Account::find(user)?.ok_or_else(missing)?)
}

fn restored((name, value): (OsString, OsString)) -> Option<(OsString, OsString)> {
    let name = name.as_bytes().strip_prefix(PREFIX.as_bytes())?;
    Some((OsStr::from_bytes(name).to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_apps_variables_have_no_effect_and_no_place_on_the_command_line_until_restored() {
        let variables = [("LD_PRELOAD".to_owned(), "/srv/shop/secret.so".to_owned())];
        let launch = Launch {
            words: &["shop".to_owned()],
            variables: &variables,
            ..Launch::default()
        };
        let program = launch.program().unwrap();
        let words = Vec::from_iter(program.words().skip(1));
        assert_eq!(words, ["run-as", "--", "shop"]);
        let [variable] = program.variables() else {
            panic!("{program:?}");
        };
        assert_eq!(variable.0, "BASIC_AGENT_LAUNCH_LD_PRELOAD");
        let expected = ("LD_PRELOAD".into(), "/srv/shop/secret.so".into());
        assert_eq!(restored(variable.clone()), Some(expected));
        assert_eq!(restored(("PATH".into(), "/bin".into())), None);
    }
}
