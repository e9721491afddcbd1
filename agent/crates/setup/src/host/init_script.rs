//! The units that systemd generates for the scripts in `/etc/init.d`.
//!
//! systemd calls such a unit `generated`, whether or not it starts at boot. The links in the runlevels' directories decide
//! that, and `systemctl enable` and `disable` change them.

use super::{Enablement, Host};
use crate::error::Result;

/// The script's name, if this output of `systemctl show` is about such a unit.
pub(super) fn name_in(shown: &str) -> Option<&str> {
    let source = shown
        .lines()
        .find_map(|line| line.strip_prefix("SourcePath="))?;
    source
        .strip_prefix("/etc/init.d/")
        .or(source.strip_prefix("/etc/rc.d/init.d/"))
}

pub(super) fn enablement(host: &mut dyn Host, script: &str) -> Result<Enablement> {
    let mut enablement = Enablement::Other;
    for runlevel in 2..=5 {
        // A link's name is S for start or K for kill, two digits, and the script's name.
        let links = host.list(format!("/etc/rc{runlevel}.d").as_ref())?;
        for link in links.iter().filter(|link| link.get(3..) == Some(script)) {
            if link.starts_with('S') {
                return Ok(Enablement::Enabled);
            }
            enablement = Enablement::Disabled;
        }
    }
    Ok(enablement)
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::host::recorded::RecordedHost;

    #[test]
    fn the_links_of_the_runlevels_say_whether_a_script_starts_at_boot() {
        assert_eq!(
            name_in("Type=forking\nSourcePath=/etc/init.d/shop"),
            Some("shop")
        );
        assert_eq!(name_in("SourcePath=/etc/fstab"), None);
        let mut host = RecordedHost::default();
        for (link, expected) in [
            ("/etc/rc2.d/S01workshop", Enablement::Other),
            ("/etc/rc2.d/K01shop", Enablement::Disabled),
            ("/etc/rc5.d/S01shop", Enablement::Enabled),
        ] {
            host.add_file(link, "");
            assert_eq!(enablement(&mut host, "shop").unwrap(), expected);
        }
    }
}
