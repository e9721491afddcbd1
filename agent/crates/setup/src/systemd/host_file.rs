//! A file that a set-up wants the host to have.

use std::fs;
use std::path::{Path, PathBuf};

use basic_os::atomic::directory_of;
use basic_os::paths;

use crate::apply::facts::Facts;
use crate::error::{Result, about};
use crate::host::Access;
use crate::steps::{AppendText, Saved, Step, Task, WriteFile};

#[derive(Clone, Debug)]
pub(crate) struct HostFile {
    pub(crate) path: PathBuf,
    pub(crate) content: Content,
    /// Follows "write PATH" in the plan. A file without one is not listed.
    pub(crate) purpose: Option<String>,
    /// The command that makes a change take effect, if it takes one.
    pub(crate) reload: Vec<String>,
    /// It belongs to the node, as its settings and secrets do, and not to the host.
    pub(crate) is_nodes: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Content {
    Whole(Saved),
    /// Lines at the end of whatever else the file has.
    Appended(String),
    /// The running program.
    OwnBinary,
    /// The file is to be deleted.
    Nothing,
}

impl HostFile {
    /// A file of the host's, which everybody may read.
    pub(crate) fn new(path: impl Into<PathBuf>, text: impl Into<String>, purpose: &str) -> Self {
        Self {
            path: path.into(),
            content: Content::Whole(Saved {
                text: text.into(),
                access: Access::PUBLIC,
            }),
            purpose: Some(format!(", {purpose}")),
            reload: Vec::new(),
            is_nodes: false,
        }
    }

    /// A private file of the node's.
    pub(crate) fn of_node(path: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            content: Content::Whole(Saved {
                text: text.into(),
                access: Access::PRIVATE,
            }),
            purpose: None,
            reload: Vec::new(),
            is_nodes: true,
        }
    }

    /// `None` if the host has it already.
    pub(crate) fn unless_present(self) -> Result<Option<Self>> {
        let is_present = match &self.content {
            Content::Whole(wanted) => read(&self.path)?.as_ref() == Some(&wanted.text),
            _ => false,
        };
        Ok((!is_present).then_some(self))
    }

    /// The step that writes it. `facts` must cover it.
    pub(crate) fn step(&self, facts: &Facts) -> Step {
        let path = self.path.clone();
        let before = facts.files.get(&path).cloned();
        match &self.content {
            Content::Whole(_) | Content::Nothing => Step::WriteFile(WriteFile {
                created: facts.missing(directory_of(&path)),
                path,
                content: match &self.content {
                    Content::Whole(content) => Some(content.clone()),
                    _ => None,
                },
                before,
                purpose: self.purpose.clone(),
                reload: self.reload.clone(),
                is_nodes: self.is_nodes,
            }),
            Content::Appended(text) => Step::AppendText(AppendText {
                path,
                text: text.clone(),
                existed: before.is_some(),
                purpose: self.purpose.clone().unwrap_or_default(),
                reload: self.reload.clone(),
            }),
            Content::OwnBinary => Step::Task(Task::InstallBinary { path }),
        }
    }
}

/// `None` if the file does not exist.
pub(crate) fn read(path: impl AsRef<Path>) -> Result<Option<String>> {
    let path = path.as_ref();
    paths::if_present(fs::read_to_string(path)).map_err(about(path))
}
