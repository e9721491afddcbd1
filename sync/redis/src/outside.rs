//! Whether clients on other hosts may connect. The server takes every relayed client for a local one, so the relay
//! enforces the settings that distinguish the two.

use std::time::{Duration, Instant};

use basic_database_types::{Code, Error};
use tokio::sync::Mutex;

use super::Config;
use super::client::Client;
use crate::Result;

const VERDICT_AGE_MAX: Duration = Duration::from_secs(1);

/// The last verdict, which spares most connections a query.
#[derive(Default)]
pub(super) struct Admission(Mutex<Option<Verdict>>);

struct Verdict {
    asked: Instant,
    outcome: Result<()>,
}

impl Admission {
    /// Asks the writer's server. Fails with [`Code::Privilege`] if its settings keep other hosts out.
    pub(super) async fn check(&self, config: &Config) -> Result<()> {
        let arrived = Instant::now();
        let mut last = self.0.lock().await;
        if let Some(verdict) =
            (last.as_ref()).filter(|verdict| arrived < verdict.asked + VERDICT_AGE_MAX)
        {
            return verdict.outcome.clone();
        }
        let asked = Instant::now();
        let mut client = Client::connect(config).await?;
        let query = ["CONFIG", "GET", "protected-mode", "enable-*"];
        let settings = client.call(&query).await?;
        let user = client.call(&["ACL", "GETUSER", "default"]).await?;
        let outcome = judge(&settings, user.iter().any(|flag| flag == b"nopass"));
        *last = Some(Verdict {
            asked,
            outcome: outcome.clone(),
        });
        outcome
    }
}

/// `settings` has each name before its value.
fn judge(settings: &[Vec<u8>], lacks_password: bool) -> Result<()> {
    for [name, value] in settings.as_chunks().0 {
        let name = String::from_utf8_lossy(name);
        let cause = match &value[..] {
            b"yes" if name == "protected-mode" && lacks_password => {
                "protected-mode is on and the default user has no password".to_owned()
            }
            b"local" => format!("{name} is local, which would apply to them too"),
            _ => continue,
        };
        let message = format!("clients on other hosts are refused, because {cause}");
        return Err(Error::new(Code::Privilege, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_get_nothing_that_is_reserved_for_local_clients() {
        let admits = |settings: &str, lacks_password| {
            let settings = Vec::from_iter(settings.split(' ').map(|word| word.as_bytes().to_vec()));
            judge(&settings, lacks_password).is_ok()
        };
        assert!(!admits("protected-mode yes", true));
        assert!(admits("protected-mode yes", false));
        assert!(admits("protected-mode no enable-debug-command yes", true));
        assert!(!admits(
            "protected-mode no enable-module-command local",
            false
        ));
    }
}
