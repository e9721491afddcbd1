//! `[app] user`: the account under which an agent that is root runs the app and the jobs.

use std::io;
use std::process::Command;

/// An account of this host.
#[derive(Clone, Debug)]
pub struct User {
    name: String,
    id: String,
    group: String,
    home: String,
}

impl User {
    /// Looks up a name or a number. `None` is the agent's own account.
    ///
    /// # Errors
    /// If there is no such account, or the agent is not root.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        let output = Command::new("getent")
            .args(["passwd", "--", name])
            .output()?;
        let entry = String::from_utf8_lossy(&output.stdout);
        let &[name, _, id, group, _, home, ..] = entry.split(':').collect::<Vec<_>>().as_slice()
        else {
            return Err(io::Error::other(format!(
                "[app] user {name:?} does not exist on this host"
            )));
        };
        let own = rustix::process::geteuid();
        if id == own.as_raw().to_string() {
            return Ok(None);
        } else if !own.is_root() {
            return Err(io::Error::other(format!(
                "only root can run the app as {name}; run the agent as root, or remove [app] user"
            )));
        }
        let [name, id, group, home] = [name, id, group, home].map(str::to_owned);
        Ok(Some(Self {
            name,
            id,
            group,
            home,
        }))
    }

    /// What to put before a command.
    pub(super) fn prefix(&self) -> [String; 5] {
        let (user, group) = (
            format!("--reuid={}", self.id),
            format!("--regid={}", self.group),
        );
        [
            "setpriv".to_owned(),
            user,
            group,
            "--init-groups".to_owned(),
            "--".to_owned(),
        ]
    }

    pub(super) fn variables(&self) -> [(&str, &str); 3] {
        [
            ("HOME", &self.home),
            ("USER", &self.name),
            ("LOGNAME", &self.name),
        ]
    }
}
