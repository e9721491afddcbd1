//! Gives a project back to Compose, with the data of this node.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{fs, io};

use basic_os::paths::{self, Intent};

use crate::compose::Compose;
use crate::compose::export::settings_files;
use crate::compose::project::Service;
use crate::compose::server::{Kind, SNAPSHOT, Server};

impl Compose {
    /// Fails if the project by itself would run older code or older data than the cluster has.
    pub async fn check_release(&self, servers: &[Server]) -> io::Result<()> {
        self.check_deployed()?;
        let project = self.project().await?;
        let refuse = |message: String| Err(io::Error::other(message));
        for (name, service) in &project.services {
            let image = self.image_of(&project, service);
            if image != service.image {
                return refuse(format!(
                    "the service {name} runs the deployed image {image}; first name that in the project"
                ));
            }
        }
        let with_data = servers.iter().filter(|server| server.data_dir.exists());
        for server in with_data.filter(|server| server.kind == Kind::Redis) {
            let name = &server.service;
            let directory = paths::directory(&server.data_dir, Intent::Write)?;
            if UnixStream::connect(directory.join("basic-agent.sock")).is_ok() {
                return refuse(format!(
                    "the server {name} is running; first stop the agent"
                ));
            } else if server.former_directory().is_some()
                && is_snapshot_outdated(&server.data_dir)
                && !reads_log(project.service(name)?)
            {
                return refuse(format!(
                    "the server {name} has not saved its last writes in {SNAPSHOT}; first start and stop the agent, or add `--appendonly yes` to the service's command"
                ));
            }
        }
        Ok(())
    }

    /// Moves the servers' data back, and removes the override. No agent may be running. It blocks.
    pub fn release(&self, servers: &[Server]) -> io::Result<()> {
        servers.iter().try_for_each(Server::return_data)?;
        self.remove_override()
    }
}

/// The agent keeps the append-only file on, and the server saves a snapshot after it only if it stops in order.
pub fn is_snapshot_outdated(directory: &Path) -> bool {
    let changed = |path: &Path| {
        path.metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
    };
    let Ok(logs) = basic_os::paths::if_present(fs::read_dir(directory.join("appendonlydir")))
    else {
        return true;
    };
    let files = logs
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    // The manifest holds no data, and Redis 8 writes it once more after its last snapshot.
    let logs = files.filter(|file| {
        file.extension()
            .is_none_or(|extension| extension != "manifest")
    });
    logs.filter_map(|log| changed(&log)).max() > changed(&directory.join(SNAPSHOT))
}

/// Whether a service of Redis has `appendonly yes`.
fn reads_log(service: &Service) -> bool {
    let files = settings_files(service);
    let lines = files.values().flat_map(|text| text.lines());
    let lines = lines.filter(|line| !line.trim_start().starts_with('#'));
    let command = service.entrypoint.iter().chain(&service.command).flatten();
    let words = lines.chain(command.map(String::as_str));
    let words = words.flat_map(str::split_whitespace);
    let words = Vec::from_iter(words.map(|word| word.trim_matches(['-', '"', '\''])));
    let last = words.windows(2).rfind(|pair| pair[0] == "appendonly");
    last.is_some_and(|pair| pair[1] == "yes")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use serde_json::json;

    use super::*;

    #[test]
    fn a_snapshot_is_outdated_if_the_log_is_newer() {
        let directory = tempfile::tempdir().unwrap();
        let is_outdated_after = |name: &str, seconds| {
            let file = fs::File::create(directory.path().join(name)).unwrap();
            let time = UNIX_EPOCH + Duration::from_secs(seconds);
            file.set_modified(time).unwrap();
            is_snapshot_outdated(directory.path())
        };
        assert!(!is_snapshot_outdated(directory.path()));
        fs::create_dir(directory.path().join("appendonlydir")).unwrap();
        assert!(is_outdated_after("appendonlydir/1.aof", 1));
        assert!(!is_outdated_after(SNAPSHOT, 1));
        assert!(!is_outdated_after("appendonlydir/log.aof.manifest", 2));
        assert!(is_outdated_after("appendonlydir/2.aof", 2));
    }

    #[test]
    fn the_command_or_a_mounted_file_turns_the_log_on() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("redis.conf");
        for (text, command, expected) in [
            ("# appendonly yes", "redis-server", false),
            ("", "redis-server --appendonly \"yes\"", true),
            ("appendonly yes", "redis-server", true),
            ("appendonly yes", "redis-server --appendonly no", false),
        ] {
            fs::write(&file, text).unwrap();
            let volumes = json!([{ "type": "bind", "source": file }]);
            let service = json!({ "command": ["sh", "-c", command], "volumes": volumes });
            let service = serde_json::from_value(service).unwrap();
            assert_eq!(reads_log(&service), expected, "{text}, {command}");
        }
    }
}
