//! Turns a job that has come from a crontab line back into a crontab, for a host that never had that line.

use basic_agent_app::syntax::parse_env;
use basic_agent_config::JobSettings;

use crate::error::{Result, about, refuse};
use crate::node::line;

/// The set-up puts this before the command of a crontab line.
const SCRIPT_PREFIX: &str = "umask 022; ";

/// A job with a schedule.
#[derive(Debug, Default)]
pub(super) struct ScheduledJob {
    pub(super) name: String,
    /// The command of the crontab line that it has come from, without cron's escapes.
    pub(super) command: Option<String>,
    /// A file for `/etc/cron.d` that runs it, if it has come from a crontab line and cron can still express it.
    pub(super) crontab: Option<String>,
}

impl ScheduledJob {
    /// `None` for a job without a schedule.
    pub(super) fn of(name: &str, job: &JobSettings) -> Result<Option<Self>> {
        let Some(schedule) = &job.schedule else {
            return Ok(None);
        };
        let words = job.command.words();
        let script = words.last();
        let command = script.and_then(|script| script.strip_prefix(SCRIPT_PREFIX));
        let mut text = None;
        if let (Some(command), [shell, _, _], Some(user)) = (command, words, &job.process.user) {
            let mut variables = variables_of(job)?;
            variables.retain(|(name, _)| name != "SHELL" && name != "CRON_TZ");
            variables.push(("SHELL".to_owned(), shell.clone()));
            variables.push(("CRON_TZ".to_owned(), job.time_zone.to_string()));
            let command = match &job.process.working_dir {
                Some(directory) => {
                    let change = line(&["cd", &directory.to_string_lossy()]);
                    format!("{change} || exit; {command}")
                }
                None => command.to_owned(),
            };
            text = crontab(&variables, &schedule.to_string(), user, &command);
        }
        Ok(Some(Self {
            name: name.to_owned(),
            command: command.map(str::to_owned),
            crontab: text,
        }))
    }
}

fn variables_of(job: &JobSettings) -> Result<Vec<(String, String)>> {
    let Some(file) = &job.process.environment_file else {
        return Ok(Vec::new());
    };
    // A file that is gone must not keep the host from being given back. cron has variables of its own.
    let content = basic_os::paths::if_present(std::fs::read(file)).map_err(about(file))?;
    parse_env(&content.unwrap_or_default()).map_err(|error| {
        let what = format!("{} is invalid: {error}", file.display());
        refuse(what, "correct that file, and repeat the command")
    })
}

/// `None` if cron could not read the schedule or a variable.
fn crontab(
    variables: &[(String, String)],
    schedule: &str,
    user: &str,
    command: &str,
) -> Option<String> {
    let mut text =
        "# `basic-agent uninstall` has written this file from one of the cluster's jobs.\n"
            .to_owned();
    for (name, value) in variables {
        let quote = ['"', '\'']
            .into_iter()
            .find(|quote| !value.contains(*quote));
        let quote = quote.filter(|_| !value.contains('\n'))?;
        text += &format!("{name}={quote}{value}{quote}\n");
    }
    is_for_cron(schedule).then(|| format!("{text}{schedule} {user} {}\n", escaped(command)))
}

/// A job's schedule may also have seconds, or symbols such as `L` and `#`. cron ignores a file with such a line.
fn is_for_cron(schedule: &str) -> bool {
    let is_value = |part: &str| {
        let is_name = part.len() == 3 && part.chars().all(|c| c.is_ascii_alphabetic());
        is_name || part.chars().all(|c| c.is_ascii_digit())
    };
    schedule.starts_with('@')
        || schedule.split_whitespace().count() == 5
            && schedule.split([' ', '*', ',', '-', '/']).all(is_value)
}

/// cron ends a command at a `%` without a backslash. It has no escape for a line break or for `\%`, so the shell
/// decodes a command that has those.
fn escaped(command: &str) -> String {
    if !command.contains('\n') && !command.contains(r"\%") {
        return command.replace('%', r"\%");
    }
    let encoded = command
        .replace('\\', r"\0134")
        .replace('\n', r"\0012")
        .replace('\'', r"\0047")
        .replace('%', r"\0045");
    format!(r#"eval "$(printf '\%b' '{encoded}')""#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crontab_has_the_variables_the_schedule_and_the_user() {
        let variables =
            [("A", "a \"b\""), ("B", "")].map(|(name, value)| (name.into(), value.into()));
        let text = crontab(&variables, "*/5 1-3 * JUL wed", "shop", "date +%F").unwrap();
        assert_eq!(
            Vec::from_iter(text.lines().skip(1)),
            ["A='a \"b\"'", "B=\"\"", r"*/5 1-3 * JUL wed shop date +\%F"]
        );
    }

    #[test]
    fn nothing_is_written_that_cron_would_ignore() {
        for schedule in ["0 0 L * *", "0 0 * * 5#2", "*/5 * * * * *"] {
            assert_eq!(crontab(&[], schedule, "shop", "true"), None, "{schedule}");
        }
        let variables = [("A".to_owned(), "two\nlines".to_owned())];
        assert_eq!(crontab(&variables, "@daily", "shop", "true"), None);
    }

    #[test]
    fn the_shell_gets_the_command_of_the_job() {
        for (command, expected) in [
            ("printf '%s' 5%", "5%"),
            (r"printf '%s' 'a\%'", r"a\%"),
            ("printf '%s\\n' 'a\nb' | { cat\n}", "a\nb\n"),
        ] {
            let line = escaped(command);
            assert!(!line.replace(r"\%", "").contains(['%', '\n']), "{line}");
            let mut shell = basic_os::program::Program::new("sh").command();
            let output = shell.arg("-c").arg(line.replace(r"\%", "%")).output();
            assert_eq!(output.unwrap().stdout, expected.as_bytes(), "{line}");
        }
    }
}
