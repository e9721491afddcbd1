//! The ports and the servers in HAProxy's configuration.

use std::path::PathBuf;

use basic_os::host::process::Process;

use super::directives::Directive;
use super::{Site, local_address, option};

const SECTIONS: [&str; 10] = [
    "global",
    "defaults",
    "frontend",
    "backend",
    "listen",
    "userlist",
    "resolvers",
    "peers",
    "cache",
    "mailers",
];

pub(crate) fn main_file(master: &Process) -> Option<PathBuf> {
    option(master, "-f")
}

/// Each section is a directive named `section`, whose block has its lines.
pub fn parse(text: &str) -> Vec<Directive> {
    let mut sections: Vec<Directive> = Vec::new();
    for line in text.lines() {
        let words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        let words = Vec::from_iter(words.map(|word| word.trim_matches(['"', '\'']).to_owned()));
        match (words.first(), sections.last_mut()) {
            (Some(first), _) if SECTIONS.contains(&first.as_str()) => sections.push(Directive {
                name: "section".to_owned(),
                words,
                ..Directive::default()
            }),
            (Some(_), Some(section)) => section.block.push(Directive::new(words)),
            _ => {}
        }
    }
    sections
}

/// One site for each section that binds a port and speaks HTTP, with the servers of the backends that it names.
pub(crate) fn sites_in(sections: &[Directive]) -> Vec<(&Directive, Site)> {
    let mut sites = Vec::new();
    let mut default_mode = "tcp";
    for section in sections {
        let mode = arguments(section, &["mode"]).last().unwrap_or(default_mode);
        if section.word(0) == "defaults" {
            default_mode = mode;
        }
        let addresses = arguments(section, &["bind"]).flat_map(|list| list.split(','));
        let ports = Vec::from_iter(
            addresses.filter_map(|address| address.rsplit_once(':')?.1.parse::<u16>().ok()),
        );
        let is_used = |other: &&Directive| {
            arguments(section, &["default_backend", "use_backend"])
                .any(|name| name == other.word(1))
        };
        let lines = sections
            .iter()
            .filter(is_used)
            .chain([section])
            .flat_map(|backend| &backend.block);
        let upstreams = lines
            .filter(|line| line.name == "server")
            .filter_map(|line| local_address(line.word(1)))
            .collect();
        if mode == "http" && !ports.is_empty() {
            sites.push((
                section,
                Site {
                    ports,
                    upstreams,
                    ..Site::default()
                },
            ));
        }
    }
    sites
}

fn arguments<'a>(section: &'a Directive, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
    section
        .block
        .iter()
        .filter(|line| names.contains(&&*line.name))
        .map(|line| line.word(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frontend_has_its_ports_and_the_servers_of_its_backends() {
        let text = "defaults\r\n mode http\r\nfrontend www # site\r\n bind :80,:::8443 v4v6\r\n default_backend app\r\n\
            listen ssh\n mode tcp\n bind :2222\nbackend app\n server a 127.0.0.1:8080 check\nbackend other\n server b 127.0.0.1:9";
        let sections = parse(text);
        let [(_, site)] = &sites_in(&sections)[..] else {
            panic!("one section speaks HTTP")
        };
        assert_eq!(site.ports, [80, 8443]);
        assert_eq!(
            site.upstreams,
            Vec::from_iter(local_address("127.0.0.1:8080"))
        );
    }
}
