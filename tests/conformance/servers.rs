//! Complete agents in front of gunicorn and uvicorn with their default settings.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use basic_tests::harness::binaries::repository;
use basic_tests::harness::cluster::Cluster;
use basic_tests::harness::http::Client;
use basic_tests::harness::load::Load;
use basic_tests::harness::node::{Service, agent_command};
use basic_tests::harness::process::Signal;
use basic_tests::harness::wait::wait_until;

const LIMIT: Duration = Duration::from_secs(60);

struct Scene {
    cluster: Cluster,
    packages: PathBuf,
    seen: PathBuf,
}

impl Scene {
    fn new(name: &str, nodes: u16) -> Option<Self> {
        let packages = super::packages()?;
        let cluster = Cluster::prepare(name, nodes).unwrap();
        cluster.layout().write().unwrap();
        let seen = cluster.layout().directory().join("seen");
        Some(Self {
            cluster,
            packages,
            seen,
        })
    }

    /// gunicorn on odd nodes, uvicorn on even ones.
    fn app(&self, number: u16) -> Service {
        let node = self.cluster.node(number);
        let arguments = match number % 2 {
            1 => format!("-Bm gunicorn --bind {} app:wsgi", node.app()),
            _ => format!("-Bm uvicorn --port {} app:asgi", node.app().port()),
        };
        let mut command = Command::new("python3");
        command
            .args(arguments.split(' '))
            .current_dir(Path::new(&repository()).join("tests/conformance"))
            .env("PYTHONPATH", &self.packages)
            .env("XDG_RUNTIME_DIR", node.directory())
            .env("SEEN", &self.seen);
        Service::start(&mut command, node.app_log()).unwrap()
    }

    fn agent(&self, number: u16, settings: &[&str]) -> Service {
        let node = self.cluster.node(number);
        let mut command = agent_command(self.cluster.binaries(), &node);
        for setting in settings {
            command.args(["--set", setting]);
        }
        Service::start(&mut command, node.agent_log()).unwrap()
    }

    async fn cli(&self, number: u16, verb: &str) -> Output {
        let mut command = tokio::process::Command::new(self.cluster.binaries().agent());
        command
            .args([verb, "--config"])
            .arg(self.cluster.node(number).config_file());
        command.output().await.unwrap()
    }

    async fn wait_for_status(&self, expected: &str) {
        wait_until(expected, LIMIT, || async {
            let text = String::from_utf8(self.cli(1, "status").await.stdout).unwrap();
            text.contains(expected).then_some(()).ok_or(text)
        })
        .await
        .unwrap();
    }

    async fn wait_until_serving(&self, number: u16) {
        let (client, id) = (Client::default(), format!("n{number}"));
        wait_until(&id, LIMIT, || async {
            match client.get(&self.cluster.proxy(1, "/")).await {
                Ok(answer) if answer.status == 200 && answer.header("basic-node") == Some(&id) => {
                    Ok(())
                }
                _ => Err("it does not serve"),
            }
        })
        .await
        .unwrap();
    }
}

async fn stop(service: &mut Service, signal: Signal) {
    service.signal(signal).unwrap();
    service.exit(LIMIT).await.unwrap();
}

#[tokio::test]
async fn a_rolling_restart_loses_and_repeats_no_request() {
    let Some(scene) = Scene::new("rolling-python", 3) else {
        return;
    };
    let mut nodes = [1, 2, 3].map(|number| (number, scene.app(number), scene.agent(number, &[])));
    for number in 1..=3 {
        scene.wait_until_serving(number).await;
    }
    let url = scene.cluster.proxy(1, "/count");
    let loads =
        [Load::get(&url), Load::post(&url)].map(|load| load.unwrap().per_second(40).start());
    // Node 1 is not restarted, because the clients use its proxy.
    for (number, app, agent) in &mut nodes[1..] {
        let id = format!("n{number}");
        wait_until(&id, LIMIT, || async {
            loads
                .iter()
                .all(|load| load.is_answered_by(&id))
                .then_some(())
                .ok_or("it has no load")
        })
        .await
        .unwrap();
        stop(agent, Signal::TERM).await;
        stop(app, Signal::TERM).await;
        (*app, *agent) = (scene.app(*number), scene.agent(*number, &[]));
        scene.wait_until_serving(*number).await;
    }
    let mut sent = Vec::new();
    for load in loads {
        let report = load.stop().await;
        assert!(report.failures().is_empty(), "{:?}", report.failures());
        sent.extend(report.outcomes.into_iter().map(|outcome| outcome.id));
    }
    for (_, app, _) in &mut nodes {
        stop(app, Signal::TERM).await;
    }
    let seen = fs::read_to_string(&scene.seen).unwrap();
    let mut seen: Vec<_> = seen.lines().collect();
    seen.sort_unstable();
    sent.sort_unstable();
    assert_eq!(seen, sent);
}

#[tokio::test]
async fn leave_reports_requests_that_it_cut_off() {
    let Some(scene) = Scene::new("leave-cuts", 1) else {
        return;
    };
    let (mut app, _agent) = (scene.app(1), scene.agent(1, &["proxy.shutdown_timeout=1s"]));
    scene.wait_until_serving(1).await;
    let leave = async {
        wait_until("the request", LIMIT, || async { fs::metadata(&scene.seen) })
            .await
            .unwrap();
        scene.cli(1, "leave").await
    };
    let (client, url) = (Client::with_timeout(LIMIT), scene.cluster.proxy(1, "/hang"));
    let (_, left) = tokio::join!(client.get(&url), leave);
    stop(&mut app, Signal::INT).await;
    assert_eq!(left.status.code(), Some(1), "{left:?}");
    assert!(
        String::from_utf8_lossy(&left.stderr).contains("aborted"),
        "{left:?}"
    );
}

#[tokio::test]
async fn probe_flags_reach_the_probe_and_doctor() {
    let Some(scene) = Scene::new("probe-flags", 1) else {
        return;
    };
    let mut app = scene.app(1);
    let http = [
        "app.probe_host=app.test",
        "app.probe_headers=X-Probe: 1",
        "app.probe_statuses=401",
    ];
    for (settings, status, doctor) in [
        (&[][..], "status 400", "set [app] probe_host"),
        (&http[..], "is healthy", "probe_statuses accepts"),
        (&["app.probe=tcp"][..], "is healthy", "accepts connections"),
    ] {
        let mut agent = scene.agent(1, &[settings, &["app.health=/strict"]].concat());
        scene.wait_for_status(status).await;
        let report = String::from_utf8(scene.cli(1, "doctor").await.stdout).unwrap();
        assert!(report.contains(doctor), "{report}");
        stop(&mut agent, Signal::TERM).await;
    }
    stop(&mut app, Signal::TERM).await;
}

#[tokio::test]
async fn status_follows_the_cause_of_an_unhealthy_peer() {
    let Some(scene) = Scene::new("peer-cause", 2) else {
        return;
    };
    let _agents = [1, 2].map(|number| scene.agent(number, &["app.probe_statuses=204"]));
    scene
        .wait_for_status(&format!(
            "cannot connect to {}",
            scene.cluster.node(2).app()
        ))
        .await;
    let _app = scene.app(2);
    scene.wait_for_status("answered with status 200").await;
}
