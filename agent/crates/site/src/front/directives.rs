//! A configuration as a tree of directives, with the files that it includes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use basic_os::host::files::PathFacts as _;
use basic_os::host::listing::{entries, matching};

use super::text::Text;

const FILES_MAX: usize = 1000;
const INCLUDE_DEPTH_MAX: usize = 8;
const BLOCK_DEPTH_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct Directive {
    /// In lower case.
    pub name: String,
    pub words: Vec<String>,
    /// The directives of its block, or of the files that it includes.
    pub block: Vec<Directive>,
    pub file: PathBuf,
}

/// A configuration with all that it includes.
#[derive(Debug, Default)]
pub struct Read {
    pub directives: Vec<Directive>,
    pub files: BTreeMap<PathBuf, Text>,
    /// The directories in which a new file would be included.
    pub directories: BTreeSet<PathBuf>,
    /// Why files are left out.
    pub errors: Vec<String>,
}

/// Builds the tree of one file. It tolerates blocks that do not match.
#[derive(Default)]
pub(super) struct Tree {
    top: Vec<Directive>,
    open: Vec<Directive>,
}

struct Reader<'a> {
    base: &'a Path,
    parse: fn(&str) -> Vec<Directive>,
    files_left: usize,
    read: Read,
}

/// Reads a file and those that it includes, whose paths are relative to `base`.
pub fn read(file: &Path, base: &Path, parse: fn(&str) -> Vec<Directive>) -> Read {
    let mut reader = Reader {
        base,
        parse,
        files_left: FILES_MAX,
        read: Read::default(),
    };
    reader.read.directives = reader.file(file, 0);
    reader.read
}

/// The directives and all below them, in their order, but nothing in a block for which `skips` holds.
pub fn flatten(directives: &[Directive], skips: fn(&Directive) -> bool) -> Vec<&Directive> {
    let mut all = Vec::new();
    for directive in directives {
        all.push(directive);
        if !skips(directive) {
            all.extend(flatten(&directive.block, skips));
        }
    }
    all
}

impl Directive {
    pub(super) fn new(mut words: Vec<String>) -> Self {
        let name = words.drain(..words.len().min(1)).collect::<String>();
        Self {
            name: name.to_ascii_lowercase(),
            words,
            ..Self::default()
        }
    }

    /// Empty if there is none at that place.
    pub fn word(&self, place: usize) -> &str {
        self.words.get(place).map_or("", String::as_str)
    }

    /// All directives below it.
    pub fn inner(&self) -> Vec<&Self> {
        flatten(&self.block, |_| false)
    }
}

impl Tree {
    pub(super) fn add(&mut self, directive: Directive) {
        self.push(directive);
    }

    pub(super) fn open(&mut self, directive: Directive) {
        if self.open.len() < BLOCK_DEPTH_MAX {
            self.open.push(directive);
        }
    }

    pub(super) fn close(&mut self) {
        if let Some(directive) = self.open.pop() {
            self.push(directive);
        }
    }

    pub(super) fn finish(mut self) -> Vec<Directive> {
        while !self.open.is_empty() {
            self.close();
        }
        self.top
    }

    fn push(&mut self, directive: Directive) {
        match self.open.last_mut() {
            Some(outer) => outer.block.push(directive),
            None => self.top.push(directive),
        }
    }
}

impl Reader<'_> {
    fn file(&mut self, path: &Path, depth: usize) -> Vec<Directive> {
        if self.files_left == 0 || depth > INCLUDE_DEPTH_MAX {
            let limits =
                format!("the limit is {FILES_MAX} files, included {INCLUDE_DEPTH_MAX} levels deep");
            self.read.errors = vec![format!("{} is not read, because {limits}", path.display())];
            return Vec::new();
        }
        self.files_left -= 1;
        if path.is_directory() {
            self.read.directories.insert(path.to_owned());
            let mut files = entries(path);
            files.sort();
            return files
                .iter()
                .flat_map(|file| self.file(file, depth + 1))
                .collect();
        }
        let text = match Text::read(path) {
            Ok(text) => text,
            Err(error) => {
                self.read
                    .errors
                    .push(format!("cannot read {}: {error}", path.display()));
                return Vec::new();
            }
        };
        let mut directives = (self.parse)(&text.text);
        self.read.files.insert(path.to_owned(), text);
        self.include(&mut directives, path, depth);
        directives
    }

    fn include(&mut self, directives: &mut [Directive], file: &Path, depth: usize) {
        for directive in directives {
            file.clone_into(&mut directive.file);
            if matches!(&*directive.name, "include" | "includeoptional") {
                let pattern = self.base.join(directive.word(0));
                self.read
                    .directories
                    .extend(pattern.parent().map(Path::to_owned));
                let files = matching(&pattern);
                directive.block = files
                    .iter()
                    .flat_map(|file| self.file(file, depth + 1))
                    .collect();
            } else {
                self.include(&mut directive.block, file, depth);
            }
        }
    }
}
