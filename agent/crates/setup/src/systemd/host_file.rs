//! A file of the host's that the service needs, with the command that takes it back.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use basic_os::{atomic, paths};

use super::service::run;
use crate::error::{Result, about};
use crate::node::quoted;
use crate::undo::{Undo, line};

#[derive(Debug)]
pub(crate) struct HostFile {
    pub(super) path: PathBuf,
    pub(super) content: Content,
    /// Completes "write PATH, ...".
    pub(super) purpose: &'static str,
    /// The command that makes a change take effect, if it takes one.
    pub(super) reload: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Content {
    Text(String),
    /// The running program.
    OwnBinary,
}

impl HostFile {
    pub(super) fn new(
        path: impl Into<PathBuf>,
        text: impl Into<String>,
        purpose: &'static str,
    ) -> Self {
        Self {
            path: path.into(),
            content: Content::Text(text.into()),
            purpose,
            reload: Vec::new(),
        }
    }

    /// `None` if the host has it already.
    pub(super) fn unless_present(self) -> Result<Option<Self>> {
        let is_present = match &self.content {
            Content::Text(text) => read(&self.path)?.as_ref() == Some(text),
            Content::OwnBinary => false,
        };
        Ok((!is_present).then_some(self))
    }

    pub(crate) fn describe(&self) -> String {
        format!("write {}, {}", self.path.display(), self.purpose)
    }

    pub(super) fn write(&self, undo: Option<&mut Undo>) -> Result<()> {
        if let Some(undo) = undo {
            undo.push(self.reversal()?)?;
        }
        self.replace().map_err(about(&self.path))?;
        if !self.reload.is_empty() {
            run(&Vec::from_iter(self.reload.iter().map(String::as_str)))?;
        }
        Ok(())
    }

    fn reversal(&self) -> Result<String> {
        let path = quoted(&self.path);
        let before = match self.content {
            Content::Text(_) => read(&self.path)?,
            Content::OwnBinary => None,
        };
        let restore = match before {
            Some(text) => format!("{} >{path}", line(&["printf", "%s", &text])),
            None => format!("rm -f {path}"),
        };
        Ok(format!("{restore}\n{}", line(&self.reload)))
    }

    fn replace(&self) -> io::Result<()> {
        paths::create_dir_all(atomic::directory_of(&self.path), 0o755)?;
        let mut draft = atomic::draft(&self.path.with_added_extension("new"))?;
        let mode = match &self.content {
            Content::Text(text) => {
                draft.write_all(text.as_bytes())?;
                0o644
            }
            Content::OwnBinary => {
                io::copy(
                    &mut fs::File::open(basic_os::process::own_binary()?)?,
                    &mut draft,
                )?;
                0o755
            }
        };
        draft
            .as_file()
            .set_permissions(Permissions::from_mode(mode))?;
        atomic::persist(draft, &self.path)
    }
}

/// `None` if the file does not exist.
pub(super) fn read(path: impl AsRef<Path>) -> Result<Option<String>> {
    let path = path.as_ref();
    paths::if_present(fs::read_to_string(path)).map_err(about(path))
}
