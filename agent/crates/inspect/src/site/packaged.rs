//! Keeps the files of nginx's package as they are, when the proxy takes the server's ports.
//!
//! Files such as `proxy_params` use variables that must change. But unattended upgrades hold a package back once both
//! the host and the distribution have changed one of its files, and Debian does change these. So the sites include
//! changed copies instead.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::configuration::Configuration;
use super::files::{SiteFile, SiteFiles};
use super::rewrite::{self, nginx};
use super::server::Moved;
use crate::front::text::Text;
use basic_agent_config::WebServerKind::Nginx;

/// A copy has its original's path and this.
pub(super) const SUFFIX: &str = ".basic-agent";
const HEADER: &str =
    "# A copy by basic-agent. Edit the original, and run `basic-agent configure --public`.\n";
/// In the server's directory. The snippet includes `fastcgi.conf`.
const FILES: [&str; 6] = [
    "fastcgi.conf",
    "fastcgi_params",
    "proxy_params",
    "scgi_params",
    "snippets/fastcgi-php.conf",
    "uwsgi_params",
];

pub(super) fn original_of(copy: &Path) -> Option<PathBuf> {
    copy.to_str()?.strip_suffix(SUFFIX).map(PathBuf::from)
}

/// Makes the copies anew, and takes back the edits that an earlier release has made in the originals.
pub fn use_copies(site: &mut SiteFiles, configuration: &Configuration) {
    let Some(moved) = site.moved.filter(|_| site.server.kind == Nginx) else {
        return;
    };
    let root = configuration.server.root();
    // A file that a wildcard includes must change in place.
    let named = configuration
        .named(&["include"])
        .map(|include| root.join(include.word(0).trim_end_matches(SUFFIX)));
    let is_packaged = |path: &PathBuf| {
        FILES.iter().any(|name| root.join(name) == *path)
            && site.files.iter().any(|file| file.path == *path)
    };
    let originals = BTreeSet::from_iter(named.filter(is_packaged));
    site.files.retain(|file| {
        original_of(&file.path).is_none_or(|original| !originals.contains(&original))
    });
    let redirect =
        |text: &str| nginx::include_copies(text, |name| originals.contains(&root.join(name)));
    let mut copies = Vec::new();
    for file in &mut site.files {
        if originals.contains(&file.path) {
            file.text = file.text.map(|text| rewrite::to_public(Nginx, text, moved));
            copies.push(SiteFile {
                path: format!("{}{SUFFIX}", file.path.display()).into(),
                text: file.text.map(|text| redirect(&copy_of(text, moved))),
                ..file.clone()
            });
        } else if configuration.read.files.contains_key(&file.path) {
            file.text = file.text.map(redirect);
        }
    }
    site.files.extend(copies);
}

/// The originals that differ from their copies by now. The error of one that cannot be read is reported elsewhere.
pub(super) fn outdated(configuration: &Configuration, moved: Moved) -> Vec<PathBuf> {
    let differing = |(path, copy): (&PathBuf, &Text)| {
        let original = original_of(path)?;
        let current = copy_of(&Text::read(&original).ok()?.text, moved);
        (copy.text.replace(SUFFIX, "") != current).then_some(original)
    };
    configuration
        .read
        .files
        .iter()
        .filter_map(differing)
        .collect()
}

fn copy_of(original: &str, moved: Moved) -> String {
    format!(
        "{HEADER}{}",
        rewrite::to_loopback(Nginx, original, false, moved)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_include_names_the_copy_until_the_ports_return() {
        let before = "location / { include proxy_params; include \"proxy_params\"; include own; }";
        let redirect = |text: &str| nginx::include_copies(text, |name| name == "proxy_params");
        let after = redirect(before);
        assert_eq!(after, before.replace("_params", "_params.basic-agent"));
        assert_eq!(redirect(&after), after);
        assert_eq!(rewrite::to_public(Nginx, &after, Moved::USUAL), before);
    }
}
