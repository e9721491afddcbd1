//! The copy of a container image from which a server and its tools run.
//!
//! A program of the image has the path of the copy's directory, followed by its name. No such file exists: the agent's
//! own binary, as `basic-agent run-in-image`, makes the copy its root, changes its user, and executes the program.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

use basic_os::atomic;
use basic_os::process::own_binary;
use basic_os::program::Program;
use serde::{Deserialize, Serialize};

use crate::data::directory::Owner;

const DESCRIPTION_FILE: &str = "basic-agent-image.json";
/// The name that stands for [`Image::command`].
const SERVER: &str = "server";

/// A copy, and how its container would run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// The copy's directory.
    #[serde(skip)]
    pub directory: PathBuf,
    /// The engine's id of the image.
    pub id: String,
    /// The name of the server's program, and its arguments.
    pub command: Vec<String>,
    /// The container's environment.
    pub variables: Vec<(String, String)>,
    /// What its programs see of the host.
    pub mounts: Vec<Mount>,
    /// A digest of the service's definition.
    pub definition: String,
    /// The id of a newer image that cannot read the data.
    pub refused: Option<String>,
    /// The container's `POSTGRES_HOST_AUTH_METHOD`, which is for its entry script, and so not among `variables`.
    pub host_auth_method: Option<String>,
}

/// A path of the host, and its place in the image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mount {
    /// The path in the image.
    pub target: PathBuf,
    /// The path on the host.
    pub source: PathBuf,
    /// The programs cannot change it.
    pub is_read_only: bool,
}

impl Image {
    /// Begins the names of a program's own variables, until it is executed.
    pub const PREFIX: &str = "BASIC_AGENT_IMAGE_";

    /// Reads the description of a copy.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let description = fs::read(directory.join(DESCRIPTION_FILE))?;
        Ok(Self {
            directory: directory.to_owned(),
            ..serde_json::from_slice(&description)?
        })
    }

    /// Writes the description.
    pub fn save(&self) -> io::Result<()> {
        let path = self.directory.join(DESCRIPTION_FILE);
        atomic::replace(&path, &serde_json::to_vec(self)?)
    }

    /// The image's files.
    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    /// The directories in which a program is looked up.
    pub fn search_path(&self) -> &str {
        let own = self.variables.iter().rfind(|(name, _)| name == "PATH");
        own.map_or(
            "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            |(_, path)| path,
        )
    }

    /// The path of a program, if the image has it.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        let root = self.root();
        // A link's target is a path in the image, so the link itself must do.
        let has = |directory: &str| {
            let directory = root.join(directory.trim_start_matches('/'));
            directory.join(name).symlink_metadata().is_ok()
        };
        (self.search_path().split(':').any(has)).then(|| self.directory.join(name))
    }

    /// The start of the command that runs a program of the image as this user. `--` and the program's words follow.
    pub fn launcher(&self, user: u32, group: u32) -> Program {
        let mut launcher = Program::new(own_binary().unwrap_or_default());
        launcher.arg("run-in-image").arg(&self.directory);
        launcher.args([user, group].map(|id| id.to_string()));
        launcher.without_settings();
        launcher
    }

    /// The image that a program belongs to.
    pub(crate) fn of(program: impl AsRef<Path>) -> Option<Self> {
        let directory = program.as_ref().parent().filter(|it| it.is_absolute())?;
        Self::open(directory).ok()
    }

    /// The service's own command, if `command` stands for that.
    pub fn expand(command: &[String]) -> Option<Vec<String>> {
        let [program] = command else {
            return None;
        };
        let image =
            Self::of(program).filter(|it| it.directory.join(SERVER) == Path::new(program))?;
        let (name, arguments) = image.command.split_first()?;
        let program = image.directory.join(name).display().to_string();
        Some([&[program], arguments].concat())
    }

    /// `directory` must be the image's root, or lie in a mount that keeps its path.
    pub(super) fn wrap(
        &self,
        program: &Program,
        owner: Owner,
        directory: &Path,
        dies_with_parent: bool,
    ) -> Program {
        let mut launcher = self.launcher(owner.user, owner.group);
        launcher.arg("--directory").arg(directory);
        launcher.args(dies_with_parent.then_some("--dies-with-parent"));
        launcher.args(["--", &program.name()]);
        launcher.args(program.words().skip(1));
        for (name, value) in program.variables() {
            let mut prefixed = OsString::from(Self::PREFIX);
            prefixed.push(name);
            launcher.env(prefixed, value);
        }
        launcher
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::tool::{self, Tool};

    #[test]
    fn a_tool_of_an_image_never_comes_from_the_host() {
        let directory = tempfile::tempdir().unwrap();
        let image = Image {
            directory: directory.path().to_owned(),
            command: vec!["postgres".into(), "-N".into(), "9".into()],
            ..Image::default()
        };
        fs::create_dir_all(image.root().join("bin")).unwrap();
        fs::write(image.root().join("bin/postgres"), "").unwrap();
        std::os::unix::fs::symlink("/bin/no-busybox", image.root().join("bin/cat")).unwrap();
        image.save().unwrap();

        let command =
            Image::expand(&[directory.path().join(SERVER).display().to_string()]).unwrap();
        assert_eq!(command[1..], ["-N", "9"]);
        let server = tool::find(&[&command[0]], None).unwrap();
        assert!(tool::find(&["sh"], Some(&server)).is_err());
        assert!(tool::utility("sh", &command).is_err());

        let cat = tool::utility("cat", &command).unwrap();
        let owner = Owner {
            user: 70,
            group: 71,
        };
        let program = (Tool::new(&cat, owner).args(["x"]))
            .variable("PGPASSWORD", Some("secret".into()))
            .as_owner();
        let words = Vec::from_iter(program.words().skip(3));
        assert_eq!(words, ["70", "71", "--directory", "/", "--", "cat", "x"]);
        assert_eq!(program.variables()[0].0, "BASIC_AGENT_IMAGE_PGPASSWORD");
    }
}
