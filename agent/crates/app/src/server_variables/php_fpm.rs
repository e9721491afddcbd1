//! `env[NAME] = value` in the pools of PHP-FPM, whose files have the syntax of `php.ini`.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use super::{FILES_MAX, Files, Hosted, Server, assignment, read, substitute, values_of};

/// Where Red Hat's package and a build from source have the main file. Debian's unit names it.
const MAIN_FILES: [&str; 2] = ["/etc/php-fpm.conf", "/usr/local/etc/php-fpm.conf"];

pub(super) fn pools(
    server: &Server<'_>,
    arguments: &[String],
    files: &dyn Files,
) -> Result<Vec<Hosted>, String> {
    let named = values_of(arguments, &["--fpm-config", "-y"])
        .last()
        .map(|file| server.start_directory.join(file));
    let main = named.or_else(|| {
        MAIN_FILES
            .iter()
            .find_map(|file| files.matching(file.as_ref()).pop())
    });
    let main = main.ok_or("the main file of PHP-FPM is unknown")?;
    // A relative pattern begins at the installation's prefix, in whose `etc` the main file is.
    let prefix = main.ancestors().nth(2).unwrap_or(Path::new("/")).to_owned();
    let mut pools = BTreeMap::<String, Hosted>::new();
    let mut section = "global".to_owned();
    let mut lines = VecDeque::from_iter(
        read(files, &main)?
            .split(['\n', '\r'])
            .map(|line| (main.clone(), line.to_owned())),
    );
    let mut count = 0;
    while let Some((file, line)) = lines.pop_front() {
        let line = line.trim_start_matches('\u{feff}').trim();
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            name.clone_into(&mut section);
        }
        let Some((key, text)) = line.split_once('=').filter(|_| !line.starts_with(';')) else {
            continue;
        };
        let value = value(text, server).map(|value| value.replace("$pool", &section));
        if key.trim() == "include" {
            let pattern = value
                .ok_or_else(|| format!("an include in {} is not understood", file.display()))?;
            for included in files.matching(&prefix.join(pattern)).into_iter().rev() {
                count += 1;
                if count > FILES_MAX {
                    return Err(format!("PHP-FPM has more than {FILES_MAX} files"));
                }
                read(files, &included)?
                    .split(['\n', '\r'])
                    .rev()
                    .for_each(|line| lines.push_front((included.clone(), line.to_owned())));
            }
        } else if !section.eq_ignore_ascii_case("global") {
            let pool = pools.entry(section.clone()).or_insert_with(|| Hosted {
                file,
                ..Hosted::default()
            });
            set(pool, key.trim(), value, server);
        }
    }
    Ok(pools.into_values().collect())
}

fn set(pool: &mut Hosted, key: &str, value: Option<String>, server: &Server<'_>) {
    let variable = key
        .strip_prefix("env[")
        .and_then(|rest| rest.strip_suffix(']'));
    match (
        variable.map(|name| name.trim().trim_matches(['"', '\''])),
        value,
    ) {
        (Some(name), Some(value)) => {
            let value = value
                .strip_prefix('$')
                .map_or(value.as_str(), |own| server.inherited(own).unwrap_or(""));
            // The server sets them from the last line to the first, so of two with one name the first counts.
            pool.found
                .variables
                .splice(..0, assignment(&format!("{name}={value}")));
        }
        (Some(name), None) => pool.found.warn(&format!(
            "env[{name}] in {} is not understood",
            pool.file.display()
        )),
        (None, value) if key == "user" => pool.user = value,
        (None, value) if key == "chdir" => pool.directory = value.map(Into::into),
        (None, _) => {}
    }
}

/// `None` for an expression, and for quotes in the middle of a value.
fn value(text: &str, server: &Server<'_>) -> Option<String> {
    let expand = |text: &str| {
        substitute(text, "${", '}', |name| {
            Some(server.inherited(name).unwrap_or("").to_owned())
        })
    };
    let ends = |rest: &str| rest.trim().is_empty() || rest.trim().starts_with(';');
    let text = text.trim();
    if let Some(quoted) = text.strip_prefix('\'') {
        let (value, rest) = quoted.split_once('\'')?;
        return ends(rest).then(|| value.to_owned());
    }
    if let Some(mut rest) = text.strip_prefix('"') {
        let mut value = String::new();
        loop {
            let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
            value += &expand(plain)?;
            rest = &special[1..];
            if special.starts_with('"') {
                return ends(rest).then_some(value);
            } else if rest.starts_with(['"', '\\', '$']) {
                value += &rest[..1];
                rest = &rest[1..];
            } else {
                value.push('\\');
            }
        }
    }
    let bare = text.split(';').next()?.trim();
    match bare.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" => Some("1".to_owned()),
        "false" | "off" | "no" | "none" | "null" => Some(String::new()),
        _ if bare.contains(['"', '\'', '|', '&', '~', '^', '!', '(', ')']) => None,
        // PHP replaces the names of its constants.
        _ if bare.starts_with("E_") || bare.starts_with("PHP_") => None,
        _ => expand(bare),
    }
}
