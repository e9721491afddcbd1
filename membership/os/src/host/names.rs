//! Conventions: what the name of a program, a directory or a file says about it.

use std::path::Path;

use crate::host::files::PathFacts as _;

/// Programs that pass requests on to an app, unless they have loaded one of `APP_MODULES`.
pub const WEB_SERVERS: &[&str] = &[
    "apache2",
    "caddy",
    "envoy",
    "haproxy",
    "httpd",
    "lighttpd",
    "nginx",
    "openresty",
    "traefik",
    "varnishd",
];
/// Libraries with which a web server runs the app itself.
pub const APP_MODULES: &[&str] = &["/libphp", "mod_passenger", "mod_perl", "mod_wsgi"];
/// Programs that run a container, or forward a port into one.
pub const CONTAINER_TOOLS: &[&str] = &[
    "conmon",
    "docker",
    "docker-compose",
    "docker-proxy",
    "pasta",
    "podman",
    "rootlesskit",
    "rootlessport",
    "slirp4netns",
];
/// Parts of the names of images and programs that keep data which the agent cannot replicate.
pub const STATEFUL: [&str; 22] = [
    "cassandra",
    "clickhouse",
    "cockroach",
    "couchdb",
    "dragonfly",
    "elasticsearch",
    "etcd",
    "influxd",
    "kafka",
    "keydb",
    "meilisearch",
    "minio",
    "mongod",
    "mssql",
    "nats",
    "neo4j",
    "opensearch",
    "qdrant",
    "rabbitmq",
    "scylla",
    "solr",
    "typesense",
];

/// Trees that hold no app's data.
const SYSTEM_TREES: &[&str] = &[
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/local/bin",
    "/usr/local/lib",
    "/usr/sbin",
    "/var/cache",
    "/var/lib/apache2",
    "/var/lib/basic-agent",
    "/var/lib/nginx",
    "/var/lib/sss",
    "/var/lib/systemd",
    "/var/lock",
    "/var/log",
    "/var/run",
];
/// Directories in which many programs have their own.
const SHARED_DIRECTORIES: &[&str] = &[
    "/",
    "/home",
    "/media",
    "/mnt",
    "/opt",
    "/root",
    "/srv",
    "/tmp",
    "/usr",
    "/usr/local",
    "/usr/local/share",
    "/usr/share",
    "/var",
    "/var/lib",
    "/var/local",
    "/var/opt",
    "/var/spool",
    "/var/tmp",
    "/var/www",
];
/// Words in the name of a directory, an option or a variable that mean stored data.
const STATE_WORDS: &[&str] = &[
    "attachment",
    "attachments",
    "avatars",
    "blobs",
    "collections",
    "data",
    "database",
    "datadir",
    "db",
    "files",
    "instance",
    "media",
    "repositories",
    "rootdirectory",
    "session",
    "sessions",
    "state",
    "storage",
    "store",
    "upload",
    "uploads",
    "userdir",
    "var",
];
/// Directories of dependencies, caches and logs.
const DISPOSABLE_DIRECTORIES: &[&str] = &[
    ".cache",
    ".git",
    ".hg",
    ".npm",
    ".pytest_cache",
    ".ssh",
    "__pycache__",
    "cache",
    "log",
    "logs",
    "node_modules",
    "pids",
    "run",
    "site-packages",
    "temp",
    "tmp",
    "vendor",
];
/// Files that mark a cache, an environment of packages, or the directory of a database server or an agent.
const FOREIGN_MARKERS: &[&str] = &[
    "CACHEDIR.TAG",
    "PG_VERSION",
    "conda-meta",
    "ibdata1",
    "pyvenv.cfg",
    "store.redb",
];
const CODE_EXTENSIONS: &[&str] = &[
    "c", "cgi", "cjs", "class", "css", "dll", "erb", "ex", "go", "h", "jar", "java", "js", "jsx",
    "lua", "mjs", "php", "pl", "pm", "py", "pyc", "rb", "rs", "ru", "sh", "so", "ts", "tsx", "war",
];
const EDITED_EXTENSIONS: &[&str] = &[
    "cfg", "conf", "env", "html", "ini", "md", "toml", "yaml", "yml",
];
const DISPOSABLE_EXTENSIONS: &[&str] = &["pid", "pyc", "rdb", "sock", "swp", "tmp"];
const DATABASE_EXTENSIONS: &[&str] = &["db", "db3", "s3db", "sq3", "sqlite", "sqlite3"];

/// Whether it is in a tree that holds no app's data.
pub fn is_system(path: &Path) -> bool {
    SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
}

/// Whether it is a directory in which many programs have their own, such as `/srv` or a user's home.
pub fn is_shared(path: &Path) -> bool {
    let is_home = path.parent() == Some("/home".as_ref());
    is_home
        || SHARED_DIRECTORIES
            .iter()
            .any(|shared| path == Path::new(shared))
}

/// Whether a name such as `user_uploads`, `--data-dir` or `MEDIA_ROOT` means stored data.
pub fn means_state(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|c: char| !c.is_ascii_alphanumeric());
    words.any(|word| STATE_WORDS.contains(&word))
}

/// Whether a name such as `uploads` means files that users have sent.
pub fn means_uploads(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|c: char| !c.is_ascii_alphabetic());
    // As a part of a word, `media` is in the names of programs too.
    ["upload", "attachment", "avatar"]
        .iter()
        .any(|part| name.contains(part))
        || words.any(|word| matches!(word, "media" | "medias" | "mediafiles"))
}

/// Whether a text has `part`, and no longer name that begins with it.
pub fn has_whole(text: &str, part: &str) -> bool {
    let goes_on = |c: char| c.is_alphanumeric() || "_-".contains(c);
    text.split(part)
        .skip(1)
        .any(|rest| !rest.starts_with(goes_on))
}

/// Whether it is a usual name for a directory of dependencies, caches or logs.
pub fn is_disposable_name(name: &str) -> bool {
    DISPOSABLE_DIRECTORIES.contains(&name)
}

/// Whether nothing in a directory is the app's state. Reads the disk.
pub fn is_disposable_directory(path: &Path) -> bool {
    is_disposable_name(file_name(path))
        || is_system(path)
        || FOREIGN_MARKERS
            .iter()
            .any(|name| path.join(name).is_present())
}

/// Whether a file is not worth keeping, or is kept with its SQLite database.
pub fn is_disposable_file(path: &Path) -> bool {
    let name = file_name(path);
    is_log(path)
        || has_extension(path, DISPOSABLE_EXTENSIONS)
        || ["-wal", "-shm", "-journal", "_history", "~"]
            .iter()
            .any(|end| name.ends_with(end))
        || name.contains("basic-agent")
        || name.contains(".saved-")
}

/// Whether it is a log. LevelDB's and RocksDB's `000003.log` is data.
pub fn is_log(path: &Path) -> bool {
    let mut parts = file_name(path).split('.');
    let stem = parts.next().unwrap_or_default();
    let is_numbered = stem.bytes().all(|byte| byte.is_ascii_digit());
    let directory = path.parent().map_or("", file_name);
    !is_numbered && (stem == "log" || parts.any(|part| matches!(part, "log" | "out")))
        || matches!(directory, "log" | "logs")
}

/// Whether it is a program's source or binary.
pub fn is_code(path: &Path) -> bool {
    has_extension(path, CODE_EXTENSIONS)
}

/// Whether it is named like a file that an operator edits.
pub fn is_edited(path: &Path) -> bool {
    has_extension(path, EDITED_EXTENSIONS) || file_name(path).starts_with(".env")
}

/// Whether it is named like a lock file.
pub fn is_lock(path: &Path) -> bool {
    let last = file_name(path).rsplit('.').next().unwrap_or_default();
    let managers = [
        "Cargo.",
        "Gemfile.",
        "Pipfile.",
        "composer.",
        "flake.",
        "poetry.",
        "uv.",
        "yarn.",
    ];
    !managers
        .iter()
        .any(|start| file_name(path).starts_with(start))
        && ["lock", "lck", "lockfile"]
            .iter()
            .any(|name| last.eq_ignore_ascii_case(name))
}

/// Whether it is named like a database.
pub fn is_database(path: &Path) -> bool {
    has_extension(path, DATABASE_EXTENSIONS)
}

/// The embedded key-value store or database, other than SQLite's, to which an open file belongs by its name.
pub fn embedded_store(path: &Path) -> Option<&Path> {
    let name = file_name(path);
    // The files of LMDB, and the locks of Lucene's, Xapian's and Tantivy's indexes.
    let names = [
        "data.mdb",
        "lock.mdb",
        "write.lock",
        "flintlock",
        ".tantivy-writer.lock",
    ];
    // LevelDB, RocksDB and Pebble have a numbered manifest, and Badger a value log.
    if names.contains(&name) || name.starts_with("MANIFEST-0") || has_extension(path, &["vlog"]) {
        return path.parent();
    }
    (name.ends_with(".mv.db") || has_extension(path, &["bolt", "boltdb", "duckdb"])).then_some(path)
}

/// The last component, or nothing if that is not text.
pub fn file_name(path: &Path) -> &str {
    (path.file_name().and_then(|name| name.to_str())).unwrap_or_default()
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    (path.extension()).is_some_and(|own| {
        extensions
            .iter()
            .any(|extension| own.eq_ignore_ascii_case(extension))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_write_ahead_log_of_a_key_value_store_is_not_a_log_file() {
        for name in [
            "/a/app.log",
            "/a/app.log.1",
            "/a/nohup.out",
            "/a/logs/today",
        ] {
            assert!(is_log(name.as_ref()), "{name}");
        }
        for name in ["/a/000003.log", "/a/catalog", "/a/blog.txt"] {
            assert!(!is_log(name.as_ref()), "{name}");
        }
    }

    #[test]
    fn only_whole_words_in_a_name_indicate_state() {
        for name in ["--data-dir", "MEDIA_ROOT", "pb_data", "--userDir"] {
            assert!(means_state(name), "{name}");
        }
        for name in ["PATH", "profiles", "variants", "DBUS_SOCKET"] {
            assert!(!means_state(name), "{name}");
        }
    }
}
