//! Runs callgrind, valgrind's instruction counter, and parses its profiles.
//!
//! A profile lists costs per source line, grouped by object file and source file. Inlined code
//! keeps its own source file, so every instruction can be attributed to the crate that defines it.
//! Names are compressed: each has a number and is spelled out only on first use. The valgrind
//! manual describes the format.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use basic_tests::harness::process::around;

/// Wraps `inner` in callgrind, which writes to `profile`. If `function` is given, only instructions
/// within calls to it are counted.
pub(crate) fn counting(inner: &Command, profile: &Path, function: Option<&str>) -> Command {
    let mut valgrind = Command::new("valgrind");
    valgrind.arg("--tool=callgrind");
    valgrind.arg(format!("--callgrind-out-file={}", profile.display()));
    if let Some(function) = function {
        valgrind.arg(format!("--toggle-collect={function}"));
    }
    around(valgrind, inner)
}

/// Instruction counts by origin: a crate, the standard library or a shared library.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Profile {
    pub(crate) instructions: BTreeMap<String, u64>,
}

impl Profile {
    /// Reads the profile that callgrind wrote when the process exited.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read(path).context("callgrind has written nothing")?;
        Self::parse(&String::from_utf8_lossy(&text))
            .with_context(|| format!("cannot understand {}", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let (mut objects, mut files) = (Names::default(), Names::default());
        let (mut object, mut file) = ("", "");
        let mut profile = Self::default();
        let mut totals = None;
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if line.starts_with(|c: char| c.is_ascii_digit() || "+-*".contains(c)) {
                let cost = line.split_ascii_whitespace().nth(1);
                let cost: u64 = cost.context("a line without a cost")?.parse()?;
                match profile.instructions.get_mut(origin(object, file)) {
                    Some(sum) => *sum += cost,
                    None => {
                        let origin = origin(object, file).to_owned();
                        profile.instructions.insert(origin, cost);
                    }
                }
            } else if let Some(total) = line.strip_prefix("totals:") {
                totals = Some(total.trim().parse()?);
            } else if let Some((key, value)) = line.split_once('=') {
                match key {
                    "ob" => object = objects.resolve(value)?,
                    "fl" | "fi" | "fe" => file = files.resolve(value)?,
                    // A call's target. This may be the only place where its name is spelled out.
                    "cob" => _ = objects.resolve(value)?,
                    "cfi" | "cfl" => _ = files.resolve(value)?,
                    // Skip the call's inclusive cost on the next line: the callee lists it too.
                    "calls" => _ = lines.next(),
                    _ => {}
                }
            }
        }
        anyhow::ensure!(
            totals == Some(profile.total()),
            "the costs make {}, not {totals:?}",
            profile.total()
        );
        Ok(profile)
    }

    pub(crate) fn total(&self) -> u64 {
        self.instructions.values().sum()
    }
}

/// Resolves compressed names: `(7) name` on first use, then `(7)`.
#[derive(Default)]
struct Names<'a> {
    known: HashMap<&'a str, &'a str>,
}

impl<'a> Names<'a> {
    fn resolve(&mut self, text: &'a str) -> anyhow::Result<&'a str> {
        let (number, name) = text.split_once(')').context("a name without a number")?;
        match name.trim_start() {
            "" => self.known.get(number).copied().context("an unknown name"),
            name => {
                self.known.insert(number, name);
                Ok(name)
            }
        }
    }
}

/// The crate or library to which code in this object file and source file is attributed.
fn origin<'a>(object: &'a str, file: &'a str) -> &'a str {
    let library = object.rsplit('/').next().unwrap_or_default();
    if let Some((library, _)) = library.split_once(".so") {
        return library;
    }
    if let Some((_, path)) = file.split_once("/registry/src/") {
        // The package's directory follows the registry's.
        return without_version(path.split('/').nth(1).unwrap_or_default());
    }
    if file.starts_with("/rustc/") || file.starts_with("/rust/") {
        return "std";
    }
    // A crate's bundled C code is compiled in `PACKAGE/HASH/out/`.
    if let Some((folder, _)) = file.split_once("/out/") {
        return folder.rsplit('/').nth(1).unwrap_or(folder);
    }
    // A workspace crate is identified by its directory.
    let (folder, _) = file.rsplit_once("/src/").unwrap_or_default();
    match folder.rsplit('/').next() {
        None | Some("") => "other",
        Some(folder) => folder,
    }
}

/// Turns `hyper-util-0.1.17` into `hyper-util`.
fn without_version(package: &str) -> &str {
    let mut hyphens = package.match_indices('-').map(|(place, _)| place);
    let is_before_version = |place: &usize| {
        let (major, _) = package[place + 1..].split_once('.').unwrap_or_default();
        !major.is_empty() && major.bytes().all(|byte| byte.is_ascii_digit())
    };
    hyphens
        .find(is_before_version)
        .map_or(package, |place| &package[..place])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "\
# callgrind format
version: 1
cmd:  basic-agent run --config=agent.toml
positions: line
events: Ir

ob=(1) /builds/release/basic-agent
fl=(1) /builds/balancer/src/proxy/worker.rs
fn=(1) basic_balancer::proxy::worker::run
170 20
+3 5
fi=(2) /home/user/.cargo/registry/src/index.crates.io-1949/hyper-util-0.1.17/src/rt.rs
12 100
fe=(1)
* 7
cob=(2) /usr/lib/x86_64-linux-gnu/libc.so.6
cfi=(3) ./string/memmove.S
cfn=(2) memmove
calls=4 200
-1 1000

fl=(4) /rustc/5980/library/core/src/slice.rs
fn=(3) core::slice::sort
9 20

ob=(2)
fl=(3)
fn=(2)
200 1000

totals: 1152
";

    #[test]
    fn instructions_belong_to_the_crate_they_were_written_in() {
        let profile = Profile::parse(SAMPLE).unwrap();
        let expected = [
            ("balancer", 32),
            ("hyper-util", 100),
            ("libc", 1000),
            ("std", 20),
        ];
        let expected = expected.map(|(origin, count)| (origin.to_owned(), count));
        assert_eq!(profile.instructions, BTreeMap::from(expected));
    }

    #[test]
    fn c_code_is_attributed_to_the_package_that_bundles_it() {
        let file = "/release/build/tikv-jemalloc-sys/1f2e/out/build/src/arena.c";
        assert_eq!(origin("basic-agent", file), "tikv-jemalloc-sys");
        assert_eq!(origin("basic-agent", "???"), "other");
    }

    #[test]
    fn a_profile_that_does_not_add_up_is_refused() {
        let cut = SAMPLE.replace("200 1000", "200 100");
        assert!(Profile::parse(&cut).is_err());
        assert!(Profile::parse("").is_err());
        assert!(Profile::parse("ob=(1)\n").is_err());
    }

    #[test]
    fn packages_lose_their_version_only() {
        for (package, name) in [
            ("tokio-1.54.1", "tokio"),
            ("md-5-0.10.6", "md-5"),
            (
                "tikv-jemalloc-sys-0.7.0+5.3.0-1-ge13ca993",
                "tikv-jemalloc-sys",
            ),
            ("unversioned", "unversioned"),
        ] {
            assert_eq!(without_version(package), name);
        }
    }
}
