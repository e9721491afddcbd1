//! The sites of nginx.

use std::mem::take;
use std::path::{Path, PathBuf};

use super::directives::{self, Directive, Tree, flatten};
use super::{Site, authority, directory, local_address, option};
use crate::inspect::process::Process;
use crate::inspect::sockets::Address;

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
            .find(|it| it.exists())
    };
    given
        .or_else(usual)
        .map(|file| sites(&file))
        .unwrap_or_default()
}

pub(super) fn sites(file: &Path) -> Vec<Site> {
    let configuration = directives::read(file, file.parent().unwrap_or(file), parse);
    let all = flatten(&configuration, |it| {
        matches!(&*it.name, "server" | "upstream" | "stream")
    });
    let groups = Vec::from_iter(all.iter().copied().filter(|it| it.name == "upstream"));
    let servers = all.iter().filter(|it| it.name == "server");
    servers.map(|server| site(server, &groups)).collect()
}

fn site(server: &Directive, groups: &[&Directive]) -> Site {
    let mut site = Site::default();
    let inner = server.inner();
    let front_page = inner
        .iter()
        .filter(|it| it.name == "location" && it.words == ["/"]);
    let front_page = front_page.flat_map(|it| it.inner());
    for pass in front_page.chain(inner.iter().copied()) {
        if PASSES.contains(&&*pass.name) {
            site.upstreams.extend(upstreams(pass.word(0), groups));
        }
    }
    for directive in inner {
        let value = directive.word(0);
        match &*directive.name {
            "listen" => {
                let port = value.rsplit(':').next().and_then(|it| it.parse().ok());
                site.ports.push(port.unwrap_or(80));
                site.is_default |= directive.words.iter().any(|it| it.starts_with("default"));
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
    let Some(group) = groups.iter().find(|it| it.word(0) == authority(target)) else {
        return Vec::from_iter(local_address(target));
    };
    let servers = group.inner().into_iter().filter(|it| it.name == "server");
    servers.filter_map(|it| local_address(it.word(0))).collect()
}

pub(super) fn parse(text: &str) -> Vec<Directive> {
    let mut tree = Tree::default();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.extend(chars.next()),
            '#' if word.is_empty() => drop(chars.find(|it| *it == '\n')),
            '"' | '\'' if word.is_empty() => {
                while let Some(inner) = chars.next().filter(|it| *it != c) {
                    word.extend(if inner == '\\' {
                        chars.next()
                    } else {
                        Some(inner)
                    });
                }
            }
            // As in `${name}`.
            '{' if word.ends_with('$') => word.extend(chars.by_ref().take_while(|it| *it != '}')),
            ';' | '{' | '}' | ' ' | '\t' | '\r' | '\n' => {
                words.extend(Some(take(&mut word)).filter(|it| !it.is_empty()));
                match c {
                    ';' => tree.add(take(&mut words)),
                    '{' => tree.open(take(&mut words)),
                    '}' => {
                        words.clear();
                        tree.close();
                    }
                    _ => {}
                }
            }
            _ => word.push(c),
        }
    }
    tree.finish()
}
