//! The steps on a web server's files.

use std::path::PathBuf;

use basic_agent_site::front::text::Text;
use basic_os::atomic::directory_of;
use serde::{Deserialize, Serialize};

use super::{Action, Reason};
use crate::error::{Result, refuse};
use crate::host::{Access, DirectoryOwner, Host};
use crate::public::server::WebServer;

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
    /// The directories that it lacks, the innermost first.
    pub(crate) created: Vec<PathBuf>,
}

/// A part of `uninstall` in releases up to 0.2.0, which could move a web server to loopback. A journal has it only if
/// that command was interrupted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReturnPorts {
    server: WebServer,
    /// The rest of the step, which only the earlier release can use. It must survive a rewrite of the journal.
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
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
        let paths = |exists: bool| {
            let files = self.files.iter().filter(|it| it.before.is_some() == exists);
            Vec::from_iter(files.map(|it| it.path.display().to_string())).join(", ")
        };
        let lines = [("change", paths(true)), ("write", paths(false))].into_iter();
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
        for FileEdit { path, after, .. } in &self.files {
            if let Some((text, access)) = after {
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
    fn apply(&self, _: &mut dyn Host) -> Result<()> {
        Ok(())
    }

    fn undo(&self, _: &mut dyn Host, _: Reason) -> Result<Vec<String>> {
        Err(refuse(
            format!(
                "an earlier release has moved {} to loopback, and this one cannot move it back",
                self.server.name()
            ),
            "install release 0.2.0, and repeat `sudo basic-agent uninstall`",
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::steps::Step;

    #[test]
    fn the_steps_of_the_removed_proxy_mode_are_still_read() {
        let server = json!({ "kind": "nginx", "unit": "nginx.service", "configuration": "/etc/nginx/nginx.conf" });
        let moved = json!({ "http": 9480, "https": 9443 });
        let of_uninstall = json!({ "return-ports": { "server": server, "moved": moved, "files": [], "of_certbot": [] } });
        let step: Step = serde_json::from_value(of_uninstall.clone()).unwrap();
        assert_eq!(serde_json::to_value(step).unwrap(), of_uninstall);

        let ports = json!({ "unit": "nginx.service", "public": [80, 443] });
        let file = json!({ "path": "/etc/nginx/conf.d/basic-agent.conf", "before": null, "is_removed": true, "created": [] });
        for of_move in [
            json!({ "task": { "restore-web-server": ports } }),
            json!({ "edit-site": { "server": "nginx", "files": [file], "disabled": [], "check": [] } }),
            json!({ "task": { "return-ports": ports } }),
        ] {
            serde_json::from_value::<Step>(of_move).unwrap();
        }
    }
}
