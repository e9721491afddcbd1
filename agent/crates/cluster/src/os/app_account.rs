//! The app's account, for a root agent's hooks and shared files.

use std::path::Path;
use std::sync::OnceLock;

use basic_agent_config::ProcessSettings;
use basic_os::account::Account;
use basic_os::paths::{self, Owner};
use basic_os::process::User;

/// The settings that name it cannot be reloaded, so it is one value for the whole process.
static APP: OnceLock<App> = OnceLock::new();

struct App {
    user: User,
    owner: Owner,
}

/// Looks it up in `[app] user`, or in the app's unit. It blocks. There is none unless the agent is root and the app is not.
pub fn find(settings: &ProcessSettings) {
    let of_unit = || basic_os::unit::property(settings.unit.as_ref()?, "User").ok();
    let look_up = || {
        let name = settings.user.clone().or_else(of_unit)?;
        let Account { user, group, .. } = Account::find(&name).ok()??;
        Some(App {
            user: User::find(&name).ok()??,
            owner: Owner { user, group },
        })
    };
    if let Some(app) = look_up() {
        APP.get_or_init(|| app);
    }
}

/// Its user and primary group.
pub fn owner() -> Option<Owner> {
    APP.get().map(|app| app.owner)
}

/// The app's user, if that can replace `program`. Root must not run such a program.
pub(super) fn user_for(program: &str) -> Option<&'static User> {
    let app = APP.get().filter(|_| program.contains('/'))?;
    let owners = paths::other_owners(Path::new(program));
    owners.contains(&app.owner.user).then_some(&app.user)
}
