//! Has programs check their own settings. A standby may first start them after a failover, which is too late for that.

use std::path::{Path, PathBuf};

use basic_agent_site::caddy_check;
use basic_agent_site::server::WebServer;
use basic_os::host::listing::entries;
use basic_os::host::names::file_name;
use basic_os::program::Program;

use crate::error::{Error, Result, run};

/// The complaints of the installed versions of PHP-FPM and of Postfix. `is_due` chooses them by their directories.
pub fn complaints(is_due: &dyn Fn(&Path) -> bool) -> Vec<Error> {
    let mut checks = vec![(
        PathBuf::from("/etc/postfix"),
        PathBuf::from("/usr/sbin/postfix"),
        "check",
    )];
    // One pool whose account is missing would keep all pools from starting.
    for version in entries("/etc/php".as_ref()) {
        let program = format!("/usr/sbin/php-fpm{}", file_name(&version));
        checks.push((version.join("fpm"), program.into(), "--test"));
    }
    checks
        .into_iter()
        .filter(|(settings, program, _)| is_due(settings) && settings.is_dir() && program.exists())
        .filter_map(|(_, program, flag)| run(Program::new(program).arg(flag)).err())
        .collect()
}

pub(crate) fn check_web_server(server: &WebServer) -> Result<()> {
    if server.kind == basic_agent_config::WebServerKind::Caddy {
        return Ok(caddy_check::run(&server.unit, &server.validate_command())?);
    }
    let words = server.check_command();
    run(Program::new(&words[0]).args(&words[1..])).map(drop)
}
