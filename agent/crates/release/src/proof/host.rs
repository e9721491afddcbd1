//! What can be compared between a standby and the writer before the standby gets the role.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use basic_agent_app::command::AppCommand;
use basic_agent_config::Config;
use basic_os::{account, paths};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

/// Prints those of its arguments in which its account can create files.
const WRITABLE: &str =
    r#"for path; do if [ -w "$path" ] && [ -x "$path" ]; then printf '%s\0' "$path"; fi; done"#;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct HostFacts {
    /// The replicated directories, by their names.
    directories: BTreeMap<String, Directory>,
    /// The web server's files that define sites.
    site_files: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Directory {
    path: PathBuf,
    pub owner: String,
    /// By the app's account. A container's accounts are unknown here, so its directories count as another account's.
    is_writable: bool,
}

impl HostFacts {
    /// It fails if the app's account, working directory or file of variables is missing.
    pub(super) async fn gather(
        settings: &Config,
        site_files: BTreeSet<PathBuf>,
    ) -> io::Result<Self> {
        let named = settings.directories.paths.clone();
        let mut words = Vec::from(["/bin/sh", "-c", WRITABLE, "sh"].map(str::to_owned));
        words.extend(named.values().map(|path| path.display().to_string()));
        let command = match settings.compose {
            Some(_) => None,
            None => Some(AppCommand::on_host(settings, words, Vec::new()).await?),
        };
        let gathering = move || {
            let listed = command
                .as_ref()
                .map(|command| command.program()?.run().map_err(io::Error::other));
            let listed = listed.transpose()?.unwrap_or_default();
            let mut directories = BTreeMap::new();
            for (name, path) in named {
                let user = paths::metadata(&path)?.uid();
                let owner = account::name_of(user)?.filter(|_| command.is_some());
                let directory = Directory {
                    owner: owner.unwrap_or_else(|| user.to_string()),
                    is_writable: listed
                        .split('\0')
                        .any(|writable| path.as_os_str() == writable),
                    path,
                };
                directories.insert(name, directory);
            }
            Ok(Self {
                directories,
                site_files,
            })
        };
        spawn_blocking(gathering).await?
    }

    /// What this host lacks.
    pub(super) fn lacks(&self, writers: &Self) -> Vec<String> {
        let missing = writers.site_files.difference(&self.site_files);
        let mut causes = Vec::from_iter(
            missing.map(|file| format!("its web server lacks the site in {}", file.display())),
        );
        for (name, theirs) in &writers.directories {
            let Some(own) = self.directories.get(name) else {
                causes.push(format!(
                    "its settings lack the directory {}",
                    theirs.path.display()
                ));
                continue;
            };
            let path = own.path.display();
            if theirs.is_writable && !own.is_writable {
                causes.push(format!(
                    "the app's account lacks the permission to write to {path}"
                ));
            } else if !theirs.is_writable && own.owner != theirs.owner {
                causes.push(format!(
                    "{path} belongs to {}, and to {} on the writer",
                    own.owner, theirs.owner
                ));
            }
        }
        causes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(owner: &str, is_writable: bool, sites: &[&str]) -> HostFacts {
        let directory = Directory {
            path: "/srv/uploads".into(),
            owner: owner.to_owned(),
            is_writable,
        };
        HostFacts {
            directories: [("uploads".to_owned(), directory)].into(),
            site_files: sites.iter().map(PathBuf::from).collect(),
        }
    }

    #[test]
    fn a_standby_needs_what_the_writer_has_and_may_have_more() {
        let writer = host("shop", true, &["/shop"]);
        assert!(
            host("root", true, &["/shop", "/other"])
                .lacks(&writer)
                .is_empty()
        );
        assert_eq!(host("root", false, &[]).lacks(&writer).len(), 2);
        let of_service = host("caddy", false, &[]);
        assert!(of_service.lacks(&of_service).is_empty());
        assert_eq!(host("root", false, &[]).lacks(&of_service).len(), 1);
    }
}
