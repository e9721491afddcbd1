//! The sites of nginx.

use std::mem::take;
use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;
use basic_os::host::process::Process;
use basic_os::host::sockets::Address;

use super::directives::{self, Directive, Tree, flatten};
use super::{Site, authority, directory, local_address, option};

const USUAL_FILES: [&str; 3] = [
    "/etc/nginx/nginx.conf",
    "/usr/local/nginx/conf/nginx.conf",
    "/usr/local/openresty/nginx/conf/nginx.conf",
];
const PASSES: [&str; 5] = [
    "proxy_pass",
    "fastcgi_pass",
    "uwsgi_pass",
    "scgi_pass",
    "grpc_pass",
];

pub(super) fn sites_of(master: &Process) -> Vec<Site> {
    main_file(master)
        .map(|file| sites(&file))
        .unwrap_or_default()
}

pub(crate) fn main_file(master: &Process) -> Option<PathBuf> {
    let prefix = option(master, "-p").unwrap_or_default();
    let given = option(master, "-c").map(|file| {
        master
            .directory()
            .unwrap_or_default()
            .join(prefix)
            .join(file)
    });
    let usual = || {
        USUAL_FILES
            .into_iter()
            .map(PathBuf::from)
            .find(|file| file.is_present())
    };
    given.or_else(usual)
}

pub(super) fn sites(file: &Path) -> Vec<Site> {
    let configuration = directives::read(file, file.parent().unwrap_or(file), parse);
    let sites = sites_in(&configuration.directives);
    sites.into_iter().map(|(_, site)| site).collect()
}

/// Each site with its block.
pub(crate) fn sites_in(configuration: &[Directive]) -> Vec<(&Directive, Site)> {
    let all = flatten(configuration, |directive| {
        matches!(&*directive.name, "server" | "upstream" | "stream" | "mail")
    });
    let groups = Vec::from_iter(
        all.iter()
            .copied()
            .filter(|directive| directive.name == "upstream"),
    );
    let servers = all.iter().filter(|directive| directive.name == "server");
    servers
        .map(|server| (*server, site(server, &groups)))
        .collect()
}

fn site(server: &Directive, groups: &[&Directive]) -> Site {
    let mut site = Site::default();
    let inner = server.inner();
    let front_page = inner
        .iter()
        .filter(|directive| directive.name == "location" && directive.words == ["/"]);
    let front_page = front_page.flat_map(|location| location.inner());
    for pass in front_page.chain(inner.iter().copied()) {
        if PASSES.contains(&&*pass.name) {
            site.upstreams.extend(upstreams(pass.word(0), groups));
        }
    }
    for directive in inner {
        let value = directive.word(0);
        match &*directive.name {
            "listen" => {
                let port = value.rsplit(':').next().and_then(|port| port.parse().ok());
                site.ports.push(port.unwrap_or(80));
                site.is_default |= directive
                    .words
                    .iter()
                    .any(|word| word.starts_with("default"));
            }
            "server_name" => site.add_names(&directive.words),
            "root" => site.roots.extend(directory(value)),
            "alias" => site.aliases.extend(directory(value)),
            _ => {}
        }
    }
    if site.ports.is_empty() {
        site.ports.push(80);
    }
    site
}

fn upstreams(target: &str, groups: &[&Directive]) -> Vec<Address> {
    let Some(group) = groups
        .iter()
        .find(|group| group.word(0) == authority(target))
    else {
        return Vec::from_iter(local_address(target));
    };
    let servers = group
        .inner()
        .into_iter()
        .filter(|directive| directive.name == "server");
    servers
        .filter_map(|server| local_address(server.word(0)))
        .collect()
}

pub fn parse(text: &str) -> Vec<Directive> {
    let mut tree = Tree::default();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => word.extend(rest.next()),
            '#' if word.is_empty() => drop(rest.find(|character| *character == '\n')),
            '"' | '\'' if word.is_empty() => {
                while let Some(inner) = rest.next().filter(|character| *character != c) {
                    word.extend(if inner == '\\' {
                        rest.next()
                    } else {
                        Some(inner)
                    });
                }
            }
            // As in `${name}`.
            '{' if word.ends_with('$') => {
                word.extend(rest.by_ref().take_while(|character| *character != '}'));
            }
            ';' | '{' | '}' | ' ' | '\t' | '\r' | '\n' => {
                if !word.is_empty() {
                    words.push(take(&mut word));
                }
                if c.is_whitespace() {
                    continue;
                }
                let directive = Directive::new(take(&mut words));
                match c {
                    ';' => tree.add(directive),
                    '{' => tree.open(directive),
                    _ => tree.close(),
                }
            }
            _ => word.push(c),
        }
    }
    tree.finish()
}
