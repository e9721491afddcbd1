//! The steps on a web server's files.

use std::path::PathBuf;

use basic_os::atomic::directory_of;
use serde::{Deserialize, Serialize};

use super::{Action, Reason, Role};
use crate::error::{Result, refuse};
use crate::host::{Access, DirectoryOwner, Host};
use crate::inspect::front::text::Text;
use crate::public::rewrite::{self, certbot};
use crate::public::server::{Moved, WebServer};

/// Changes a web server's files, and has the server check them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EditSite {
    /// The server's name.
    server: String,
    pub(crate) files: Vec<FileEdit>,
    /// The sites that are moved out of the server's reach, each with its new path.
    pub(crate) disabled: Vec<(PathBuf, PathBuf)>,
    check: Vec<String>,
    /// Caddy's unit, if that is the server. An undo has no use for it.
    #[serde(skip)]
    pub(crate) caddy_unit: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileEdit {
    pub(crate) path: PathBuf,
    pub(crate) before: Option<(Text, Access)>,
    /// The journal leaves this out, because it may be a private key.
    #[serde(skip)]
    pub(crate) after: Option<(Text, Access)>,
    #[serde(default)]
    pub(crate) is_removed: bool,
    /// The directories that it lacks, the innermost first.
    pub(crate) created: Vec<PathBuf>,
}

/// Does nothing. Its undo gives a web server ports 80 and 443 again, whatever has become of its files since the set-up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReturnPorts {
    pub(crate) server: WebServer,
    pub(crate) moved: Moved,
    pub(crate) files: Vec<PathBuf>,
    pub(crate) of_certbot: Vec<PathBuf>,
}

impl EditSite {
    pub(crate) fn new(server: &str, check: Vec<String>) -> Self {
        Self {
            server: server.to_owned(),
            files: Vec::new(),
            disabled: Vec::new(),
            check,
            caddy_unit: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty() && self.disabled.is_empty()
    }
}

impl Action for EditSite {
    fn describe(&self) -> Vec<String> {
        let paths = |exists: bool, is_removed: bool| {
            let files = self
                .files
                .iter()
                .filter(|it| it.before.is_some() == exists && it.is_removed == is_removed);
            Vec::from_iter(files.map(|it| it.path.display().to_string())).join(", ")
        };
        let lines = [
            ("change", paths(true, false)),
            ("write", paths(false, false)),
            ("remove", paths(true, true)),
        ]
        .into_iter();
        let lines = lines.filter(|(_, paths)| !paths.is_empty());
        let mut lines = Vec::from_iter(
            lines.map(|(verb, paths)| format!("for {}, {verb} {paths}", self.server)),
        );
        let disable = |(from, to): &(PathBuf, PathBuf)| {
            format!(
                "move {} to {}, because the cluster has no such site",
                from.display(),
                to.display()
            )
        };
        lines.extend(self.disabled.iter().map(disable));
        lines
    }

    fn check(&self, host: &mut dyn Host) -> Result<()> {
        for FileEdit { path, before, .. } in &self.files {
            let now = host.read(path)?.map(|(bytes, _)| bytes);
            if now != before.as_ref().map(|(text, _)| text.encode()) {
                return Err(refuse(
                    format!("{} has changed meanwhile", path.display()),
                    "repeat the command",
                ));
            }
        }
        Ok(())
    }

    fn apply(&self, host: &mut dyn Host) -> Result<()> {
        for FileEdit {
            path,
            after,
            is_removed,
            ..
        } in &self.files
        {
            if *is_removed {
                host.remove(path)?;
            } else if let Some((text, access)) = after {
                host.create_directory(directory_of(path), DirectoryOwner::Public)?;
                host.write(path, &text.encode(), *access)?;
            }
        }
        for (from, to) in &self.disabled {
            host.create_directory(directory_of(to), DirectoryOwner::Public)?;
            host.rename(from, to)?;
        }
        match &self.caddy_unit {
            Some(unit) => host.check_caddy(unit, &self.check),
            None => host.reload(&self.check),
        }
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        for (from, to) in &self.disabled {
            if host.look(from)?.is_none() && host.look(to)?.is_some() {
                host.rename(to, from)?;
            }
            host.remove(directory_of(to))?;
        }
        for FileEdit {
            path,
            before,
            created,
            ..
        } in self.files.iter().rev()
        {
            match before {
                // The agent's first start may have moved a directory of certificates away.
                _ if host.look(directory_of(path))?.is_none() => {}
                Some((text, access)) => host.write(path, &text.encode(), *access)?,
                None => host.remove(path)?,
            }
            created.iter().try_for_each(|it| host.remove(it))?;
        }
        Ok(Vec::new())
    }
}

impl Action for ReturnPorts {
    fn describe_undo(&self, _: Role) -> Vec<String> {
        vec![format!(
            "give {} ports 80 and 443 again, and restart it",
            self.server.name()
        )]
    }

    fn apply(&self, _: &mut dyn Host) -> Result<()> {
        Ok(())
    }

    fn undo(&self, host: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        let (own, others): (Vec<_>, Vec<_>) =
            self.files.iter().partition(|it| rewrite::is_agents(it));
        for path in others {
            change(host, path, |it| {
                rewrite::to_public(self.server.kind, it, self.moved)
            })?;
        }
        own.into_iter().try_for_each(|it| host.remove(it))?;
        for path in &self.of_certbot {
            change(host, path, |it| certbot::to_public(it, self.moved))?;
        }
        // A reload would not report a port that the server cannot bind.
        let restart = ["systemctl", "try-restart", "--", &self.server.unit];
        host.reload(&restart.map(str::to_owned))?;
        Ok(Vec::new())
    }
}

fn change(
    host: &mut dyn Host,
    path: &std::path::Path,
    change: impl FnOnce(&str) -> String,
) -> Result<()> {
    let Some((bytes, access)) = host.read(path)? else {
        return Ok(());
    };
    let before = Text::decode(bytes);
    let after = before.map(change);
    if after == before {
        return Ok(());
    }
    host.write(path, &after.encode(), access)
}
