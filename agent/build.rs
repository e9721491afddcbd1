//! Tells the binary the commit that it is built from, in `BUILD_COMMIT`. `cargo run` also passes that variable to the
//! program, which would take one with the prefix `BASIC_AGENT_` for a setting.
//!
//! A debug build names none, because each commit would compile it again. Nor does a build from sources without git.

use std::env;
use std::process::Command;

/// What decides whether the binary differs from its commit, relative to this crate.
const SOURCES: [&str; 7] = [
    "src",
    "crates",
    "../balancer",
    "../membership",
    "../sync",
    "../Cargo.toml",
    "../Cargo.lock",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Some(commit) = commit()
    {
        println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    }
}

fn commit() -> Option<String> {
    // Unpacked sources may lie inside another project's repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let history = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    for path in SOURCES.into_iter().chain([history.as_str()]) {
        println!("cargo::rerun-if-changed={path}");
    }
    let commit = git(&["rev-parse", "--short=8", "HEAD"])?;
    let status = ["--no-optional-locks", "status", "--porcelain", "--"];
    let is_modified = !git(&[&status[..], &SOURCES].concat())?.is_empty();
    Some(commit + if is_modified { ".modified" } else { "" })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
