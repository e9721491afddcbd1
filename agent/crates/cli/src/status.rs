//! `status`: shows cluster health, and each problem with its start time, evidence and next step.
//!
//! The exit code is 1 if a finding of this node has severity error, and 0 otherwise, as with `etcdctl endpoint health` and
//! `systemctl status`. If warnings failed scripts, users would ignore the exit code and miss errors too.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use basic_agent_types::access::AccessPolicy;
use basic_agent_types::alerts::{ClusterFinding, ClusterFindings};
use basic_agent_types::finding::{Finding, Kind};
use basic_agent_types::inspection::Inspection;
use basic_agent_types::members::Members;
use basic_agent_types::proxy::Endpoint;
use basic_agent_types::safety::Safety;
use basic_agent_types::status::Status as Report;
use clap::Args;

use basic_agent_cluster::os::resources::bytes;

use super::CliError;
use super::client::{Client, Target};
use super::flags::{ClientArgs, FormatArgs};
use super::gaps::Gaps;
use super::output::{Colour, Output, shown};
use super::sync::SILENT_MS;
use super::time::{age, age_of, span};

/// Flags of `status`.
#[derive(Debug, Args)]
pub(super) struct Status {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// List what is monitored, with each alert's runbook command.
    #[arg(long)]
    coverage: bool,
    /// Show every section. Without this, a terminal gets a summary unless there is an error.
    #[arg(long)]
    all: bool,
}

impl Status {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if self.coverage {
            return super::alerts::coverage(client, self.format, output).await;
        }
        let response = client.get(Target::new("/v1/status")).await?;
        if self.format.json {
            output.document(&response.body)?;
        }
        let status: Report = response.json()?;
        if !self.format.json {
            let mut gaps = Gaps::default();
            self.show(&status, client, &mut gaps, output).await?;
            gaps.report(output);
        }

        if status.findings.iter().any(|finding| finding.is_error()) {
            return Err(CliError::Attention);
        }
        Ok(())
    }

    /// Prints the status together with what further requests add to it.
    async fn show(
        &self,
        status: &Report,
        client: &Client,
        gaps: &mut Gaps,
        output: &mut Output,
    ) -> Result<(), CliError> {
        if !status.ready {
            let standby = crate::backup::standby_line(client).await;
            if let Some(Some(mut text)) = gaps.note("whether this is a standby site", standby) {
                for finding in &status.findings {
                    let described = describe_finding(finding, SystemTime::now(), output);
                    let _ = write!(text, "\n{described}");
                }
                return output.text(&text);
            }
        }
        let data = data_line(status, client, gaps, output).await;
        output.text(&data)?;

        let inspection: Option<Inspection> = gaps
            .get(client, "/v1/inspection", "the app's unreplicated state")
            .await;
        let others = findings_of_others(client, &status.own_id, gaps, output).await;
        let findings = merged(status.findings.clone(), &status.own_id, others);
        let is_brief = output.is_terminal()
            && !self.all
            && status.ready
            && !findings.iter().any(|finding| finding.is_error());
        output.text(&describe(
            status,
            &findings,
            &inspection.unwrap_or_default(),
            is_brief,
            SystemTime::now(),
            output,
        ))?;
        output.text(&crate::public::lines(client, gaps).await)?;
        let policy: Option<AccessPolicy> = gaps
            .get(client, "/v1/access/policy", "the warnings about access")
            .await;
        for warning in policy.into_iter().flat_map(|policy| policy.warnings) {
            let line = format!("warning: {}; {}", warning.fact, warning.next);
            output.text(&format!("{:<12} {}\n", "access", shown(&line)))?;
        }
        if is_brief {
            output.line(&output.paint(
                Some(Colour::Faint),
                "`basic-agent status --all` shows more.",
            ))?;
        }
        Ok(())
    }
}

/// Whether the data is safe. Scripts look for this line, so it is printed even if the answer is unknown.
async fn data_line(
    status: &Report,
    client: &Client,
    gaps: &mut Gaps,
    output: &mut Output,
) -> String {
    // A witness knows nothing about the database, so its own judgement of the data's safety would be wrong.
    let safety: Option<Safety> = match is_witness(client, status, gaps).await {
        Some(true) => {
            return "data: this node is a witness, and has none; `status` on another node reports whether it is safe\n".to_owned();
        }
        Some(false) => gaps.get(client, "/v1/safety", "the data's safety").await,
        None => None,
    };
    let refusal = status.writes_refused.as_deref();
    match safety {
        Some(safety) => crate::safety::line(&safety, refusal, SystemTime::now(), output),
        None => {
            let unknown = output.paint(Some(Colour::Doubtful), "its safety is unknown");
            format!("data: {unknown}\n")
        }
    }
}

/// `None` if that cannot be found out.
async fn is_witness(client: &Client, status: &Report, gaps: &mut Gaps) -> Option<bool> {
    // Only a node without an app can be one, which spares the others a request.
    if reported(&status.app).is_some() {
        return Some(false);
    }
    let Members { members, .. } = gaps
        .get(client, "/v1/members", "whether this node is a witness")
        .await?;
    let own = members.iter().find(|member| member.id == status.own_id);
    Some(own.is_some_and(|own| own.labels.contains_key(basic_agent_config::WITNESS_LABEL)))
}

/// What only other nodes know, such as a failed job or backup on the writer. It does not affect the exit code.
async fn findings_of_others(
    client: &Client,
    own: &str,
    gaps: &mut Gaps,
    output: &mut Output,
) -> Vec<ClusterFinding> {
    let all: Option<ClusterFindings> = gaps
        .get(client, "/v1/findings", "the other nodes' findings")
        .await;
    let all = all.unwrap_or_default();
    crate::logs::report_unreachable(&all.unreachable, output);
    all.findings
        .into_iter()
        .filter(|finding| finding.reported_by.iter().all(|node| node != own))
        .collect()
}

/// Adds the other nodes' findings. One that reads the same for several nodes is shown once, with their names.
fn merged(own: Vec<Finding>, own_id: &str, others: Vec<ClusterFinding>) -> Vec<Finding> {
    let mut all = Vec::from_iter(own.into_iter().map(|finding| ClusterFinding {
        finding,
        reported_by: vec![own_id.to_owned()],
    }));
    let wording = |it: &Finding| {
        (
            it.kind.clone(),
            it.fact.clone(),
            it.cause.clone(),
            it.next.clone(),
        )
    };
    for other in others {
        match all
            .iter_mut()
            .find(|known| wording(&known.finding) == wording(&other.finding))
        {
            Some(known) => known.reported_by.extend(other.reported_by),
            None => all.push(other),
        }
    }
    let attribute = |mut it: ClusterFinding| {
        if it.reported_by != [own_id] {
            let _ = write!(
                it.finding.fact,
                " (reported by {})",
                it.reported_by.join(", ")
            );
        }
        it.finding
    };
    all.into_iter().map(attribute).collect()
}

/// The report. Text from the agent is sanitized for the terminal. Writing to a string cannot
/// fail.
fn describe(
    status: &Report,
    findings: &[Finding],
    inspection: &Inspection,
    is_brief: bool,
    now: SystemTime,
    output: &Output,
) -> String {
    let mut text = verdict(status, findings.len(), output);
    for finding in findings {
        let _ = write!(text, "\n{}", describe_finding(finding, now, output));
    }
    if !is_brief || !findings.is_empty() {
        text.push('\n');
    }
    let has_advice = inspection.skipped.is_some() || inspection.next.is_some();
    let summary = [
        ("members", Some(members(status))),
        ("app", app(status, findings, now)),
        (
            "app's state",
            app_state(inspection).filter(|_| !is_brief || has_advice),
        ),
        (
            "database",
            status
                .database
                .as_ref()
                // A witness has neither.
                .filter(|report| report.engine.is_some() || reported(&status.app).is_some())
                .map(database),
        ),
    ];
    let details = [
        ("proxy", proxy(status)),
        ("replication", replication(status)),
        ("gossip", gossip(status)),
        ("disk", disk(status)),
        ("agent", agent(status)),
    ];
    let details = details.into_iter().filter(|_| !is_brief);
    for (name, sentence) in summary.into_iter().chain(details) {
        if let Some(sentence) = sentence {
            let sentence = sentence.replace('\n', "\n             ");
            let _ = writeln!(text, "{name:<12} {sentence}");
        }
    }
    text
}

fn database(report: &basic_database_types::Report) -> String {
    let problems = report.nodes.iter().flat_map(|node| &node.problems);
    let hints = problems.filter(|problem| problem.code == basic_database_types::Code::Hint);
    let hints = hints.map(|hint| format!("hint: {hint}; {}", hint.next));
    let lines = std::iter::once(report.to_string()).chain(hints);
    Vec::from_iter(lines.map(|line| shown(&line).to_string())).join("\n")
}

fn verdict(status: &Report, finding_count: usize, output: &Output) -> String {
    let node = shown(&status.own_id);
    let cluster = shown(&status.cluster);
    let (colour, verdict) = match (finding_count, status.ready) {
        (0, false) => {
            let state = shown(&status.state);
            (
                Colour::Doubtful,
                format!("nothing is wrong, but it is not ready yet (state {state})."),
            )
        }
        (0, _) => (Colour::Good, "all is well.".to_owned()),
        (1, _) => (Colour::Bad, "one thing needs attention.".to_owned()),
        (count, _) => (Colour::Bad, format!("{count} things need attention.")),
    };
    format!(
        "{node} in cluster {cluster}: {}\n",
        output.paint(Some(colour), &verdict)
    )
}

fn describe_finding(finding: &Finding, now: SystemTime, output: &Output) -> String {
    let (severity, colour) = match finding.is_error() {
        true => ("error", Colour::Bad),
        false => ("warning", Colour::Doubtful),
    };
    let fact = shown(&finding.fact);
    let since = finding.since.as_ref().and_then(|since| age_of(since, now));
    let since = since.map(|age| format!(" (for {age})"));
    let severity = output.paint(Some(colour), severity);
    let mut text = format!("{severity}: {fact}{}\n", since.unwrap_or_default());
    if !finding.kind.is_empty() {
        let _ = writeln!(text, "  {:<10}{}", "kind", shown(&finding.kind));
    }
    for (name, line) in [
        ("cause", &finding.cause),
        ("evidence", &finding.evidence),
        ("next", &finding.next),
    ] {
        if !line.is_empty() {
            let _ = writeln!(text, "  {name:<10}{}", shown(line));
        }
    }
    text
}

fn members(status: &Report) -> String {
    let states = status.members.iter().filter(|(state, _)| *state != "total");
    let states: Vec<_> = states
        .filter(|(_, count)| **count > 0)
        .map(|(state, count)| format!("{count} {}", shown(state)))
        .collect();
    let total = status.members.get("total");
    match (total, states.is_empty()) {
        (Some(total), false) => format!("{total}: {}", states.join(", ")),
        (Some(total), true) => total.to_string(),
        (None, false) => states.join(", "),
        (None, true) => "unknown".to_owned(),
    }
}

fn app(status: &Report, findings: &[Finding], now: SystemTime) -> Option<String> {
    let app = reported(&status.app)?;
    let url = shown(&app.url);
    // A healthy app has a reason only while its requests must wait.
    if let (Some(true), Some(reason)) = (app.healthy, &app.reason) {
        return Some(format!("{url} is {}", shown(reason)));
    }
    // The writer announces an app as healthy until it fails, which includes a long start.
    let is_starting = |it: &Finding| {
        it.is(Kind::AppStarting) && it.node.as_ref() == Some(&status.own_id) && it.subject.is_none()
    };
    if app.healthy == Some(true) && findings.iter().any(is_starting) {
        return Some(format!("{url} is starting"));
    }
    let health = match app.healthy {
        Some(true) => "is healthy",
        Some(false) => "is not healthy",
        None => "has not been probed yet",
    };
    let since = age_of(&app.since, now).map(|age| format!(", for {age}"));
    let reason = app.reason.as_ref().filter(|reason| !reason.is_empty());
    let reason = reason.map(|reason| format!(": {}", shown(reason)));
    Some(format!(
        "{url} {health}{}{}",
        since.unwrap_or_default(),
        reason.unwrap_or_default()
    ))
}

fn app_state(inspection: &Inspection) -> Option<String> {
    inspection.at.as_ref()?;
    let mut text = match (&inspection.skipped, inspection.findings.len()) {
        (Some(reason), _) => format!("not inspected: {reason}"),
        (None, 0) => "nothing was seen that the settings do not cover".to_owned(),
        (None, _) => "needs attention; see above".to_owned(),
    };
    if inspection.skipped.is_none() {
        text.extend(inspection.basis.iter().map(|basis| format!("; {basis}")));
    }
    text.extend(inspection.next.iter().map(|next| format!("; {next}")));
    if !inspection.dismissed.is_empty() {
        let _ = write!(text, "; {} dismissed", inspection.dismissed.len());
    }
    Some(shown(&text))
}

fn proxy(status: &Report) -> Option<String> {
    let proxy = reported(&status.proxy)?;

    let mut text = format!(
        "{}, {} requests, {} failed, {} retried",
        shown(&proxy.listen),
        proxy.requests,
        proxy.failed,
        proxy.retried,
    );
    for endpoint in &proxy.endpoints {
        let _ = write!(text, "\n{}", describe_endpoint(endpoint));
    }
    Some(text)
}

fn describe_endpoint(endpoint: &Endpoint) -> String {
    let ejected = if endpoint.ejected { ", ejected" } else { "" };
    let errors = Some(endpoint.errors)
        .filter(|count| *count > 0)
        .map_or_else(String::new, |count| format!(" ({count} answered 5xx)"));
    format!(
        "{} at {}: {}{ejected}, {} requests{errors}, {} failures, {} in flight",
        shown(&endpoint.id),
        shown(&endpoint.target),
        shown(&endpoint.admission),
        endpoint.requests,
        endpoint.failures,
        endpoint.in_flight,
    )
}

fn replication(status: &Report) -> Option<String> {
    let sync = reported(&status.sync)?;
    let mut text = String::from(if sync.caught_up {
        "caught up"
    } else {
        "catching up"
    });
    let count = |count: u64| (count > 0).then_some(count);
    for peer in &sync.peers {
        // A connection to a peer that is cut off, or whose process is stopped, may stay up for minutes.
        let silent = peer.silent_ms.filter(|ms| *ms >= SILENT_MS);
        let link = match (peer.connected, silent) {
            (true, Some(ms)) => format!("no contact for {}", span(ms)),
            (true, None) => "connected".to_owned(),
            _ => "not connected".to_owned(),
        };
        let behind = count(peer.behind).map(|n| {
            let since = peer
                .behind_ms
                .map(|ms| format!(" (known for {})", span(ms)));
            let since = since.unwrap_or_default();
            format!(", {n} of its changes not yet received{since}")
        });
        let ahead = count(peer.unacknowledged).map(|n| {
            let age = peer.unacknowledged_ms;
            let age = age.map(|ms| format!(" (the oldest {} old)", span(ms)));
            let age = age.unwrap_or_default();
            format!(", {n} local changes not yet acknowledged{age}")
        });
        let error = peer.last_error.as_ref();
        let error = error.map(|error| format!(", last error: {}", shown(error)));
        let _ = write!(
            text,
            "\n{}: {link}{}{}{}",
            shown(&peer.id),
            behind.unwrap_or_default(),
            ahead.unwrap_or_default(),
            error.unwrap_or_default()
        );
    }
    Some(text)
}

/// Gossip statistics: how reliably this node and its peers receive each other's heartbeats.
fn gossip(status: &Report) -> Option<String> {
    let gossip = reported(&status.gossip)?;
    let mut facts = Vec::new();
    if let Some(age) = gossip.heartbeat_age_max_ms {
        let limit = gossip.phi_limit;
        let phi = gossip
            .phi_max
            .map(|phi| format!(" (phi at most {phi:.1}, limit {limit})"));
        let phi = phi.unwrap_or_default();
        facts.push(format!(
            "every live member sent a heartbeat within {age} ms{phi}"
        ));
    }
    if let Some(age) = gossip.last_inbound_ms {
        let at = shown(&gossip.advertised);
        facts.push(format!("others reached this node at {at} {age} ms ago"));
    }
    if let Some(offset) = gossip.clock_offset_max_ms {
        let offset = offset.unsigned_abs();
        facts.push(format!("clocks are within {offset} ms"));
    }
    let delay = gossip.tick_delay_max_ms;
    facts.push(format!("local ticks ran at most {delay} ms late"));
    Some(facts.join("\n"))
}

fn disk(status: &Report) -> Option<String> {
    let disk = status.disk.as_ref()?;
    let (free, total) = (disk.free_bytes, disk.total_bytes);
    Some(format!("{} of {} are free", bytes(free), bytes(total)))
}

fn agent(status: &Report) -> Option<String> {
    let version = shown(reported(&status.version)?);
    let uptime = Duration::try_from_secs_f64(status.uptime_seconds).ok();
    let uptime = uptime.map(|uptime| format!(", up for {}", age(uptime)));
    Some(format!("version {version}{}", uptime.unwrap_or_default()))
}

/// `None` for a section that the agent did not send.
fn reported<T: Default + PartialEq>(section: &T) -> Option<&T> {
    (*section != T::default()).then_some(section)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_that_reads_the_same_on_several_nodes_is_shown_once() {
        let finding = |fact| Finding::warning(Kind::DiskFull, fact);
        let of = |node: &str, fact| ClusterFinding {
            finding: finding(fact),
            reported_by: vec![node.to_owned()],
        };
        let all = merged(
            vec![finding("a"), finding("b")],
            "n1",
            vec![of("n2", "a"), of("n3", "c")],
        );
        let facts = Vec::from_iter(all.iter().map(|it| it.fact.as_str()));
        assert_eq!(facts, ["a (reported by n1, n2)", "b", "c (reported by n3)"]);
    }

    #[test]
    fn a_server_is_shown_with_its_5xx_count() {
        let describe = |errors| {
            describe_endpoint(&Endpoint {
                requests: 9,
                errors,
                ..Endpoint::default()
            })
        };
        assert!(describe(4).contains("9 requests (4 answered 5xx)"));
        assert!(!describe(0).contains("5xx"));
    }
}
