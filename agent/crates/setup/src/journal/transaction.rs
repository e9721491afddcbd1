//! One command's hold on the journal of this machine.
//!
//! Before the first change, a shell is started in a process group of its own. It waits on a pipe, and undoes the pending
//! steps if that closes without a word. So an error, Ctrl-C, a lost terminal and SIGKILL all end the same way. After a
//! power cut the journal stays, and the operator decides.

use std::fs::{self, File};
use std::io::{self, PipeWriter, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Child;

use basic_os::atomic::directory_of;
use basic_os::program::Program;

use super::{Journal, SERVICE_JOURNAL, Undone};
use crate::error::{Error, Result, about, refuse};
use crate::host::Work;
use crate::host::real::RealHost;
use crate::node::quoted;
use crate::steps::Entry;

/// The guardian's standard output is the lock, which it holds as descriptor 3 until it is done.
const GUARDIAN: &str = r#"trap '' HUP INT TERM PIPE
exec 3>&1 1>&2
read -r line && exit 0
[ -O "$1" ] || exit 0
cd / && exec "$0" undo-setup "$1"
"#;

/// Dropping this undoes the changes, unless they were committed.
pub struct Transaction {
    pub(crate) journal: Journal,
    lock: File,
    guardian: Option<Guardian>,
}

struct Guardian {
    process: Child,
    pipe: PipeWriter,
}

impl Transaction {
    /// Waits for another set-up to end. Refuses after one that a power cut has interrupted, whose node may be in use.
    pub fn open(configuration: &Path, is_service: bool) -> Result<Self> {
        let this = Self::open_any(configuration, is_service)?;
        if this.journal.pending.is_some() {
            let journal = quoted(&this.journal.path);
            let next = format!(
                "if that node works, delete {journal}. Otherwise undo it with `basic-agent undo-setup {journal}`, which deletes the agent's data"
            );
            return Err(refuse("an earlier set-up was interrupted", next));
        }
        Ok(this)
    }

    /// Like [`Transaction::open`], whatever is pending.
    pub(crate) fn open_any(configuration: &Path, is_service: bool) -> Result<Self> {
        let path = if is_service {
            PathBuf::from(SERVICE_JOURNAL)
        } else {
            configuration.with_added_extension("journal")
        };
        let directory = directory_of(&path);
        let locked = fs::create_dir_all(directory).and_then(|()| File::open(directory));
        let lock = locked
            .and_then(|lock| lock.lock().map(|()| lock))
            .map_err(about(directory))?;
        // Earlier versions kept a shell script in place of the journal.
        let script = path.with_extension("undo");
        if script.symlink_metadata().is_ok() {
            let script = quoted(&script);
            let next = format!(
                "if that node works, delete {script}. Otherwise undo it with `sh {script}`, which deletes the agent's data"
            );
            return Err(refuse("an earlier set-up was interrupted", next));
        }
        Ok(Self {
            journal: Journal::load(&mut RealHost::default(), &path)?,
            lock,
            guardian: None,
        })
    }

    /// Applies steps. `work` is what their tasks need.
    pub(crate) fn run(&mut self, entries: &[Entry], work: Option<Work<'_>>) -> Result<()> {
        self.guard()?;
        let hold = self.guardian.as_ref().map(|it| &it.pipe);
        let mut host = RealHost { hold, work };
        self.journal.run(&mut host, entries)
    }

    /// Keeps the changes.
    pub(crate) fn commit(&mut self) -> Result<()> {
        self.journal.commit(&mut RealHost::default())
    }

    /// Undoes the pending steps, and ends this process's responsibility for them.
    pub(crate) fn undo(&mut self) -> Undone {
        let hold = self.guardian.as_ref().map(|it| &it.pipe);
        let undone = self.journal.undo(&mut RealHost { hold, work: None });
        if let Some(Guardian {
            mut process,
            mut pipe,
        }) = self.guardian.take()
        {
            // If the guardian has been killed, there is nobody to tell or to wait for.
            let _ = pipe.write_all(b"done\n");
            drop(pipe);
            let _ = process.wait();
        }
        undone
    }

    /// Starts the guardian, unless it runs.
    pub(crate) fn guard(&mut self) -> Result<()> {
        let start = || {
            let (reader, pipe) = io::pipe()?;
            let mut shell = Program::new("sh").command();
            shell.args(["-c", GUARDIAN]).arg(std::env::current_exe()?);
            shell.arg(&self.journal.path).process_group(0);
            let process = shell.stdin(reader).stdout(self.lock.try_clone()?).spawn()?;
            Ok(Guardian { process, pipe })
        };
        if self.guardian.is_none() {
            self.guardian = Some(start().map_err(about(&self.journal.path))?);
        }
        Ok(())
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if self.guardian.is_some() && self.journal.pending.is_some() {
            // It is reported on standard error.
            let _ = report(|| self.undo());
        } else if self.guardian.is_some() {
            self.undo();
        }
    }
}

/// `undo-setup`: undoes what is pending in a journal. The guardian runs it, and holds the lock meanwhile.
pub fn undo_interrupted(path: &Path) -> Result<()> {
    let mut host = RealHost::default();
    let mut journal = Journal::load(&mut host, path)?;
    if journal.pending.is_none() {
        return Ok(());
    }
    report(|| journal.undo(&mut host))
}

/// The terminal may be gone, which must not end the work.
fn report(undo: impl FnOnce() -> Undone) -> Result<()> {
    let say = |line: &str| drop(writeln!(io::stderr(), "{line}"));
    say("undoing the set-up");
    let Undone { notes, failures } = undo();
    notes.iter().for_each(|note| say(note));
    if failures.is_empty() {
        say("the set-up is undone");
        return Ok(());
    }
    for failure in &failures {
        say(&format!("not undone: {}", failure.with_causes()));
    }
    say("correct the cause, and run `sudo basic-agent uninstall` to undo the rest");
    Err(Error::Failed("the set-up is not undone".to_owned()))
}
