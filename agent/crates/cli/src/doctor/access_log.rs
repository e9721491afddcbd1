//! Checks that the proxy's access log is writable. The agent does not start otherwise.

use std::io;
use std::path::Path;

use rustix::fs::{Access, OFlags, access};

use super::Subject;
use super::report::Check;

const NAME: &str = "access log";

/// `None` if no access log is configured.
pub(super) fn examine(subject: &Subject) -> Option<Check> {
    subject.config.proxy.access_log.as_deref().map(evaluate)
}

/// Checks the path without creating the file.
fn evaluate(path: &Path) -> Check {
    let written = match basic_os::paths::open_with(path, OFlags::WRONLY | OFlags::APPEND, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let directory = path
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty());
            let directory = directory.unwrap_or(Path::new("."));
            access(directory, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
        }
        opened => opened.map(drop),
    };
    match written {
        Ok(()) => Check::ok(NAME, format!("{} is writable", path.display())),
        Err(error) => Check::failure(
            NAME,
            format!("{} cannot be written: {error}", path.display()),
            "create its directory, make it writable by the agent's user, or correct [proxy] access_log",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Verdict;
    use super::*;

    #[test]
    fn the_access_log_check_needs_its_directory_and_creates_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("access.log");
        assert_eq!(evaluate(&file).verdict, Verdict::Ok);
        assert!(!file.exists());
        std::fs::write(&file, "a line\n").unwrap();
        assert_eq!(evaluate(&file).verdict, Verdict::Ok);
        let lost = directory.path().join("nowhere/access.log");
        assert_eq!(evaluate(&lost).verdict, Verdict::Failure);
        assert_eq!(evaluate(directory.path()).verdict, Verdict::Failure);
    }
}
