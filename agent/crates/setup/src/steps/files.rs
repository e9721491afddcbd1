//! The steps on files and directories.

use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;
use serde::{Deserialize, Serialize};

use super::{Action, Reason, Role};
use crate::configure::edits::{self, Edit};
use crate::error::{Result, refuse};
use crate::host::{Access, DirectoryOwner, Host};

/// Marks a crontab line that a job has replaced.
pub(crate) const CRONTAB_PREFIX: &str = "#basic-agent job: ";

/// A file's text, with its owner and mode.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) text: String,
    pub(crate) access: Access,
}

/// Creates, replaces or deletes a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WriteFile {
    pub(crate) path: PathBuf,
    /// `None` deletes it. The journal leaves this out, because it may be a secret.
    #[serde(skip)]
    pub(crate) content: Option<Saved>,
    pub(crate) before: Option<Saved>,
    /// The directories that it lacks, the innermost first.
    pub(crate) created: Vec<PathBuf>,
    /// Follows "write PATH" in the plan. A file without one is not listed.
    pub(crate) purpose: Option<String>,
    /// The command that makes a change take effect, if it takes one.
    pub(crate) reload: Vec<String>,
    /// It belongs to the node, as its settings and secrets do, and not to the host.
    pub(crate) is_nodes: bool,
}

/// Adds lines to a file that others write to as well.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppendText {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    pub(crate) existed: bool,
    pub(crate) purpose: String,
    pub(crate) reload: Vec<String>,
}

/// Creates a directory for the app's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CreateDirectory {
    /// It and the missing ones above it, the innermost first.
    pub(crate) created: Vec<PathBuf>,
    pub(crate) owner: Option<(u32, u32)>,
    pub(crate) mode: Option<u32>,
}

/// Changes who may use a directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetAccess {
    pub(crate) path: PathBuf,
    pub(crate) access: Access,
    pub(crate) before: Access,
}

/// Makes a missing or empty directory the agent's data directory. A failure deletes all that is in it then.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClaimDirectory {
    pub(crate) path: PathBuf,
    pub(crate) existed: bool,
}

/// Makes room for new data in a directory, and keeps the old.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetAside {
    pub(crate) directory: PathBuf,
    /// Where the old data goes. `None` if the directory does not exist.
    pub(crate) saved: Option<PathBuf>,
    /// Where the new data goes after a failure. `None` deletes it.
    pub(crate) failed: Option<PathBuf>,
}

/// Does nothing. Its undo moves the node's settings and data out of the way of a later set-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Retire {
    pub(crate) path: PathBuf,
    pub(crate) kept: PathBuf,
    /// The jobs that the kept settings lose, because their crontab lines are the truth again.
    #[serde(default)]
    pub(crate) without_jobs: Vec<String>,
}

/// Comments out a crontab line that has become a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CommentOut {
    pub(crate) file: PathBuf,
    /// Counted from 1.
    pub(crate) number: usize,
    pub(crate) text: String,
}

/// Does nothing. Its undo gives cron a job whose crontab line only another host had.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WriteCrontab {
    pub(crate) job: String,
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl std::fmt::Debug for Saved {
    /// The text may be a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes, {:?}", self.text.len(), self.access)
    }
}

impl Saved {
    /// `None` if the file does not exist.
    pub(crate) fn read(host: &mut dyn Host, path: &Path) -> Result<Option<Self>> {
        let Some((content, access)) = host.read(path)? else {
            return Ok(None);
        };
        let text = String::from_utf8(content).map_err(|_| {
            let what = format!(
                "{} is not UTF-8 text, so it could not be restored",
                path.display()
            );
            refuse(what, "move it away")
        })?;
        Ok(Some(Self { text, access }))
    }
}

impl WriteFile {
    fn put(&self, host: &mut dyn Host, content: Option<&Saved>) -> Result<()> {
        match content {
            Some(Saved { text, access }) => host.write(&self.path, text.as_bytes(), *access),
            None => host.remove(&self.path),
        }
    }
}

impl Action for WriteFile {
    fn describe(&self) -> Vec<String> {
        let line = |purpose| format!("write {}{purpose}", self.path.display());
        self.purpose.iter().map(line).collect()
    }

    fn describe_undo(&self, _: Role) -> Vec<String> {
        let verb = if self.before.is_some() {
            "restore"
        } else {
            "delete"
        };
        vec![format!("{verb} {}", self.path.display())]
    }

    fn check(&self, host: &mut dyn Host) -> Result<()> {
        if Saved::read(host, &self.path)? == self.before {
            return Ok(());
        }
        let what = format!("{} has changed meanwhile", self.path.display());
        Err(refuse(what, "repeat the command"))
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        if let Some((directory, content)) = self.created.first().zip(self.content.as_ref()) {
            let owner = if content.access == Access::PRIVATE {
                DirectoryOwner::Private
            } else {
                DirectoryOwner::Public
            };
            host.create_directory(directory, owner)?;
        }
        self.put(host, self.content.as_ref())?;
        reload(host, &self.reload)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        // A failed recovery moves the whole data directory away.
        if host.look(directory_of(&self.path))?.is_some() {
            self.put(host, self.before.as_ref())?;
        }
        self.created.iter().try_for_each(|it| host.remove(it))?;
        reload(host, &self.reload).map(|()| Vec::new())
    }
}

impl Action for AppendText {
    fn describe(&self) -> Vec<String> {
        vec![format!("write {}{}", self.path.display(), self.purpose)]
    }

    fn describe_undo(&self, _: Role) -> Vec<String> {
        vec![format!(
            "remove the agent's lines from {}",
            self.path.display()
        )]
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        let (mut content, access) = host
            .read(&self.path)?
            .unwrap_or((Vec::new(), Access::PUBLIC));
        content.extend(self.text.as_bytes());
        host.create_directory(directory_of(&self.path), DirectoryOwner::Public)?;
        host.write(&self.path, &content, access)?;
        reload(host, &self.reload)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        if let Some(Saved { text, access }) = Saved::read(host, &self.path)? {
            let rest = text.replacen(&self.text, "", 1);
            if rest.is_empty() && !self.existed {
                host.remove(&self.path)?;
            } else if rest != text {
                host.write(&self.path, rest.as_bytes(), access)?;
            }
        }
        reload(host, &self.reload).map(|()| Vec::new())
    }
}

impl Action for CreateDirectory {
    fn describe(&self) -> Vec<String> {
        let line = |path: &PathBuf| format!("create {}", path.display());
        self.created.first().map(line).into_iter().collect()
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        let owner = DirectoryOwner::App(self.owner, self.mode);
        let create = |path: &PathBuf| host.create_directory(path, owner);
        self.created.first().map_or(Ok(()), create)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        self.created.iter().try_for_each(|it| host.remove(it))?;
        Ok(Vec::new())
    }
}

impl Action for SetAccess {
    fn describe(&self) -> Vec<String> {
        let owner = if self.access.owner == self.before.owner {
            ""
        } else {
            ", and the cluster's user and group"
        };
        vec![format!(
            "give {} the mode {:04o}{owner}, so that the same accounts reach the app's files as in the cluster",
            self.path.display(),
            self.access.mode
        )]
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        host.set_access(&self.path, self.access)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        host.set_access(&self.path, self.before)?;
        Ok(Vec::new())
    }
}

impl Action for ClaimDirectory {
    fn check(&self, host: &mut dyn Host) -> Result<()> {
        if host.list(&self.path)?.is_empty() {
            return Ok(());
        }
        let what = format!("{} is no longer empty", self.path.display());
        Err(refuse(what, "repeat the command"))
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        host.create_directory(&self.path, DirectoryOwner::Private)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        host.clear(&self.path)?;
        if !self.existed {
            host.remove(&self.path)?;
        }
        Ok(Vec::new())
    }
}

impl Action for SetAside {
    fn describe(&self) -> Vec<String> {
        let directory = self.directory.display();
        let line = |saved: &PathBuf| format!("set {directory} aside, as {}", saved.display());
        self.saved.iter().map(line).collect()
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        let moving = |saved: &PathBuf| host.move_aside(&self.directory, saved);
        self.saved.as_ref().map_or(Ok(()), moving)
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        if let Some(saved) = &self.saved
            && host.look(saved)?.is_none()
        {
            // The directory has its old data.
            return Ok(Vec::new());
        }
        let mut notes = Vec::new();
        if let Some(failed) = &self.failed
            && host.look(&self.directory)?.is_some()
        {
            host.rename(&self.directory, failed)?;
            notes.push(format!("kept: {}", failed.display()));
        }
        host.clear(&self.directory)?;
        host.remove(&self.directory)?;
        if let Some(saved) = &self.saved {
            host.rename(saved, &self.directory)?;
        }
        Ok(notes)
    }
}

impl Action for Retire {
    fn describe_undo(&self, _: Role) -> Vec<String> {
        vec![format!(
            "move {} to {}",
            self.path.display(),
            self.kept.display()
        )]
    }

    fn apply(&self, _: &mut dyn Host) -> Result<()> {
        Ok(())
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        if self.without_jobs.is_empty() {
            if host.look(&self.path)?.is_some() {
                host.rename(&self.path, &self.kept)?;
            }
        } else if let Some(Saved { text, access }) = Saved::read(host, &self.path)? {
            let mut settings = edits::parse(&text)?;
            let removals = self
                .without_jobs
                .iter()
                .map(|name| Edit::unset(vec!["jobs".to_owned(), name.clone()]));
            edits::apply(&mut settings, &Vec::from_iter(removals))?;
            host.write(&self.kept, settings.to_string().as_bytes(), access)?;
            host.remove(&self.path)?;
        }
        Ok(Vec::new())
    }
}

impl CommentOut {
    fn place(&self) -> String {
        format!("{}:{}", self.file.display(), self.number)
    }

    /// A crontab's comments may be in any encoding.
    pub(crate) fn lines_of(host: &mut dyn Host, file: &Path) -> Result<Vec<String>> {
        let (content, _) = host.read(file)?.unzip();
        let content = content.unwrap_or_default();
        Ok(String::from_utf8_lossy(&content)
            .lines()
            .map(str::to_owned)
            .collect())
    }
}

impl Action for CommentOut {
    fn describe(&self) -> Vec<String> {
        vec![format!("comment out {}; a job replaces it", self.place())]
    }

    fn describe_undo(&self, role: Role) -> Vec<String> {
        vec![match role {
            Role::Writer => format!("make the crontab line {} run again", self.place()),
            Role::Standby => format!("leave the crontab line {} commented out", self.place()),
        }]
    }

    fn by_hand(&self) -> Vec<String> {
        vec![format!("# comment out {}", self.place())]
    }

    fn check(&self, host: &mut dyn Host) -> Result<()> {
        if Self::lines_of(host, &self.file)?.get(self.number - 1) == Some(&self.text) {
            return Ok(());
        }
        let what = format!("the crontab line {} has changed meanwhile", self.place());
        Err(refuse(what, "repeat the command"))
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        self.check(host)?;
        host.set_commented(&self.file, self.number, true)?;
        let commented = format!("{CRONTAB_PREFIX}{}", self.text);
        if Self::lines_of(host, &self.file)?.contains(&commented) {
            return Ok(());
        }
        Err(crate::Error::Failed(format!(
            "the crontab line {} is still active",
            self.place()
        )))
    }

    /// Lines may have been added above it since.
    fn undo(&self, host: &mut dyn Host, reason: Reason) -> Result<Vec<String>> {
        if reason == Reason::STANDBY {
            return Ok(Vec::new());
        }
        let commented = format!("{CRONTAB_PREFIX}{}", self.text);
        let lines = Self::lines_of(host, &self.file)?;
        if let Some(index) = lines.iter().position(|it| *it == commented) {
            host.set_commented(&self.file, index + 1, false)?;
        }
        Ok(Vec::new())
    }
}

impl Action for WriteCrontab {
    fn describe_undo(&self, _: Role) -> Vec<String> {
        vec![format!(
            "write {}, so that cron runs the job {}",
            self.path.display(),
            self.job
        )]
    }

    fn apply(&self, _: &mut dyn Host) -> Result<()> {
        Ok(())
    }

    /// The file is private, because the job's variables may hold secrets.
    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        host.create_directory(directory_of(&self.path), DirectoryOwner::Public)?;
        host.write(&self.path, self.text.as_bytes(), Access::PRIVATE)?;
        Ok(Vec::new())
    }
}

fn reload(host: &mut dyn Host, words: &[String]) -> Result<()> {
    if words.is_empty() {
        return Ok(());
    }
    host.reload(words)
}
