//! The lines of this host's crontabs, as crontab(5) describes them.

use std::path::{Path, PathBuf};

use basic_agent_config::Schedule;
use basic_os::host::files::PathFacts as _;
use basic_os::host::listing::{entries, matching};
use basic_os::host::names::{file_name, has_whole};
use basic_os::host::process::Process;

use super::files::small_text;
use crate::system::cron;

const SPOOLS: [&str; 2] = ["/var/spool/cron/crontabs", "/var/spool/cron"];
/// The directories whose scripts root runs through run-parts or anacron.
const PERIODS: [&str; 4] = ["hourly", "daily", "weekly", "monthly"];
/// Such a line already runs only on the writer.
const GUARD: &str = "database writer --check";

/// The host's cron.
#[derive(Clone, Copy, Debug)]
pub struct Daemon {
    /// It is the Red Hat family's, whose program is `crond`, and not Debian's.
    pub is_cronie: bool,
    /// With `-P`, as on Ubuntu, it sets no `PATH` of its own.
    pub(crate) inherits_path: bool,
}

/// A line that runs a command.
#[derive(Clone, Debug)]
pub struct Line {
    pub file: PathBuf,
    /// Counted from 1.
    pub number: usize,
    /// As in the file. It may hold secrets.
    pub text: String,
    pub user: String,
    /// The variables that the lines above it set.
    pub variables: Vec<(String, String)>,
    /// The error says why it cannot become a job.
    pub task: Result<Task, &'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub schedule: String,
    /// For the shell, without cron's own use of `%`.
    pub command: String,
}

/// All lines that this user can read, unless no cron daemon runs or would at the next boot.
pub fn all() -> Vec<Line> {
    let is_enabled = !matching("/etc/systemd/system/*.wants/cron*.service".as_ref()).is_empty();
    if !is_enabled && !Process::all().iter().any(is_cron) {
        return Vec::new();
    }
    let is_cronie = is_cronie();
    let mut lines = Vec::new();
    for file in [PathBuf::from("/etc/crontab")]
        .into_iter()
        .chain(parts("/etc/cron.d", is_cronie))
    {
        // cron skips a file that others could have written.
        if file
            .stat()
            .is_some_and(|stat| stat.user == 0 && stat.mode & 0o022 == 0)
        {
            lines.extend(parse(&file, &small_text(&file), None));
        }
    }
    for file in SPOOLS.iter().flat_map(|spool| entries(spool.as_ref())) {
        // crontab(1) writes to `tmp.*` first.
        if !file_name(&file).starts_with("tmp.") {
            lines.extend(parse(&file, &small_text(&file), Some(file_name(&file))));
        }
    }
    for file in PERIODS
        .iter()
        .flat_map(|period| parts(&format!("/etc/cron.{period}"), is_cronie))
    {
        lines.push(Line {
            number: 1,
            text: file.display().to_string(),
            user: "root".to_owned(),
            variables: Vec::new(),
            task: Err("it is a script that runs with all others of its directory"),
            file,
        });
    }
    lines.retain(|line| !line.text.contains(GUARD));
    lines
}

/// Ends `validity` when [`all`] may have other lines.
pub(crate) fn follow(validity: &mut basic_os::host::signals::Validity) {
    validity.follow_path("/etc/crontab".as_ref());
    validity.follow_path(cron::PAM_FILE.as_ref());
    let periodic = PERIODS
        .iter()
        .chain(&["d"])
        .map(|period| format!("/etc/cron.{period}"));
    for directory in periodic.chain(SPOOLS.map(str::to_owned)) {
        validity.follow_path(directory.as_ref());
        validity.follow_entries(directory.as_ref(), |_| true);
    }
}

impl Daemon {
    pub fn of_host() -> Self {
        let inherits_path = |process: &Process| process.arguments().iter().any(|word| word == "-P");
        Self {
            is_cronie: is_cronie(),
            inherits_path: Process::all()
                .iter()
                .filter(|process| is_cron(process))
                .any(inherits_path),
        }
    }
}

pub fn is_cronie() -> bool {
    Path::new("/usr/sbin/crond").is_present()
}

fn is_cron(process: &Process) -> bool {
    matches!(&*process.name, "cron" | "crond")
}

impl Line {
    /// Where it is, for messages.
    pub fn place(&self) -> String {
        format!("{}:{}", self.file.display(), self.number)
    }

    /// The last value of a variable.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let found = self.variables.iter().rfind(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Its command and the variables that it uses, in which it may name an app. The others may be another line's.
    pub fn mentions(&self) -> String {
        let is_used = |name: &str| {
            let spellings = [format!("${name}"), format!("${{{name}")];
            name == "HOME"
                || spellings
                    .iter()
                    .any(|spelling| has_whole(&self.text, spelling))
        };
        let used = self.variables.iter().filter(|(name, _)| is_used(name));
        used.fold(self.text.clone(), |text, (_, value)| text + "\n" + value)
    }
}

/// The files of a directory, without those that editors and package managers leave behind.
fn parts(directory: &str, is_cronie: bool) -> Vec<PathBuf> {
    let mut files = entries(directory.as_ref());
    files.retain(|file| is_read(file_name(file), is_cronie));
    files.sort();
    files
}

/// Debian's cron reads only plain names. cronie reads all but the hidden files and the known leftovers.
fn is_read(name: &str, is_cronie: bool) -> bool {
    const LEFTOVERS: [&str; 4] = ["~", ".rpmsave", ".rpmorig", ".rpmnew"];
    if is_cronie {
        !name.starts_with(['.', '#']) && !LEFTOVERS.iter().any(|end| name.ends_with(end))
    } else {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    }
}

/// A crontab without an `owner` is the system's, whose lines name their users.
pub(super) fn parse(file: &Path, text: &str, owner: Option<&str>) -> Vec<Line> {
    let mut variables = Vec::new();
    let mut lines = Vec::new();
    for (index, text) in text.lines().enumerate() {
        let line = text.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        } else if let Some(variable) = variable(line) {
            variables.push(variable);
            continue;
        }
        let count = if line.starts_with('@') { 1 } else { 5 };
        let (times, rest) = split_fields(line, count);
        let (user, command) = match owner {
            Some(owner) => (vec![owner], rest),
            None => split_fields(rest, 1),
        };
        let task = schedule(&times).and_then(|schedule| match command {
            "" => Err("it has no command"),
            _ => Ok(Task {
                schedule,
                command: shell_command(command),
            }),
        });
        // In a malformed line, the user may be among the times.
        let is_name = |word: &&&str| word.len() > 3 && word.starts_with(char::is_alphabetic);
        let misplaced = times
            .iter()
            .find(is_name)
            .filter(|_| task.is_err() && owner.is_none());
        lines.push(Line {
            file: file.to_owned(),
            number: index + 1,
            text: text.to_owned(),
            user: misplaced
                .or(user.first())
                .copied()
                .unwrap_or_default()
                .to_owned(),
            variables: variables.clone(),
            task,
        });
    }
    lines
}

/// cron removes the quotes around a value, and expands nothing in it.
fn variable(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim_end();
    let value = value.trim_start();
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let unquoted = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
    is_name.then(|| (name.to_owned(), value.to_owned()))
}

/// The first `count` words, and the rest.
fn split_fields(mut line: &str, count: usize) -> (Vec<&str>, &str) {
    let mut fields = Vec::new();
    while fields.len() < count && !line.is_empty() {
        let (field, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        fields.push(field);
        line = rest.trim_start();
    }
    (fields, line)
}

fn schedule(times: &[&str]) -> Result<String, &'static str> {
    const MALFORMED: &str = "its schedule cannot be parsed";
    let is_step = |field: &str| field.starts_with("*/");
    let schedule = match *times {
        ["@reboot"] => return Err("it runs at boot, and not on a schedule"),
        ["@midnight"] => "@daily".to_owned(),
        ["@annually"] => "@yearly".to_owned(),
        [name] if name.starts_with('@') => name.to_owned(),
        // cron then wants both fields to match, and a job either.
        [_, _, day, _, weekday]
            if day != "*" && weekday != "*" && (is_step(day) || is_step(weekday)) =>
        {
            return Err("it combines a step with the other field for days");
        }
        [_, _, _, _, _] => times.join(" "),
        _ => return Err(MALFORMED),
    };
    schedule.parse::<Schedule>().map_err(|_| MALFORMED)?;
    Ok(schedule)
}

/// The first `%` without a backslash ends the command. The rest is its input, with a line break for each further one.
fn shell_command(text: &str) -> String {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '%' => parts.push(std::mem::take(&mut part)),
            '\\' => match chars.next() {
                Some('%') => part.push('%'),
                other => part.extend([c].into_iter().chain(other)),
            },
            _ => part.push(c),
        }
    }
    parts.push(part);
    let command = parts.remove(0);
    if parts.is_empty() {
        return command;
    }
    let input = parts.join("\n");
    let input = input
        .strip_suffix('\n')
        .unwrap_or(&input)
        .replace('\'', r"'\''");
    format!("printf '%s\\n' '{input}' | {{ {command}\n}}")
}

#[cfg(test)]
mod tests {
    use basic_os::program::Program;
    use proptest::prelude::*;

    use super::*;

    fn system_line(text: &str) -> Line {
        parse("/etc/cron.d/shop".as_ref(), text, None).remove(0)
    }

    #[test]
    fn a_line_has_its_user_and_the_variables_above_it() {
        let text = "# a\nKEY = \"a b\"\n\n*/5\t* * * mon-fri  shop  A=1 mail  all\nKEY=c\n@midnight root x";
        let lines = parse("/etc/cron.d/shop".as_ref(), text, None);
        let shown = |line: &Line| {
            let Task { schedule, command } = line.task.as_ref().unwrap();
            let key = line.variable("KEY").unwrap();
            format!("{}|{}|{schedule}|{command}|{key}", line.number, line.user)
        };
        let expected = [
            "4|shop|*/5 * * * mon-fri|A=1 mail  all|a b",
            "6|root|@daily|x|c",
        ];
        assert_eq!(Vec::from_iter(lines.iter().map(shown)), expected);

        let own = parse("/x".as_ref(), "@daily shop mail", Some("ann")).remove(0);
        assert_eq!(own.user, "ann");
        assert_eq!(own.task.unwrap().command, "shop mail");
    }

    #[test]
    fn only_cronie_reads_a_file_with_a_dot() {
        let names = ["shop", "shop.cron", "shop~", ".shop", "shop.rpmnew"];
        assert_eq!(
            names.map(|name| is_read(name, true)),
            [true, true, false, false, false]
        );
        assert_eq!(
            names.map(|name| is_read(name, false)),
            [true, false, false, false, false]
        );
    }

    #[test]
    fn a_line_mentions_only_the_variables_that_it_uses() {
        let text =
            "APP=/srv/shop\n@daily root ${APP}/mail\n@daily root $APP/a\n@daily root $APPLE/a";
        let lines = parse("/etc/crontab".as_ref(), text, None);
        let names_app = lines
            .iter()
            .map(|line| line.mentions().contains("/srv/shop"));
        assert_eq!(Vec::from_iter(names_app), [true, true, false]);
    }

    #[test]
    fn a_percent_sign_means_what_it_does_in_cron() {
        for (command, output) in [
            (r"printf '\%s\n' a", "a\n"),
            ("cat; echo end # note%it's%$two", "it's\n$two\nend\n"),
            (r"cat%100\%%", "100%\n"),
        ] {
            let task = system_line(&format!("@daily shop {command}")).task.unwrap();
            assert_eq!(
                Program::new("sh")
                    .args(["-c", &task.command])
                    .run()
                    .unwrap(),
                output
            );
        }
    }

    #[test]
    fn a_line_that_no_job_can_replace_still_has_its_user() {
        for text in [
            "@reboot shop serve",
            "@sometimes shop mail",
            "61 * * * * shop mail",
            "0 8 * * shop mail all",
            "0 8 */2 * 1 shop mail",
            "0 8 * * * shop",
        ] {
            let line = system_line(text);
            assert!(line.task.is_err(), "{text}");
            assert_eq!(line.user, "shop", "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_input_makes_the_parser_panic(text in "[a0-9*/@%=\"' \t\\\\\n梁]{0,80}") {
            parse("/x".as_ref(), &text, None);
        }
    }
}
