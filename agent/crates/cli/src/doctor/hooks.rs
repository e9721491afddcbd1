//! Checks that the event hook command is executable.
//!
//! The webhook is not tested, because it would treat the request as an event.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::Subject;
use super::report::Check;

const NAME: &str = "events command";

/// `None` if no command is configured.
pub(super) fn examine(subject: &Subject) -> Option<Check> {
    let program = subject.config.events.command.words().first()?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    Some(evaluate(program, &path))
}

fn evaluate(program: &str, path: &OsStr) -> Check {
    let found = if program.contains('/') {
        is_program(Path::new(program))
    } else {
        std::env::split_paths(path).any(|directory| is_program(&directory.join(program)))
    };
    if found {
        Check::ok(NAME, format!("{program} is executable"))
    } else {
        Check::failure(
            NAME,
            format!("{program} is not executable: events would not be delivered"),
            "correct [events] command, or make the file executable",
        )
    }
}

fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn a_hook_program_must_be_executable_at_its_path_or_in_the_search_path() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("notify");
        fs::write(&file, "#!/bin/sh\n").unwrap();
        let by_path = file.to_str().unwrap();
        let path = directory.path().as_os_str();
        let verdicts = || [by_path, "notify"].map(|program| evaluate(program, path).verdict);
        assert_eq!(verdicts(), [Verdict::Failure; 2], "not executable");
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(verdicts(), [Verdict::Ok; 2]);
        assert_eq!(evaluate("notify", OsStr::new("")).verdict, Verdict::Failure);
        let directory = directory.path().to_str().unwrap();
        assert_eq!(evaluate(directory, path).verdict, Verdict::Failure);
    }
}
