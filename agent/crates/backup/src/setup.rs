//! `backup setup`: the command asks each agent to test the storage, and then to use it.
//!
//! It calls the agents' peer ports instead of the API. The backups hold the cluster's secrets, so only someone who has
//! those may choose where they go.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use basic_agent_cluster::operations::Actor;
use basic_agent_cluster::records::Records;
use basic_agent_cluster::rpc;
use basic_agent_cluster::settings::reload::Reloader;
use basic_agent_config::{Loaded, OffsiteConfig, RunOn, StorageUrl};
use basic_os::atomic::replace;
use basic_peer::Connector;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio::time::{Instant, sleep};
use toml_edit::{DocumentMut, table, value};

use crate::place::{Hosts, Place};
use crate::restore::RecoveryKey;
use crate::service::Node;
use crate::storage::Location;
use crate::{Error, unusable};

const METHOD: &str = "backups.setup.1";
const TIMEOUT: Duration = Duration::from_secs(120);
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);
const LISTING_INTERVAL: Duration = Duration::from_millis(500);
const CREDENTIALS_FILE: &str = "storage.credentials";

/// The storage that all nodes are to use. It holds secrets.
#[derive(Clone, Serialize, Deserialize)]
pub struct Setup {
    url: String,
    endpoint: Option<String>,
    region: String,
    key: String,
    credentials: String,
    by: Option<String>,
}

/// What a node is asked to do.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Test,
    Apply,
}

/// What a node stores with these settings.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Duty {
    /// It is a witness.
    Nothing,
    Scheduled,
    Continuous,
}

#[derive(Serialize, Deserialize)]
struct Request {
    step: Step,
    setup: Setup,
}

#[derive(Clone)]
struct Responder {
    reloader: Arc<Reloader>,
    records: Records,
    hosts: Hosts,
}

/// The content that a file is to have. `None` deletes it.
struct Content {
    path: PathBuf,
    bytes: Option<Vec<u8>>,
}

impl Setup {
    /// Reads the files that `config` names. Without a key file, it creates a key.
    pub fn new(
        url: &StorageUrl,
        config: &OffsiteConfig,
        by: Option<String>,
    ) -> Result<Self, Error> {
        let key = match &config.key_file {
            Some(_) => RecoveryKey::of(config)?.key,
            None => {
                let mut key = [0; 32];
                getrandom::fill(&mut key).map_err(unusable)?;
                blake3::Hash::from(key).to_string()
            }
        };
        let missing = || unusable("the storage's access key is missing; pass --credentials-file");
        let path = config.credentials_file.as_ref().ok_or_else(missing)?;
        let credentials = basic_os::text::read(path)
            .map_err(|error| unusable(format!("cannot read {}: {error}", path.display())))?;
        Ok(Self {
            url: url.to_string(),
            endpoint: config.endpoint.clone(),
            region: config.region.clone(),
            key,
            credentials,
            by,
        })
    }

    pub fn recovery_key(&self) -> RecoveryKey {
        RecoveryKey {
            key: self.key.clone(),
            credentials: Some(self.credentials.clone()),
            endpoint: self.endpoint.clone(),
            region: Some(self.region.clone()),
        }
    }

    /// Has the agent at `address` carry out a step.
    pub async fn ask(
        &self,
        step: Step,
        connector: &Connector,
        address: SocketAddr,
    ) -> io::Result<Duty> {
        let request = Request {
            step,
            setup: self.clone(),
        };
        timeout(TIMEOUT, rpc::call_at(connector, address, METHOD, &request)).await?
    }

    /// Each key has its own file, because an earlier one may be the only way into earlier backups.
    fn key_file(&self) -> String {
        let id = blake3::derive_key("basic-agent off-site v1: key file", self.key.as_bytes());
        format!("backup-{}.key", &blake3::Hash::from(id).to_hex()[..8])
    }

    fn secrets(&self, directory: &Path) -> Vec<Content> {
        let file = |name: &str, text: &String| Content {
            path: directory.join(name),
            bytes: Some(text.clone().into_bytes()),
        };
        vec![
            file(&self.key_file(), &self.key),
            file(CREDENTIALS_FILE, &self.credentials),
        ]
    }

    /// The files that give a node these settings. Blocks.
    fn files(&self, loaded: &Loaded, duty: Duty) -> io::Result<Vec<Content>> {
        let directory = std::path::absolute(&loaded.config.node.data_dir)?;
        let path = |name: &str| value(directory.join(name).display().to_string());
        let mut document = DocumentMut::new();
        document["backup"] = table();
        let backup = &mut document["backup"];
        backup["url"] = value(&self.url);
        if let Some(endpoint) = &self.endpoint {
            backup["endpoint"] = value(endpoint);
        }
        backup["region"] = value(&self.region);
        backup["key_file"] = path(&self.key_file());
        backup["credentials_file"] = path(CREDENTIALS_FILE);
        backup["continuous"] = value(duty == Duty::Continuous);
        let text = loaded.backup_setup_header() + &document.to_string();
        let mut files = self.secrets(&directory);
        files.push(Content {
            path: loaded.backup_setup_file(),
            bytes: Some(text.into_bytes()),
        });
        Ok(files)
    }
}

pub(crate) fn serve(node: &Node, hosts: Hosts) {
    let responder = Responder {
        reloader: node.reloader.clone(),
        records: node.records.clone(),
        hosts,
    };
    node.rpc.handle(METHOD, move |request: Request| {
        // A caller that disconnects must not leave half of the files.
        let responding = tokio::spawn(responder.clone().respond(request));
        async move {
            let response = responding.await.map_err(|error| error.to_string())?;
            response.map_err(|error| error.to_string())
        }
    });
}

impl Responder {
    async fn respond(self, Request { step, setup }: Request) -> io::Result<Duty> {
        let loaded = self.reloader.loaded().borrow().clone();
        let duty = duty(&loaded);
        match step {
            _ if duty == Duty::Nothing => {}
            Step::Test => self.test(&setup).await?,
            Step::Apply => self.apply(setup, loaded, duty).await?,
        }
        Ok(duty)
    }

    /// Makes each kind of request that the backups need.
    async fn test(&self, setup: &Setup) -> io::Result<()> {
        let scratch = tempfile::tempdir()?;
        swap(setup.secrets(scratch.path())).await?;
        let config = OffsiteConfig {
            endpoint: setup.endpoint.clone(),
            region: setup.region.clone(),
            key_file: Some(scratch.path().join(setup.key_file())),
            credentials_file: Some(scratch.path().join(CREDENTIALS_FILE)),
            ..OffsiteConfig::default()
        };
        let url = StorageUrl::parse(&setup.url).ok_or(io::ErrorKind::InvalidInput)?;
        let hosts = self.hosts.clone();
        let place = Place::new(Location::Bucket(url), &config, self.records.clone(), hosts);
        let storage = place.enter().await.map_err(io::Error::other)?.storage;
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let short = random.to_string();
        let name = format!("tests/{short}");
        let requests = async {
            storage.put(name.clone(), vec![0; 1024]).await?;
            storage.get(name.clone()).await?;
            let began = Instant::now();
            // A listing may lag.
            let is_listed = loop {
                let is_listed = storage.list("tests".to_owned()).await?.contains(&short);
                if is_listed || began.elapsed() > LISTING_TIMEOUT {
                    break is_listed;
                }
                sleep(LISTING_INTERVAL).await;
            };
            storage.delete(name.clone()).await.map(|()| is_listed)
        };
        if requests.await.map_err(io::Error::other)? {
            Ok(())
        } else {
            let fault = "the storage has not listed an object within 30 s of its upload";
            Err(io::Error::other(fault))
        }
    }

    async fn apply(&self, setup: Setup, loaded: Loaded, duty: Duty) -> io::Result<()> {
        let actor = Actor::new(setup.by.as_deref(), None, Some("backup setup"));
        let actor = actor.map_err(io::Error::other)?;
        let url = StorageUrl::parse(&setup.url);
        let files = spawn_blocking(move || setup.files(&loaded, duty)).await??;
        let earlier = swap(files).await?;
        let reloaded = self.reloader.clone().reload(actor.clone()).await;
        let in_force = self.reloader.loaded().borrow().config.offsite.url.clone();
        let fault = match reloaded {
            Ok(_) if in_force == url => return Ok(()),
            Ok(_) => "a variable or a flag overrides [backup] url".to_owned(),
            Err(error) => error.to_string(),
        };
        swap(earlier).await?;
        // A failure is logged and becomes a finding.
        let _ = self.reloader.clone().reload(actor).await;
        Err(io::Error::other(fault))
    }
}

fn duty(loaded: &Loaded) -> Duty {
    let settings = &loaded.config;
    let database = &settings.database;
    if settings.node.is_witness() {
        Duty::Nothing
    } else if database.is_primary() || database.url.is_none() && settings.run_on == RunOn::Writer {
        Duty::Continuous
    } else {
        Duty::Scheduled
    }
}

/// Writes the files, and returns what they held.
async fn swap(files: Vec<Content>) -> io::Result<Vec<Content>> {
    let write = |Content { path, bytes }| {
        let earlier = basic_os::paths::if_present(fs::read(&path))?;
        match bytes {
            Some(bytes) => replace(&path, &bytes)?,
            None => fs::remove_file(&path)?,
        }
        io::Result::Ok(Content {
            path,
            bytes: earlier,
        })
    };
    spawn_blocking(move || files.into_iter().map(write).collect()).await?
}
