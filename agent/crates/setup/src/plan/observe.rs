//! Watches the app while it serves a few requests.

use std::thread;
use std::time::{Duration, Instant};

use basic_agent_mirror::inspect::account::Account;
use basic_agent_mirror::inspect::app::{App, Hidden, Usage};
use basic_agent_mirror::inspect::files::Files;
use basic_agent_mirror::inspect::roots::{Roots, program_names};
use basic_agent_mirror::inspect::service::Server;
use basic_agent_mirror::inventory::scan::Scans;
use basic_os::host::facts::observe;
use basic_os::host::process::Process;
use basic_os::host::sockets;

use super::client::Client;
use super::configuration::Configuration;

/// Many apps open their database only during a request. The first limit that is reached ends the requests.
const REQUESTS_MAX: usize = 30;
const DURATION_MAX: Duration = Duration::from_secs(3);

/// All that was seen of the app.
pub(super) struct Observed {
    pub(super) app: App,
    pub(super) account: Option<Account>,
    pub(super) usage: Usage,
    pub(super) servers: Vec<Server>,
    pub(super) configuration: Configuration,
    pub(super) roots: Roots,
    pub(super) files: Files,
}

impl Observed {
    pub(super) fn of(client: &Client, unit: Option<&str>, scans: &Scans) -> Result<Self, Hidden> {
        // A socket unit starts its service only for a request.
        let _ = observe(format_args!("first-request {}", client.name()), || {
            Ok(client.get("/").is_ok())
        });
        let mut app = App::find(&client.url, unit, client.host())?;
        let servers = Server::all(&sockets::streams());
        let look = || Ok(sample_under_requests(app.clone(), client, &servers));
        let sampled = observe(format_args!("usage {}", client.name()), look);
        let (family, usage) = sampled
            .map_err(|it| Hidden::Unknown(it.to_string()))?
            .ok_or(Hidden::NotRunning)?;
        app.family = family;
        Ok(Self::from_usage(app, usage, servers, scans))
    }

    /// Looks at a program once, and sends it nothing.
    pub(super) fn at_once(app: App, scans: &Scans) -> Self {
        let servers = Server::all(&sockets::streams());
        let mut usage = Usage::default();
        app.sample(&servers, &mut usage);
        Self::from_usage(app, usage, servers, scans)
    }

    /// Counts the processes of its workers as the app's own.
    pub(super) fn with(mut self, workers: Vec<Process>, scans: &Scans) -> Self {
        if workers.is_empty() {
            return self;
        }
        self.app.family.extend(workers);
        self.app.sample(&self.servers, &mut self.usage);
        Self::from_usage(self.app, self.usage, self.servers, scans)
    }

    fn from_usage(app: App, usage: Usage, servers: Vec<Server>, scans: &Scans) -> Self {
        let account = Account::find(&app.user().to_string());
        let mut roots = Roots::of(&app, account.as_ref(), &usage);
        let scan = account.as_ref().and_then(|it| scans.of(it));
        // A person's files are only named, as open places.
        if let Some((account, scan)) = account.as_ref().filter(|it| it.is_for_service).zip(scan) {
            roots.add_owned(&program_names(&app, &usage), account, &scan.tops);
        }
        let configuration = Configuration::read(&app, &usage, &roots);
        configuration.add_roots(&mut roots);
        let files = Files::search((&app, account.as_ref()), &usage, &roots, &|_| false);
        Self {
            app,
            account,
            usage,
            servers,
            configuration,
            roots,
            files,
        }
    }
}

/// The app's processes afterwards, and what they have had open. `None` if the app has exited.
fn sample_under_requests(
    mut app: App,
    client: &Client,
    servers: &[Server],
) -> Option<(Vec<Process>, Usage)> {
    let mut usage = Usage::default();
    thread::scope(|scope| {
        let requests = scope.spawn(|| {
            let began = Instant::now();
            for _ in 0..REQUESTS_MAX {
                if client.front_page().is_err() || began.elapsed() > DURATION_MAX {
                    break;
                }
            }
        });
        loop {
            let is_last = requests.is_finished();
            app = app.refreshed()?;
            app.sample(servers, &mut usage);
            if is_last {
                return Some((app.family, usage));
            }
        }
    })
}
