//! The acceptance run: the plan's targets, checked on the whole product under load and node kills.

mod report;
mod resources;
mod users;

use std::collections::HashSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use basic_tests::harness::binaries::Binaries;
use basic_tests::harness::database::Engine;
use basic_tests::harness::http::Client;
use basic_tests::harness::layout::NodeLayout;
use basic_tests::harness::wait::wait_until;
use basic_tests::sql::Connection;
use futures_util::future::try_join_all;
use http::Method;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::report::Report;
use self::resources::Samples;
use self::users::Traffic;
use crate::arguments::Arguments;
use crate::database::NODES;
use crate::database::cluster::Cluster;
use crate::goals::Judged;
use crate::progress;
use crate::results::Results;
use crate::table::{OURS, milliseconds};
use crate::workspace::Workspace;

/// The node that is never killed, because a restart would hide its leaks.
const SURVIVOR: usize = 0;
const MINUTE: Duration = Duration::from_secs(60);
/// When in each minute a node is killed.
const KILL_OFFSET: Duration = Duration::from_secs(15);
const DOWNTIME: Duration = Duration::from_secs(10);
/// The proxies deliberately send a returning server less than its share for this long.
const SLOW_START: Duration = Duration::from_secs(10);
/// Longer than any goal, so that a miss still has a figure.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn run(
    arguments: &Arguments,
    workspace: &Workspace,
    results: &mut Results,
) -> anyhow::Result<()> {
    let default = if arguments.quick { 1 } else { 5 };
    let minutes = u32::from(arguments.minutes.unwrap_or(default));
    // The usual soft limit of 1,024 descriptors is too low for the users' connections.
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;

    let mut report = Report::default();
    let start = Instant::now();
    let mut cluster = Cluster::start(workspace.layout(OURS, NODES)?, false).await?;
    let traffic = Arc::new(Traffic::new(cluster.nodes.clone()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    cluster.settings = format!(
        "\n[sinks.bench]\nurl = \"http://{}\"\nsource = \"table:users\"\n",
        listener.local_addr()?
    );
    let mut receiver = JoinSet::new();
    receiver.spawn(axum::serve(listener, traffic.receiver()).into_future());
    for _ in 0..NODES {
        cluster.add_agent().await?;
    }
    cluster.writer().await?;
    report.add("deployment_ms", milliseconds(start.elapsed()));

    let mut samples = Samples::default();
    let users = traffic.start();
    let load = tokio::select! {
        result = kill_nodes(&mut cluster, &traffic, minutes, &mut report) => result,
        Err(error) = samples.collect(&traffic) => Err(error),
    };
    traffic.lock().stopped = true;
    users.join_all().await;

    // Errors are returned only after the figures are printed.
    let consistency = check_consistency(&traffic, &mut report).await;
    let operations = check_operations(&traffic.nodes[SURVIVOR], &mut report);
    traffic.lock().report(&mut report);
    samples.report(&mut report);
    let mut met = true;
    for table in report.tables(minutes)? {
        met &= table.judged().iter().all(Judged::is_kept);
        results.add_table(&table)?;
    }
    load.and(consistency).and(operations)?;
    // Unlike the caller's check, an error here keeps the logs of a long run.
    ensure!(met || !arguments.check, "a goal was missed");
    Ok(())
}

/// Each minute: chooses the writer, kills a node, restarts it and publishes a shared file.
async fn kill_nodes(
    cluster: &mut Cluster,
    traffic: &Traffic,
    minutes: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    for minute in 0..minutes {
        let start = Instant::now();
        let victim = 1 + minute as usize % 2;
        // The role never moves back by itself, so it would stay on the survivor.
        let writer = if minute % 3 == 2 { SURVIVOR } else { victim };
        let url = format!(
            "http://{}/v1/database/writer",
            cluster.nodes[SURVIVOR].api()
        );
        let body = json!({ "node": cluster.nodes[writer].id() });
        let response = Client::with_timeout(TIMEOUT).put_json(&url, &body).await?;
        ensure!(response.status.is_success(), "{url}: {}", response.text());

        sleep_until(start + KILL_OFFSET).await;
        let was_writer = cluster.writer().await? == victim;
        traffic.lock().down = Some(victim);
        let killed = Instant::now();
        cluster.kill(victim)?;
        report.add("kills", 1.0);
        report.add("writer_kills", f64::from(u8::from(was_writer)));
        let live = (0..cluster.nodes.len()).filter(|node| *node != victim);
        // A client per attempt, so that no idle connection is counted as a user.
        let write = |node| async move { traffic.write(&Client::default(), node).await };
        let write = |node| wait_until("a write", TIMEOUT, move || write(node));
        try_join_all(live.map(write)).await?;
        let failover = killed.elapsed();
        report.add("failover_ms", milliseconds(failover));

        sleep_until(killed + DOWNTIME).await;
        let restarted = Instant::now();
        cluster.restart(victim).await?;
        let rejoin = restarted.elapsed();
        traffic.lock().warm_at = Some(Instant::now() + SLOW_START);
        traffic.lock().down = None;
        report.add("rejoin_ms", milliseconds(rejoin));
        report.add("config_ms", publish(&cluster.nodes, minute).await?);

        sleep_until(start + MINUTE).await;
        progress(format!(
            "acceptance: minute {}/{minutes}: killed {}{}, failover {failover:.1?}, rejoin {rejoin:.1?}; {}",
            minute + 1,
            cluster.nodes[victim].id(),
            if was_writer { " (writer)" } else { "" },
            traffic.lock().end_minute(report),
        ));
    }
    Ok(())
}

/// Returns the milliseconds until every node serves a new version of a shared file.
async fn publish(nodes: &[NodeLayout], version: u32) -> anyhow::Result<f64> {
    let (client, content) = (Client::default(), version.to_string());
    let url = |node: &NodeLayout| format!("http://{}/v1/config/bench/version.txt", node.api());
    let start = Instant::now();
    let response = client
        .call(Method::PUT, &url(&nodes[SURVIVOR]), content.clone().into())
        .await?;
    ensure!(response.status.is_success(), "{}", response.text());
    for url in nodes.iter().map(url) {
        let served = || async {
            let text = client.get(&url).await?.text();
            ensure!(text == content, "it serves {text:?}");
            Ok(())
        };
        wait_until(&url, TIMEOUT, served).await?;
    }
    Ok(milliseconds(start.elapsed()))
}

/// Waits for the tables and the sink to converge, and reports their state even if they do not.
async fn check_consistency(traffic: &Traffic, report: &mut Report) -> anyhow::Result<()> {
    let digest = async |node| {
        let query = "SELECT COUNT(*), BIT_XOR(CRC32(CONCAT_WS(',', id, username, email, phone, \
                     password_hash, created_at))) FROM users";
        connect(node).await?.query(query, &[]).await
    };
    let versions = async || {
        let digests = try_join_all(traffic.nodes.iter().map(&digest)).await?;
        anyhow::Ok(HashSet::<_>::from_iter(digests).len())
    };
    let converged = || async {
        ensure!(versions().await? == 1, "the tables differ");
        ensure!(traffic.lock().backlog() == 0, "the sink is behind");
        Ok(())
    };
    let converged = wait_until("convergence", TIMEOUT, converged).await;
    report.add("table_versions", versions().await? as f64);

    let acknowledged = traffic.lock().acknowledged();
    let mut everywhere = acknowledged.clone();
    for node in &traffic.nodes {
        let mut connection = connect(node).await?;
        let rows = connection.query("SELECT username FROM users", &[]).await?;
        let names = rows.iter().flatten();
        let stored: HashSet<usize> = names.filter_map(|name| name.parse().ok()).collect();
        everywhere.retain(|number| stored.contains(number));
    }
    report.add_share("stored_percent", everywhere.len(), acknowledged.len());
    Ok(converged?)
}

/// Reads the agent's list of alerts, and checks that each one's runbook command exists.
fn check_operations(node: &NodeLayout, report: &mut Report) -> anyhow::Result<()> {
    let agent = Binaries::locate()?.agent();
    let run = |line: String| Command::new(&agent).args(line.split(' ').skip(1)).output();
    let list = run(format!(
        "basic-agent status --coverage --json --api {}",
        node.api()
    ))?;
    let list: Value = serde_json::from_slice(&list.stdout).context("status --coverage")?;
    let rules = list["rules"].as_array().context("no alert rules")?;
    let (mut enabled, mut runnable) = (0, 0);
    for rule in rules {
        let command = rule["runbook"].as_str().context("no runbook")?;
        enabled += usize::from(rule["enabled"] == true);
        runnable += usize::from(run(format!("{command} --help"))?.status.success());
    }
    report.add_share("monitored_percent", enabled, rules.len());
    report.add_share("automated_percent", runnable, rules.len());
    Ok(())
}

async fn connect(node: &NodeLayout) -> anyhow::Result<Connection> {
    Connection::open(&Engine::Mariadb.url(node).context("no URL")?).await
}
