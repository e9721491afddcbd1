//! Reads `[backup]`.

use std::path::PathBuf;
use std::time::Duration;

use super::reader::Reader;
use crate::autopilot::BackupConfig;
use crate::offsite::OffsiteConfig;
use crate::problem::ConfigErrors;
use crate::schema::backup as keys;
use crate::settings::Config;
use crate::sources::Sources;

const DRILL_INTERVAL: Duration = Duration::from_secs(7 * 86_400);

impl Sources {
    /// Reads only `[backup]`, for a command that reaches the storage without an agent.
    ///
    /// # Errors
    /// A file that cannot be read or is not TOML, and whatever is wrong with `[backup]`.
    pub fn offsite(&self) -> Result<OffsiteConfig, ConfigErrors> {
        let mut reader = Reader::new(self.read());
        let (_, offsite) = reader.backup();
        ConfigErrors::of(reader.problems).map_or(Ok(offsite), Err)
    }

    /// Reads only `[node] data_dir`.
    pub fn data_dir(&self) -> PathBuf {
        Reader::new(self.read()).required(&crate::schema::node::DATA_DIR)
    }

    /// Reads only `[backup] dir`.
    pub fn backup_dir(&self) -> Option<PathBuf> {
        Reader::new(self.read()).optional(&keys::DIR)
    }
}

impl Reader {
    pub(super) fn backup(&mut self) -> (BackupConfig, OffsiteConfig) {
        let config = BackupConfig {
            dir: self.optional(&keys::DIR),
            interval: self.required(&keys::INTERVAL),
            keep: self.required(&keys::KEEP),
            key_file: self.optional(&keys::KEY_FILE),
        };
        let mut offsite = OffsiteConfig {
            url: self.optional(&keys::URL),
            endpoint: self.optional(&keys::ENDPOINT).map(|endpoint| endpoint.0),
            region: self.required(&keys::REGION).0,
            credentials_file: self.optional(&keys::CREDENTIALS_FILE),
            key_file: config.key_file.clone(),
            retention: self.required(&keys::RETENTION),
            continuous: self.required(&keys::CONTINUOUS),
            drill_interval: self.optional(&keys::DRILL_INTERVAL),
        };
        // A configuration with only `dir` may predate drills, and its hosts were not sized for them.
        let usual = (offsite.url.is_some() || offsite.continuous).then_some(DRILL_INTERVAL);
        offsite.drill_interval = (offsite.drill_interval.or(usual)).filter(|it| !it.is_zero());
        // `config show` prints the default too, and its output must load.
        let retention = humantime::format_duration(offsite.retention).to_string();
        let has_retention = keys::RETENTION.default() != Some(retention.as_str());
        if let Some(url) = &offsite.url {
            let faults = [
                (
                    config.dir.is_some(),
                    "possible together with [backup] dir; set that on another node",
                ),
                (
                    config.key_file.is_none(),
                    "possible without [backup] key_file, because off-site backups are always encrypted",
                ),
                (
                    offsite.credentials_file.is_none(),
                    "possible without [backup] credentials_file",
                ),
                (
                    self.is_witness,
                    "allowed on a witness, which has neither the database nor the files",
                ),
            ];
            for (_, expected) in faults.into_iter().filter(|(applies, _)| *applies) {
                self.refuse(keys::URL.id(), url.to_string(), expected);
            }
        } else if has_retention && config.dir.is_some() && !offsite.continuous {
            let expected =
                "possible with [backup] dir, whose backups are retained by count; set keep instead";
            self.refuse(keys::RETENTION.id(), retention, expected);
        }
        (config, offsite)
    }

    /// A continuous backup needs a place, and one writer whose log orders all commits.
    pub(super) fn check_continuous(&mut self, settings: &Config) {
        let Config {
            database, offsite, ..
        } = settings;
        let is_primary = database.is_primary();
        let expected = if !offsite.continuous {
            return;
        } else if self.is_witness {
            "allowed on a witness, which has neither the database nor the files"
        } else if database.url.is_some() && !is_primary {
            "possible unless [database] topology is \"primary\": with \"per-node\" no single log holds all commits in order, and a \"shared\" server's log is not the agent's"
        } else if !is_primary && !settings.needs_writer() {
            "possible without a writer; set [database] topology = \"primary\", or without a database [app] run_on = \"writer\""
        } else if settings.backup.dir.is_none() && offsite.url.is_none() {
            "possible without [backup] dir or url"
        } else {
            return;
        };
        self.refuse(keys::CONTINUOUS.id(), true.to_string(), expected);
    }
}
