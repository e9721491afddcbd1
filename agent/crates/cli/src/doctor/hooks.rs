//! Checks that the event hook command is executable.
//!
//! The webhook is not tested, because it would treat the request as an event.

use basic_os::process::is_executable;

use super::Subject;
use super::report::Check;

const NAME: &str = "events command";

/// `None` if no command is configured.
pub(super) fn examine(subject: &Subject) -> Option<Check> {
    let program = subject.config.events.command.words().first()?;
    Some(evaluate(program))
}

fn evaluate(program: &str) -> Check {
    if is_executable(program) {
        Check::ok(NAME, format!("{program} is executable"))
    } else {
        Check::failure(
            NAME,
            format!("{program} is not executable: events would not be delivered"),
            "correct [events] command, or make the file executable",
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn a_hook_program_must_be_executable_at_its_path_or_in_the_search_path() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("notify");
        fs::write(&file, "#!/bin/sh\n").unwrap();
        let by_path = file.to_str().unwrap();
        assert_eq!(
            evaluate(by_path).verdict,
            Verdict::Failure,
            "not executable"
        );
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(evaluate(by_path).verdict, Verdict::Ok);
        assert_eq!(evaluate("sh").verdict, Verdict::Ok);
        assert_eq!(evaluate("surely-not-installed").verdict, Verdict::Failure);
        let directory = directory.path().to_str().unwrap();
        assert_eq!(evaluate(directory).verdict, Verdict::Failure);
    }
}
