//! Reads `[compose]`, and connects it with the `container` keys of the other tables.

use std::collections::BTreeMap;
use std::path::Path;

use super::reader::Reader;
use crate::compose::{ComposeConfig, ServiceName};
use crate::hook::CommandLine;
use crate::key::Key;
use crate::schema::{app, compose as keys, database, deploy, redis};
use crate::settings::Config;

impl Reader {
    /// Call it after the other tables have been read. It gives the app and the servers their commands.
    pub(super) fn compose(&mut self, config: &mut Config) -> Option<ComposeConfig> {
        let directory = self.optional(&keys::DIRECTORY);
        let has_project = directory.is_some();
        let has_command = !config.launch.command.words().is_empty();
        let server = config.database.server.as_ref();
        let has_server = server.is_some_and(|it| it.command.words().is_empty());
        let has_redis = (config.redis.iter()).any(|it| it.command.words().is_empty());
        let compose = ComposeConfig {
            directory: directory.unwrap_or_default(),
            name: self.optional(&keys::NAME).map(|name| name.0),
            files: self.required(&keys::FILES).words().to_vec(),
            override_file: self.required(&keys::OVERRIDE_FILE),
            command: self.required(&keys::COMMAND).words().to_vec(),
            engine: self.required(&keys::ENGINE),
            app: self.container(
                &app::CONTAINER,
                has_project && !has_command,
                "possible without [compose] directory, or together with [app] command or unit",
            ),
            database: self.container(
                &database::CONTAINER,
                has_project && has_server,
                "possible without [compose] directory and a server of topology \"primary\", or together with [database] command",
            ),
            // `Reader::databases` adds them.
            databases: BTreeMap::new(),
            redis: self.container(
                &redis::CONTAINER,
                has_project && has_redis,
                "possible without [compose] directory and [redis] url, or together with [redis] command",
            ),
            code: self.container(
                &deploy::CONTAINER,
                has_project,
                "possible without [compose] directory",
            ),
        };
        let services = config.services.values();
        let mut names = Vec::from_iter(services.filter_map(|it| it.container().map(str::to_owned)));
        if !has_project {
            if !names.is_empty() {
                let expected = "a directory, which a service with a container needs";
                self.refuse(keys::DIRECTORY.id(), String::new(), expected);
            }
            return None;
        }
        names.extend(
            [&compose.app, &compose.database, &compose.redis]
                .into_iter()
                .flatten()
                .cloned(),
        );
        names.sort();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let expected = "a service that only one container key names";
            self.refuse(app::CONTAINER.id(), pair[0].clone(), expected);
        }
        for (key, words) in [
            (&keys::FILES, &compose.files),
            (&keys::COMMAND, &compose.command),
        ] {
            if words.is_empty() {
                self.refuse(key.id(), String::new(), "a list of at least one word");
            }
        }
        // The override file differs between nodes.
        let own = compose.directory.join(&compose.override_file);
        let mut directories = config.directories.paths.values();
        if let Some(path) = directories.find(|it| own.starts_with(it)) {
            let expected = "directories for data, and not that of the Compose project";
            self.refuse(app::DIRECTORIES.id(), path.display().to_string(), expected);
        }
        set_commands(config, &compose);
        Some(compose)
    }

    fn container(
        &mut self,
        key: &'static Key<ServiceName>,
        is_possible: bool,
        expected: &'static str,
    ) -> Option<String> {
        let ServiceName(name) = self.optional(key)?;
        if !is_possible {
            self.refuse(key.id(), name.clone(), expected);
        }
        Some(name)
    }
}

/// Whatever asks whether the agent launches the app, or which server it runs, looks at a command.
fn set_commands(config: &mut Config, compose: &ComposeConfig) {
    let data_dir = &config.node.data_dir;
    if let Some((service, own)) = compose.redis.as_ref().zip(config.redis.as_mut()) {
        own.command = server_command(data_dir, service);
    }
    if let Some((service, own)) = compose
        .database
        .as_ref()
        .zip(config.database.server.as_mut())
    {
        own.command = server_command(data_dir, service);
    }
    if let Some(service) = &compose.app {
        let verb = ["up".to_owned(), service.clone()];
        config.launch.command = CommandLine::new([&compose.command[..], &verb].concat());
    }
}

/// In the copy of an image, this command stands for the service's own.
pub(super) fn server_command(data_dir: &Path, service: &str) -> CommandLine {
    let image = ComposeConfig::image_directory(data_dir, service);
    CommandLine::new(vec![image.join("server").display().to_string()])
}
