//! Finds the files without which the app or a service cannot start on this host.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use basic_agent_app::command::UnitFacts;
use basic_agent_app::supervisor::Supervisor;
use tokio::task::spawn_blocking;

/// An argument with one of these extensions is an input, and no file that the program creates.
const INPUTS: [&str; 11] = [
    "py", "js", "mjs", "php", "rb", "sh", "jar", "ini", "yaml", "yml", "toml",
];
/// A start may create the files in these trees, ...
const TEMPORARY: [&str; 4] = ["/run", "/var/run", "/tmp", "/var/tmp"];
/// ... and systemd the directories in these.
const MANAGED: [&str; 3] = ["/var/lib", "/var/cache", "/var/log"];

/// Describes each file that a unit names, and that is missing. The agent's sandbox may hide a file, and a file may be
/// optional, so only those count that the writer has.
pub(super) async fn missing_files(supervisor: &Supervisor) -> io::Result<BTreeSet<String>> {
    let mut missing = BTreeSet::new();
    for service in supervisor.kept(true) {
        let Some(unit) = service.unit() else { continue };
        let facts = UnitFacts::of(unit).await?;
        let checking = spawn_blocking(move || {
            let mut needed = needed_by(&facts.words, facts.directory.as_deref());
            needed.extend(facts.variables.required_files());
            needed.retain(|path| {
                !is_below(path, &TEMPORARY) && matches!(path.try_exists(), Ok(false))
            });
            needed
        });
        let paths = checking.await?;
        missing.extend(paths.iter().map(|path| {
            format!(
                "{} needs {}, which is missing",
                service.title(),
                path.display()
            )
        }));
    }
    Ok(missing)
}

fn needed_by(words: &[String], directory: Option<&Path>) -> Vec<PathBuf> {
    let program = words
        .first()
        .map(Path::new)
        .filter(|program| program.is_absolute());
    let is_input = |path: &&Path| {
        path.extension()
            .is_some_and(|own| INPUTS.iter().any(|known| own == *known))
    };
    let inputs = words.iter().skip(1).map(Path::new).filter(is_input);
    let own = directory.filter(|directory| !is_below(directory, &MANAGED));
    let base = directory.unwrap_or("/".as_ref());
    program
        .into_iter()
        .chain(inputs)
        .chain(own)
        .map(|path| base.join(path))
        .collect()
}

fn is_below(path: &Path, trees: &[&str]) -> bool {
    trees.iter().any(|tree| path.starts_with(tree))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_needs_its_program_its_script_and_its_directory_but_not_its_log() {
        let words = ["/usr/bin/node", "server.js", "--log", "/srv/app/out.log"].map(String::from);
        let needed = needed_by(&words, Some("/srv/app".as_ref()));
        assert_eq!(
            needed,
            ["/usr/bin/node", "/srv/app/server.js", "/srv/app"].map(PathBuf::from)
        );
    }
}
