//! A configuration as a tree of directives, with the files that it includes.

use std::path::Path;

use crate::inspect::files::small_text;
use crate::inspect::roots::{entries, matching};

const FILES_MAX: usize = 1000;
const INCLUDE_DEPTH_MAX: usize = 8;
const BLOCK_DEPTH_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Directive {
    /// In lower case.
    pub(super) name: String,
    pub(super) words: Vec<String>,
    /// The directives of its block, or of the files that it includes.
    pub(super) block: Vec<Directive>,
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
}

/// Reads a file and those that it includes, whose paths are relative to `base`.
pub(super) fn read(file: &Path, base: &Path, parse: fn(&str) -> Vec<Directive>) -> Vec<Directive> {
    let mut reader = Reader {
        base,
        parse,
        files_left: FILES_MAX,
    };
    reader.file(file, 0)
}

/// The directives and all below them, in their order, but nothing in a block for which `skips` holds.
pub(super) fn flatten(directives: &[Directive], skips: fn(&Directive) -> bool) -> Vec<&Directive> {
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
    fn new(mut words: Vec<String>) -> Self {
        let name = words.drain(..words.len().min(1)).collect::<String>();
        Self {
            name: name.to_ascii_lowercase(),
            words,
            block: Vec::new(),
        }
    }

    /// Empty if there is none at that place.
    pub(super) fn word(&self, place: usize) -> &str {
        self.words.get(place).map_or("", String::as_str)
    }

    /// All directives below it.
    pub(super) fn inner(&self) -> Vec<&Self> {
        flatten(&self.block, |_| false)
    }
}

impl Tree {
    pub(super) fn add(&mut self, words: Vec<String>) {
        self.push(Directive::new(words));
    }

    pub(super) fn open(&mut self, words: Vec<String>) {
        if self.open.len() < BLOCK_DEPTH_MAX {
            self.open.push(Directive::new(words));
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
            return Vec::new();
        }
        self.files_left -= 1;
        if path.is_dir() {
            let mut files = entries(path);
            files.sort();
            return files
                .iter()
                .flat_map(|it| self.file(it, depth + 1))
                .collect();
        }
        let mut directives = (self.parse)(&small_text(path));
        self.include(&mut directives, depth);
        directives
    }

    fn include(&mut self, directives: &mut [Directive], depth: usize) {
        for directive in directives {
            if matches!(&*directive.name, "include" | "includeoptional") {
                let files = matching(&self.base.join(directive.word(0)));
                directive.block = files
                    .iter()
                    .flat_map(|it| self.file(it, depth + 1))
                    .collect();
            } else {
                self.include(&mut directive.block, depth);
            }
        }
    }
}
