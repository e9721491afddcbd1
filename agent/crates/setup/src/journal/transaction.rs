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

use super::{Journal, SERVICE_JOURNAL, Undone, interrupt};
use crate::error::{Error, Result, about, refuse};
use crate::host::Work;
use crate::host::real::RealHost;
use crate::node::quoted;
use crate::steps::{Entry, Reason};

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
        let mut this = Self::open_any(configuration, is_service)?;
        this.require_complete()?;
        this.journal.prune();
        Ok(this)
    }

    /// Fails if a command has not ended.
    pub(crate) fn require_complete(&mut self) -> Result<()> {
        let journal = quoted(&self.journal.path);
        match self.journal.pending.map(|it| it.reason) {
            None => Ok(()),
            // Each file of a change of the settings is whole, and the agent has started with them since.
            Some(_) if self.journal.change.is_some() => self.commit(),
            Some(Reason::Failure) => Err(refuse(
                "an earlier set-up was interrupted",
                format!(
                    "if that node works, delete {journal}. Otherwise undo it with `basic-agent undo-setup {journal}`, which deletes the agent's data"
                ),
            )),
            Some(Reason::Uninstall(_)) => Err(refuse(
                "an earlier `uninstall` has not finished",
                format!("repeat it. If you have finished it by hand, delete {journal}"),
            )),
        }
    }

    /// Undoes the entries from `since` on. If this process dies meanwhile, the guardian goes on.
    pub(crate) fn undo_from(&mut self, since: usize, reason: Reason) -> Result<Undone> {
        self.guard()?;
        self.journal
            .reopen(&mut RealHost::default(), since, reason)?;
        Ok(self.undo())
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
    fn guard(&mut self) -> Result<()> {
        let start = || {
            let (reader, pipe) = io::pipe()?;
            let mut shell = Program::new("sh").command();
            shell.args(["-c", GUARDIAN]).arg(std::env::current_exe()?);
            shell.arg(&self.journal.path).process_group(0);
            let process = shell.stdin(reader).stdout(self.lock.try_clone()?).spawn()?;
            interrupt::wait_for(&process);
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
            let path = self.journal.path.clone();
            let _ = report(&path, || self.undo());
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
        say(
            "nothing is undone, because the changes to this host are complete; `sudo basic-agent status` shows the node's state",
        );
        return Ok(());
    }
    report(path, || journal.undo(&mut host))
}

/// The terminal may be gone, which must not end the work.
fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

fn report(journal: &Path, undo: impl FnOnce() -> Undone) -> Result<()> {
    say("undoing the set-up");
    let Undone {
        steps,
        notes,
        failures,
    } = undo();
    for step in &steps {
        say(&format!("  undone: {step}"));
    }
    notes.iter().for_each(|note| say(note));
    if failures.is_empty() {
        say("the set-up is undone");
        return Ok(());
    }
    for failure in &failures {
        say(&format!("not undone: {}", failure.with_causes()));
    }
    say(&format!(
        "correct the cause, and undo the rest with `basic-agent undo-setup {}`",
        quoted(journal)
    ));
    Err(Error::Failed("the set-up is not undone".to_owned()))
}
