//! Checks that `run` would accept the configuration and the secret.

use super::report::Check;
use basic_agent_config::{ConfigErrors, Loaded, PeerSecret, SecretError};

const NAME: &str = "configuration";
const SECRET: &str = "secret";

/// One failed check for each error in a configuration that `run` would reject.
pub(super) fn refused(errors: &ConfigErrors) -> Vec<Check> {
    let problems = errors.problems().iter().map(|problem| {
        let subject = problem
            .subject
            .as_deref()
            .map(|subject| format!("{subject}: "));
        let fact = format!("{}{}", subject.unwrap_or_default(), problem.fault);
        Check::failure(
            NAME,
            fact,
            "correct it; the other checks were skipped because they depend on the configuration",
        )
        .seen(problem.origin.to_string())
    });
    problems.collect()
}

/// The check for a configuration that `run` would accept.
pub(super) fn accepted(loaded: &Loaded) -> Check {
    let file = match &loaded.file {
        Some(path) => path.display().to_string(),
        None => "no file; using defaults, environment and flags".to_owned(),
    };
    let cluster = &loaded.config.node.cluster;
    Check::ok(NAME, format!("valid, for cluster {cluster} ({file})"))
}

/// Warns of an environment that a write token can change.
pub(super) fn environment(loaded: &Loaded) -> Option<Check> {
    let (fact, next) = loaded.config.launch.environment_warning()?;
    Some(Check::warning(NAME, fact, next))
}

/// Warns of what other accounts of the host can reach.
pub(super) fn access(loaded: &Loaded) -> impl Iterator<Item = Check> {
    let warnings = loaded.access_warnings().into_iter();
    warnings.map(|warning| Check::warning("access", warning.fact, warning.next))
}

/// The secret that all agents share, without showing it.
pub(super) fn secret(loaded: &Loaded, secret: &Result<Option<PeerSecret>, SecretError>) -> Check {
    let place = &loaded.peer_secret;
    match secret {
        Ok(Some(_)) => Check::ok(SECRET, format!("usable, from {place}")),
        Ok(None) => Check::ok(
            SECRET,
            format!("none yet: it is generated on first start, in {place}"),
        ),
        Err(error) => Check::failure(
            SECRET,
            error.to_string(),
            "fix the reported error; the agent cannot start without the secret",
        )
        .seen(format!("looked for in {place}"))
        .seen_if(std::error::Error::source(error).map(ToString::to_string)),
    }
}
