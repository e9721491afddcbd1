//! Undoes a set-up that fails or is interrupted.
//!
//! Before each change, the shell command that reverts it is added to a script. A shell in a process group of its own
//! waits for this process to close a pipe, and then runs the script unless it was deleted. So one mechanism covers an
//! error, a lost terminal and SIGKILL. After a power cut the script stays, and the operator decides.

use std::fs::{self, File};
use std::io::{self, PipeWriter};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use basic_os::atomic::{replace, sync_parent};
use basic_os::paths;
use basic_os::program::Program;

use crate::error::{Result, about, refuse};
use crate::node::quoted;
use crate::systemd::service;

/// The script of `--service` is in a directory that only root can write to.
const SERVICE_SCRIPT: &str = "/var/lib/basic-agent.undo";
/// The guardian's standard output is the lock, which it holds as descriptor 3 until it is done.
const GUARDIAN: &str = r#"trap '' HUP INT TERM PIPE
exec 3>&1 1>&2
read -r line
[ -O "$0" ] || exit 0
echo "undoing the set-up"
cd / && . "$0"
echo "the set-up is undone"
"#;

/// Dropping this undoes the changes, unless `commit` was called.
pub struct Undo {
    script: PathBuf,
    /// The newest first.
    commands: String,
    pipe: Option<PipeWriter>,
    guardian: Child,
}

impl Undo {
    /// Waits for another set-up to end. Refuses after one that a power cut has interrupted, whose node may be in use.
    pub fn open(configuration: &Path, is_service: bool) -> Result<Self> {
        let script = if is_service {
            PathBuf::from(SERVICE_SCRIPT)
        } else {
            configuration.with_added_extension("undo")
        };
        let directory = script.parent().unwrap_or(&script);
        let locked = fs::create_dir_all(directory).and_then(|()| File::open(directory));
        let lock = locked
            .and_then(|lock| lock.lock().map(|()| lock))
            .map_err(about(directory))?;
        if script.symlink_metadata().is_ok() {
            let script = quoted(&script);
            let next = format!(
                "if that node works, delete {script}. Otherwise undo it with `sh {script}`, which deletes the agent's data"
            );
            return Err(refuse("an earlier set-up was interrupted", next));
        }
        Self::guard(&script, &lock).map_err(about(&script))
    }

    fn guard(script: &Path, lock: &File) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let mut shell = Program::new("sh").command();
        shell.args(["-c", GUARDIAN]).arg(script).process_group(0);
        Ok(Self {
            guardian: shell.stdin(reader).stdout(lock.try_clone()?).spawn()?,
            script: script.to_owned(),
            commands: format!("rm -f {}\n", quoted(script)),
            pipe: Some(writer),
        })
    }

    /// Adds a shell command, which must do no harm if the change was never made.
    pub(crate) fn push(&mut self, command: String) -> Result<()> {
        self.commands = format!("{command}\n{}", self.commands);
        replace(&self.script, self.commands.as_bytes()).map_err(about(&self.script))
    }

    /// Prepares for a file to be replaced or created.
    pub(crate) fn preserve(&mut self, file: &Path) -> Result<()> {
        if !file.exists() {
            return self.push(format!("rm -f {}", quoted(file)));
        }
        let old = file.with_added_extension("old");
        let copied = paths::read(file).and_then(|content| replace(&old, &content));
        copied.map_err(about(&old))?;
        self.push(format!("cp {} {}", quoted(&old), quoted(file)))
    }

    /// Runs a command that reads no input. It holds the pipe, so nothing is undone while it runs.
    pub(crate) fn run(&self, words: &[&str]) -> Result<()> {
        let input = self.hold().map_err(about(&self.script))?;
        service::run_with(words, input)?;
        Ok(())
    }

    /// Nothing is undone while a process has this open.
    pub(crate) fn hold(&self) -> io::Result<Stdio> {
        let pipe = self.pipe.as_ref().map(PipeWriter::try_clone).transpose()?;
        Ok(pipe.map_or_else(Stdio::null, Stdio::from))
    }

    /// Keeps the changes.
    pub(crate) fn commit(self) -> Result<()> {
        let removed = fs::remove_file(&self.script).and_then(|()| sync_parent(&self.script));
        removed.map_err(about(&self.script))
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        self.pipe = None;
        let _ = self.guardian.wait();
    }
}

/// Words as a shell command.
pub(crate) fn line(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quoted(word.as_ref().as_ref()))).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_undone_in_reverse_unless_they_are_committed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.toml");
        let log = directory.path().join("it's $x");
        let begin = || {
            let mut undo = Undo::open(&file, false).unwrap();
            for word in ["first", ""] {
                undo.push(format!(
                    "{} >>{}",
                    line(&["printf", "<%s>", word]),
                    quoted(&log)
                ))
                .unwrap();
            }
            undo
        };
        begin().commit().unwrap();
        assert!(!log.exists());
        drop(begin());
        assert_eq!(fs::read_to_string(&log).unwrap(), "<><first>");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_script_that_was_left_behind_is_not_run() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.toml");
        fs::write(&file, "").unwrap();
        fs::write(
            directory.path().join("a.toml.undo"),
            format!("rm {}", quoted(&file)),
        )
        .unwrap();
        let error = Undo::open(&file, false).err().unwrap();
        assert!(error.to_string().contains("a.toml.undo") && file.exists());
    }
}
