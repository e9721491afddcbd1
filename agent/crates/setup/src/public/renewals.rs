//! Checks that this host has the programs with which the cluster renews its certificates.

use basic_agent_site::renewal::Renewal;
use basic_os::process::is_executable;
use basic_os::program::Program;

use crate::error::{Error, Result, about};

/// Describes each thing that is missing. The plan of the services reports a host without certbot itself.
pub(super) fn missing(renewal: &Renewal) -> Result<Vec<String>> {
    let programs = renewal
        .programs
        .iter()
        .filter(|program| !is_executable(program));
    let mut missing = Vec::from_iter(programs.map(|program| format!("the program {program}")));
    let mut plugins = renewal.plugins.clone();
    plugins.retain(|name| !matches!(name.as_str(), "manual" | "null" | "standalone" | "webroot"));
    if plugins.is_empty() || !is_executable("certbot") {
        return Ok(missing);
    }
    // certbot locks its directories, and writes a log.
    let scratch = tempfile::tempdir().map_err(about(&std::env::temp_dir()))?;
    let places = ["config", "work", "logs"]
        .map(|name| format!("--{name}-dir={}", scratch.path().join(name).display()));
    let listed = Program::new("certbot")
        .args(["plugins", "--non-interactive"])
        .args(places)
        .run();
    let listed = listed.map_err(|error| {
        Error::Failed(format!(
            "certbot cannot list its plugins on this host: {error}"
        ))
    })?;
    for name in listed.lines().filter_map(|line| line.strip_prefix("* ")) {
        // Older versions put the package's name and a colon before the plugin's.
        plugins.retain(|plugin| plugin.rsplit(':').next() != name.rsplit(':').next());
    }
    missing.extend(
        plugins
            .iter()
            .map(|name| format!("certbot's plugin {name}")),
    );
    Ok(missing)
}
