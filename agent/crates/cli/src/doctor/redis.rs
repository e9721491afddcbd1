//! Checks that the agent can run the server of `[redis]`. Its port is checked with the others.

use basic_agent_cluster::stores::redis::settings;
use basic_agent_config::RedisConfig;
use basic_database_types::Code;

use super::blocking;
use super::report::Check;

const NAME: &str = "Redis";

pub(super) async fn examine(redis: Option<&RedisConfig>) -> Vec<Check> {
    let Some(redis) = redis else {
        return Vec::new();
    };
    let (settings, directory) = (settings(redis, ""), redis.data_dir.display());
    vec![match blocking(move || settings.examine()).await {
        Ok(program) => Check::ok(
            NAME,
            format!(
                "{} is installed, and {directory} is writable",
                program.display()
            ),
        ),
        // The agent may run as another user than this command.
        Err(error) if error.code == Code::Privilege => Check::warning(
            NAME,
            error.message,
            "run the agent and `doctor` as root or as that user",
        ),
        Err(error) => Check::failure(NAME, error.message, error.next),
    }]
}
