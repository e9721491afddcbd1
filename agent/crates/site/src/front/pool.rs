//! The pools of PHP-FPM. With `pm = ondemand`, no process shows a pool's account.

use std::path::{Path, PathBuf};

use basic_os::host::listing::matching;
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;
use basic_os::host::{files, redact};

use super::local_address;

#[derive(Clone, Debug)]
pub struct Pool {
    /// The file that defines it.
    pub file: PathBuf,
    pub user: String,
    pub(super) listen: Option<Address>,
}

/// The pools at `upstreams`, in their order. Empty for another program.
pub fn at(master: &Process, upstreams: &[Address]) -> Vec<Pool> {
    // As in `php-fpm: master process (/etc/php/8.2/fpm/php-fpm.conf)`.
    let title = master.arguments().join(" ");
    let file = title
        .strip_prefix("php-fpm")
        .and_then(|rest| rest.split(['(', ')']).nth(1));
    let pools = file.map(|file| read(file.as_ref())).unwrap_or_default();
    let serving = |upstream: &Address| {
        let mut pools = pools.iter();
        pools.find(|pool| {
            pool.listen
                .as_ref()
                .is_some_and(|address| address.overlaps(upstream))
        })
    };
    upstreams.iter().filter_map(serving).cloned().collect()
}

pub(super) fn read(main: &Path) -> Vec<Pool> {
    let text = files::text(main, redact::directives);
    let included = settings(&text).filter(|(name, _)| *name == "include");
    let included = included.flat_map(|(_, pattern)| matching(pattern.as_ref()));
    let mut pools: Vec<Pool> = Vec::new();
    for file in [main.to_owned()].into_iter().chain(included) {
        let text = files::text(&file, redact::directives);
        let mut section = "";
        for (name, value) in settings(&text) {
            if let Some(new) = name.strip_prefix('[') {
                section = new.trim_end_matches(']');
                pools.push(Pool {
                    file: file.clone(),
                    user: String::new(),
                    listen: None,
                });
            }
            let value = value.replace("$pool", section);
            match (name, pools.last_mut()) {
                ("user", Some(pool)) => pool.user = value,
                ("listen", Some(pool)) => pool.listen = listen(&value),
                _ => {}
            }
        }
    }
    pools.retain(|pool| !pool.user.is_empty());
    pools
}

/// A section's header is a name without a value.
fn settings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().map(|line| {
        let line = line.split(';').next().unwrap_or_default();
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        (name.trim(), value.trim().trim_matches(['"', '\'']))
    })
}

fn listen(value: &str) -> Option<Address> {
    match value.parse::<u16>() {
        Ok(port) => Some(Address::Ip(([0; 4], port).into())),
        Err(_) if value.starts_with('/') => Some(Address::Unix(value.into())),
        Err(_) => local_address(value),
    }
}
