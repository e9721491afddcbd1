//! Recognises the directory in which certbot, Caddy or Traefik keeps its certificates.
//!
//! It goes by the contents, because a container's volume can have any path.

use std::io;
use std::path::Path;

use basic_os::paths;

/// Whether the directory is such a store, and not one that has a store among other data.
pub(super) fn is_store(directory: &Path) -> io::Result<bool> {
    let names = paths::if_present(paths::names(directory))?.unwrap_or_default();
    let names = Vec::from_iter(names.iter().map(|name| name.to_string_lossy()));
    let has = |name: &str| names.iter().any(|entry| entry == name);
    let is_traefiks = |name: &str| name.starts_with("acme") && name.ends_with(".json");
    if names == ["caddy"] && directory.join("caddy").is_dir() {
        return is_store(&directory.join("caddy"));
    }
    let is_certbot = has("live") && has("archive") && has("renewal");
    let is_caddy = has("certificates") && (has("acme") || has("pki"));
    let is_traefik = !names.is_empty() && names.iter().all(|name| is_traefiks(name));
    Ok(is_certbot || is_caddy || is_traefik)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_of_nothing_but_a_store_counts() {
        for (contents, expected) in [
            ("accounts archive live renewal", true),
            ("caddy/acme caddy/certificates caddy/locks", true),
            ("certificates locks pki", true),
            ("acme.json", true),
            ("acme.json uploads", false),
            ("caddy/acme caddy/certificates caddy/locks uploads", false),
            ("archive certificates live", false),
            ("", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            for name in contents.split_whitespace() {
                std::fs::create_dir_all(directory.path().join(name)).unwrap();
            }
            assert_eq!(is_store(directory.path()).unwrap(), expected, "{contents}");
        }
    }
}
