//! What the agent has left in a standby's file, so that another program's write is noticed and saved.
//!
//! A file's times cannot tell, because a program that only reads it may run a checkpoint. So a digest of all pages is
//! stored before each commit, together with the one before it. The pair is exact after a crash of the agent. It is not
//! synced, so a power cut can cause a needless saved copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "page-digests";

pub(super) type Hash = [u8; 16];

pub(super) struct Digest {
    /// Holds the sums before and after the last commit.
    path: PathBuf,
    file: Option<File>,
    pages: Vec<Hash>,
    sum: u128,
}

impl Digest {
    /// `directory` is the agent's, and `name` the cluster's name of the file.
    pub(super) fn new(directory: &Path, name: &str) -> Self {
        let file = blake3::hash(name.as_bytes()).to_string();
        Self {
            path: directory.join(DIRECTORY).join(file),
            file: None,
            pages: Vec::new(),
            sum: 0,
        }
    }

    /// Takes the hashes of the file's pages. Returns whether they differ from what the agent has left, if that is known.
    pub(super) fn restart(&mut self, pages: Vec<Hash>) -> io::Result<bool> {
        let terms = pages.iter().enumerate().map(|(at, hash)| term(at, hash));
        (self.sum, self.pages) = (terms.fold(0, u128::wrapping_add), pages);
        match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            sums => Ok(!sums?.chunks(16).any(|sum| sum == self.sum.to_be_bytes())),
        }
    }

    /// Announces a commit of these pages, after which the file has `size` of them.
    pub(super) fn advance(
        &mut self,
        written: &[(u32, Hash)],
        size: u32,
        zeros: Hash,
    ) -> io::Result<()> {
        let (before, size) = (self.sum, size as usize);
        for (at, hash) in self.pages.iter().enumerate().skip(size) {
            self.sum = self.sum.wrapping_sub(term(at, hash));
        }
        for at in self.pages.len()..size {
            self.sum = self.sum.wrapping_add(term(at, &zeros));
        }
        self.pages.resize(size, zeros);
        for (page, hash) in written {
            let at = *page as usize - 1;
            if let Some(old) = self.pages.get_mut(at) {
                self.sum = (self.sum.wrapping_sub(term(at, old))).wrapping_add(term(at, hash));
                *old = *hash;
            }
        }
        let open = || {
            File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(&self.path)
        };
        let file = match &mut self.file {
            Some(file) => file,
            closed => closed.insert(open().or_else(|_| {
                self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
                open()
            })?),
        };
        file.write_all_at([before, self.sum].map(u128::to_be_bytes).as_flattened(), 0)
    }

    /// From now on, nothing is expected of the file.
    pub(super) fn forget(&mut self) -> io::Result<()> {
        self.file = None;
        fs::remove_file(&self.path)
    }
}

pub(super) fn hash(page: &[u8]) -> Hash {
    let whole = blake3::hash(page);
    std::array::from_fn(|at| whole.as_bytes()[at])
}

/// Removes the digests, on a node whose files are the app's now or have been saved.
pub(super) fn forget_all(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn term(at: usize, hash: &Hash) -> u128 {
    u128::from_be_bytes(*hash).wrapping_mul(2 * at as u128 + 1)
}
