//! Gives backups access to the SQLite files in the directories.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use basic_agent_config::Config;
use basic_database::Primary;
use basic_directories::SqliteAccess;

struct Access {
    /// For temporary and saved files.
    directory: PathBuf,
    pages: Option<Primary>,
    server: Option<Primary>,
}

/// `pages` replicates the files, if anything does. `server` is the database server beside which it does so: until `pages`
/// is in force, the files of that server's writer count.
pub fn access(
    config: &Config,
    pages: Option<Primary>,
    server: Option<Primary>,
) -> Box<dyn SqliteAccess> {
    // A standby site has no writer, and all its files are the backup's.
    let server = server.filter(|_| !config.node.is_standby_site());
    Box::new(Access {
        directory: config.node.data_dir.join("database"),
        pages,
        server,
    })
}

impl Access {
    fn pages(&self) -> Option<&Primary> {
        self.pages.as_ref().filter(|pages| pages.is_in_force())
    }

    fn directory(&self) -> io::Result<&Path> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(&self.directory).map(|()| &*self.directory)
    }
}

impl SqliteAccess for Access {
    fn copy(&self, name: &str, path: &Path) -> io::Result<File> {
        let directory = self.directory()?;
        match self.pages() {
            // A standby writes pages under a lock that does not exclude this process's own connections.
            Some(pages) => pages.copy_sqlite_file(name),
            None => basic_rows::copy_sqlite(path, directory).map_err(io::Error::other),
        }
    }

    fn replace(&self, path: &Path, new: &mut File) -> io::Result<PathBuf> {
        basic_rows::replace_sqlite(path, new, self.directory()?).map_err(io::Error::other)
    }

    fn change(&self, work: Box<dyn FnOnce() -> io::Result<()> + '_>) -> io::Result<()> {
        match self.pages() {
            Some(pages) => pages.change_sqlite_files(work),
            // The store will begin with the writer's files.
            None if (self.server.as_ref()).is_some_and(|server| !server.is_open_writer()) => Err(
                io::Error::other("only the writer can restore a SQLite file"),
            ),
            None => work(),
        }
    }

    fn is_replicated(&self, name: &str) -> bool {
        (self.pages.as_ref()).is_some_and(|pages| pages.replicates_sqlite_file(name))
    }

    fn report_lost(&self, name: &str) {
        if let Some(pages) = &self.pages {
            pages.report_lost_sqlite_file(name);
        }
    }
}
