//! Compares the linked data of both clusters: buckets of documents first, then single documents and tables.
//!
//! An item differs only if it is unchanged on both sides across two rounds, with a full exchange in between.

use std::collections::BTreeSet;
use std::time::Duration;

use basic_agent_types::links::{LinkDifference, LinkVerification};
use basic_sync::link::Filter;
use basic_sync::net::{Handle, ReadError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::grant::CONFIG;
use super::registry::{Carrier, Question};
use super::wire::{Message, Survey, printable};
use super::{Links, Result, Session, now, unavailable, until};

pub(super) const VERIFY: &str = "link-verify";
const BUCKETS: usize = 4096;
/// Limits both the documents listed from differing buckets and the differences reported.
const LISTED_MAX: u64 = 5000;
const DIFFERENCES_MAX: usize = 100;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const TABLE: &str = "table ";

impl Links {
    /// Compares on the node that carries the link.
    pub async fn verify(&self, name: &str, limit: Duration) -> Result<LinkVerification> {
        let carrier = self.named(name)?;
        let (node, members) = (self.carrier_node(&carrier), self.parts.cluster.members());
        let member = members
            .iter()
            .find(|member| Some(member.id.as_str()) == node.as_deref());
        let member =
            member.ok_or_else(|| unavailable(format!("the link {name} is not connected")))?;
        let report = self
            .parts
            .rpc
            .call(member, VERIFY, &carrier.id, limit)
            .await;
        report.map_err(|error| unavailable(format!("the comparison failed: {error}")))
    }

    pub(super) async fn verify_here(&self, id: String) -> Result<LinkVerification> {
        let carrier = self.carriers.lock().get(&id).cloned();
        let carrier = carrier.ok_or_else(|| unavailable("the link was removed"))?;
        let (own, theirs) = self.survey_both(&carrier, None).await?;
        let mut report = LinkVerification {
            documents: own.buckets.iter().map(|(_, count)| count).sum(),
            ..LinkVerification::default()
        };
        let (mut buckets, mut listed) = (Vec::new(), 0_u64);
        for (number, (own, theirs)) in own.buckets.iter().zip(&theirs.buckets).enumerate() {
            if own != theirs {
                listed = listed.saturating_add(own.1.max(theirs.1));
                report.truncated = listed > LISTED_MAX;
                buckets.extend((!report.truncated).then_some(number));
            }
        }
        let first = self.survey_both(&carrier, Some(buckets.clone())).await?;
        report.tables = first
            .0
            .items
            .keys()
            .filter(|name| name.starts_with(TABLE))
            .count() as u64;
        let hashes = |(own, theirs): &(Survey, Survey), name: &String| {
            [own, theirs].map(|survey| survey.items.get(name).copied())
        };
        let names: BTreeSet<_> = first.0.items.keys().chain(first.1.items.keys()).collect();
        let differs =
            |name: &&String| matches!(hashes(&first, name), [own, theirs] if own != theirs);
        let suspects: Vec<_> = names.into_iter().filter(differs).collect();
        if !suspects.is_empty() {
            let (began, link) = (now(), &carrier.opened().link);
            let synced = || link.synced_until(carrier.control().role, &carrier.state.lock());
            let _ = timeout(EXCHANGE_TIMEOUT, until(|| synced() > Some(began))).await;
            let second = self.survey_both(&carrier, Some(buckets)).await?;
            for name in suspects {
                let detail = match hashes(&first, name) {
                    before if before != hashes(&second, name) => {
                        report.in_flight += 1;
                        continue;
                    }
                    [_, None] => "only here",
                    [None, _] => "only there",
                    _ => "differs",
                };
                report.differences.push(LinkDifference {
                    item: printable(name),
                    detail: detail.to_owned(),
                });
            }
        }
        report.truncated |= report.differences.len() > DIFFERENCES_MAX;
        report.differences.truncate(DIFFERENCES_MAX);
        report.consistent = report.differences.is_empty() && !report.truncated;
        Ok(report)
    }

    async fn survey_both(
        &self,
        carrier: &Carrier,
        buckets: Option<Vec<usize>>,
    ) -> Result<(Survey, Survey)> {
        let (respond, response) = oneshot::channel();
        carrier
            .ask
            .send((buckets.clone(), respond))
            .await
            .map_err(unavailable)?;
        let own = self.survey(carrier, buckets).await?;
        let theirs = response
            .await
            .map_err(|_| unavailable("the connection ended"))?;
        Ok((own, theirs.map_err(|cause| unavailable(printable(&cause)))?))
    }

    async fn survey(&self, carrier: &Carrier, buckets: Option<Vec<usize>>) -> Result<Survey> {
        let has_tables = buckets.is_some() && carrier.opened().link.grant.database;
        let (replica, filter) = (self.parts.replica.clone(), carrier.filter.clone());
        let wanted = buckets.map(BTreeSet::from_iter);
        let reading =
            tokio::task::spawn_blocking(move || documents(&replica, &filter, wanted.as_ref()));
        let mut survey = reading.await.map_err(unavailable)?.map_err(unavailable)?;
        if let Some(database) = self.parts.database.as_ref().filter(|_| has_tables) {
            let tables = database.digests().await.map_err(unavailable)?.into_iter();
            survey
                .items
                .extend(tables.map(|(name, hash)| (format!("{TABLE}{name}"), hash)));
        }
        Ok(survey)
    }
}

impl Session<'_> {
    /// Forwards this cluster's queries, one at a time.
    pub(super) async fn ask(
        &self,
        questions: &mut mpsc::Receiver<Question>,
        mut surveys: mpsc::Receiver<Result<Survey, String>>,
    ) -> Result<()> {
        while let Some((buckets, respond)) = questions.recv().await {
            self.send(Message::Query(buckets)).await?;
            if let Some(survey) = surveys.recv().await {
                // The caller may have timed out.
                let _ = respond.send(survey);
            }
        }
        Ok(())
    }

    pub(super) async fn respond(
        &self,
        mut queries: mpsc::Receiver<Option<Vec<usize>>>,
    ) -> Result<()> {
        while let Some(buckets) = queries.recv().await {
            let survey = self.links.survey(self.carrier, buckets).await;
            self.send(Message::Survey(survey.map_err(|error| error.to_string())))
                .await?;
        }
        Ok(())
    }
}

fn documents(
    replica: &Handle,
    filter: &Filter,
    wanted: Option<&BTreeSet<usize>>,
) -> Result<Survey, ReadError> {
    let mut survey = Survey::default();
    match wanted {
        Some(wanted) if wanted.is_empty() => return Ok(survey),
        Some(_) => {}
        None => survey.buckets = vec![(0, 0); BUCKETS],
    }
    for collection in replica.collections()? {
        let name = collection.as_str();
        let mut more = filter.includes(name) || name.starts_with(CONFIG.trim_end_matches('/'));
        let mut after = None;
        while more {
            let page = replica.documents(&collection, "", after.as_deref(), 1000)?;
            more = page.more;
            after = page.documents.last().map(|last| last.key.name().to_owned());
            for change in page
                .documents
                .iter()
                .filter(|change| filter.covers(&change.key))
            {
                let item = format!("{name}/{}", change.key.name());
                let key = blake3::hash(item.as_bytes());
                let value = blake3::keyed_hash(
                    key.as_bytes(),
                    change.entry.value.as_deref().unwrap_or_default(),
                );
                let hash = u64::from_be_bytes(value.as_bytes().as_chunks().0[0]);
                let number =
                    usize::from(u16::from_be_bytes(key.as_bytes().as_chunks().0[0])) % BUCKETS;
                match wanted {
                    None => {
                        survey.buckets[number] = (
                            survey.buckets[number].0 ^ hash,
                            survey.buckets[number].1 + 1,
                        );
                    }
                    Some(wanted)
                        if wanted.contains(&number)
                            && (survey.items.len() as u64) < 2 * LISTED_MAX =>
                    {
                        survey.items.insert(item, hash);
                    }
                    Some(_) => {}
                }
            }
        }
    }
    Ok(survey)
}
