//! What the settings leave open to other accounts of the host.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_agent_types::access::AccessWarning;

use crate::Loaded;

/// This file is in the data directory while `access close` is in force.
pub const CLOSED_FILE_NAME: &str = "api-closed";
/// With `auth = "always"`, this file in the data directory has a token that reads only this node's status.
pub const STATUS_TOKEN_FILE_NAME: &str = "status.token";

const SECRET_KEYS: [&str; 4] = [
    "password_file",
    "token_file",
    "secret_file",
    "environment_file",
];

impl Loaded {
    /// Whether `access close` was in force when the agent last ran.
    pub fn is_closed_by_command(&self) -> bool {
        self.config.node.data_dir.join(CLOSED_FILE_NAME).exists()
    }

    /// The warnings for an agent with these settings.
    pub fn access_warnings(&self) -> Vec<AccessWarning> {
        let files = SECRET_KEYS.into_iter().flat_map(|key| self.texts_of(key));
        let exposed = files.filter(|path| is_world_readable(path.as_ref()));
        let exposed = exposed.map(|path| AccessWarning {
            fact: format!("{path} holds a secret, and is world-readable"),
            next: "run `chmod o-r` on it; the accounts that need it must own it or be in its group"
                .to_owned(),
        });
        exposed.collect()
    }

    /// The values of the keys with this name, in any table.
    pub fn texts_of(&self, name: &str) -> Vec<&str> {
        let named = self.origins.named.values().flatten();
        let all = self.origins.keys.iter().chain(named);
        let found = all.filter(|effective| effective.key.id().name == name);
        found.filter_map(|it| it.unredacted.as_str()).collect()
    }
}

/// A file in a private directory is not.
fn is_world_readable(path: &Path) -> bool {
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.mode() & bit != 0);
    path.canonicalize().is_ok_and(|path| {
        allows(&path, 0o004) && path.ancestors().skip(1).all(|above| allows(above, 0o001))
    })
}
