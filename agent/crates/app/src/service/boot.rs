//! Finds what would start a disabled unit at boot all the same, such as a target that groups the app's units.

use std::io;

use basic_os::unit::Properties;

use super::Problem;

/// `starters` want or require the unit `name`.
pub(super) async fn inspect(name: &str, mut starters: Vec<String>) -> io::Result<Option<Problem>> {
    let mut next = 0;
    while let Some(starter) = starters.get(next).cloned() {
        let found = Properties::of(&starter, "UnitFileState,WantedBy,RequiredBy").await?;
        if found.get("UnitFileState") == "enabled" {
            let unit = name.to_owned();
            return Ok(Some(Problem::StartedAtBoot { unit, starter }));
        }
        for above in starters_in(&found) {
            if starter.ends_with(".target") && !starters.contains(&above) {
                starters.push(above);
            }
        }
        next += 1;
    }
    Ok(None)
}

/// The units that want or require the one with these properties.
pub(super) fn starters_in(found: &Properties) -> Vec<String> {
    let lists = ["WantedBy", "RequiredBy"].map(|kind| found.get(kind));
    let names = lists.into_iter().flat_map(str::split_whitespace);
    names.map(str::to_owned).collect()
}
