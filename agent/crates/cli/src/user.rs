//! The operator's name, for the audit log.

use basic_os::account::Names;

/// The login name. If the environment lacks it, as in a cron job, the name of the process's user.
pub(super) fn user() -> Option<String> {
    let names = ["USER", "LOGNAME"].into_iter();
    let mut named = names.filter_map(|name| std::env::var(name).ok());
    named.find(|name| !name.is_empty()).or_else(|| {
        let uid = rustix::process::getuid().as_raw();
        let name = Names::users().name(uid).map(str::to_owned);
        Some(name.unwrap_or(format!("uid {uid}")))
    })
}
