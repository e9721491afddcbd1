//! `data get|put|patch|delete|list|watch|batch|history`: the documents that are replicated to every node.

mod args;
mod batch;
mod history;
mod watch;

use std::io::{self, Read};
use std::num::NonZeroUsize;

use basic_agent_types::data::{Collections, DataPage, Written};
use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

pub(crate) use self::args::ReadArgs;
use self::args::{DocumentArgs, WriteArgs, all_acks, print_acks};
use self::batch::Batch;
use self::history::History;
use self::watch::Watch;
use super::CliError;
use super::client::{Client, Response, Target};
use super::document::{DocumentError, excerpt, one_line, read_document};
use super::flags::{ClientArgs, FormatArgs};
use super::output::Output;
use super::table::{Cell, Table};

/// The page size. Even with documents of the maximum size, a page stays within the client's
/// response limit.
const PAGE_SIZE: usize = 200;

/// Flags of `data`.
#[derive(Debug, Args)]
pub(super) struct Data {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a document.
    Get(Get),
    /// Write a document and print its version.
    Put(Put),
    /// Change a part of a document and print its version.
    ///
    /// In most collections the change is a JSON merge patch (RFC 7396): an object whose members replace those of the
    /// document, where null removes one. To a counter it is {"add": 5}, to a set {"add": ["a"], "remove": ["b"]}.
    Patch(Put),
    /// Delete a document.
    Delete(Delete),
    /// Apply several writes atomically and print their versions.
    Batch(Batch),
    /// List documents in key order, or list the collections.
    List(List),
    /// Stream changes.
    Watch(Watch),
    /// List a document's retained versions, newest first, or print one of them.
    ///
    /// Enable history for a collection with `history = N`. Each node retains only the versions that it has applied.
    History(History),
}

#[derive(Debug, Args)]
struct Get {
    #[command(flatten)]
    place: DocumentArgs,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    client: ClientArgs,
    // A document is already JSON. The flag is accepted because every command that prints data has
    // it.
    #[command(flatten)]
    _format: FormatArgs,
}

#[derive(Debug, Args)]
struct Put {
    #[command(flatten)]
    place: DocumentArgs,
    /// The document or the change: JSON, or @FILE, or - for standard input.
    #[arg(value_name = "JSON", default_value = "-", allow_hyphen_values = true)]
    document: String,
    /// Time to live from now, such as 30m or 7d.
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
struct Delete {
    #[command(flatten)]
    place: DocumentArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
struct List {
    /// The collection, such as users; omit it to list the collections.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Only keys with this prefix.
    #[arg(long, requires = "collection")]
    prefix: Option<String>,
    /// Only keys after this one.
    #[arg(long, value_name = "KEY", requires = "collection")]
    after: Option<String>,
    /// Maximum number of documents.
    #[arg(long, value_name = "N", requires = "collection")]
    limit: Option<NonZeroUsize>,
    /// Print only the keys, one per line.
    #[arg(long, conflicts_with = "json")]
    keys: bool,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Data {
    /// How to find the agent.
    pub(super) fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::Get(get) => &get.client,
            Action::Put(put) | Action::Patch(put) => &put.client,
            Action::Delete(delete) => &delete.client,
            Action::Batch(batch) => &batch.client,
            Action::List(list) => &list.client,
            Action::Watch(watch) => &watch.client,
            Action::History(history) => &history.client,
        }
    }

    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        match self.action {
            Action::Get(get) => {
                let response = get.read.client(client).get(get.place.target()).await?;
                output.document(&response.body)
            }
            Action::Put(put) => {
                let (target, document) = put.request(io::stdin())?;
                let response = put.write.client(client).put(target, document).await?;
                print_written(response, put.format.json, output)
            }
            Action::Patch(patch) => {
                let (target, change) = patch.request(io::stdin())?;
                let response = patch.write.client(client).patch(target, change).await?;
                print_written(response, patch.format.json, output)
            }
            Action::Delete(delete) => {
                let target = delete.write.apply(delete.place.target());
                let response = delete.write.client(client).delete(target).await?;
                print_written(response, delete.format.json, output)
            }
            Action::Batch(batch) => batch.execute(client, output).await,
            Action::List(list) => list.execute(client, output).await,
            Action::Watch(watch) => watch.execute(client, output).await,
            Action::History(history) => history.execute(client, output).await,
        }
    }
}

impl Put {
    fn request(&self, input: impl Read) -> Result<(Target, Bytes), DocumentError> {
        let target = self.write.apply(self.place.target());
        let target = target.optional("ttl", self.ttl.as_deref());
        Ok((target, read_document(&self.document, input)?))
    }
}

impl List {
    async fn execute(self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let client = &self.read.client(client);
        let Some(collection) = &self.collection else {
            return self.name_collections(client, output).await;
        };
        let mut is_empty = true;
        let mut after = self.after.clone();
        let mut left = self.limit.map(NonZeroUsize::get);
        let mut table = Table::new(&["KEY", "VERSION", "DOCUMENT"]);
        loop {
            let page_size = left.map_or(PAGE_SIZE, |left| left.min(PAGE_SIZE));
            let target = Target::new("/v1/data")
                .segment(collection)
                .optional("prefix", self.prefix.as_deref())
                .optional("after", after.as_deref())
                .parameter("limit", &page_size.to_string());
            let response = client.get(target).await?;
            let page: DataPage = response.json()?;
            is_empty &= page.items.is_empty();
            if self.format.json {
                output.document(&response.body)?;
            } else if self.keys {
                let keys: String = page
                    .items
                    .iter()
                    .map(|item| format!("{}\n", item.key))
                    .collect();
                output.text(&keys)?;
            } else {
                for item in &page.items {
                    table.row(vec![
                        Cell::new(&item.key),
                        Cell::new(&item.version),
                        Cell::new(excerpt(&one_line(&item.value))),
                    ]);
                }
            }
            left = left.map(|left| left.saturating_sub(page.items.len()));
            // Stop on a page that is empty or does not advance, or it would be requested forever.
            let leads_on = !page.items.is_empty() && page.next.is_some() && page.next != after;
            if !leads_on || left == Some(0) {
                break;
            }
            after = page.next;
        }
        if is_empty {
            output.remark(format_args!(
                "no documents found in {collection}; `basic-agent data list` lists the collections"
            ));
        }
        if self.format.json || self.keys || is_empty {
            return Ok(());
        }
        let text = table.render(output);
        output.text(&text)
    }

    async fn name_collections(&self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let response = client.get(Target::new("/v1/data")).await?;
        if self.format.json {
            return output.document(&response.body);
        }
        let collections: Collections = response.json()?;
        let names = collections.items.iter().filter(|one| one.documents);
        let names: String = names.map(|one| format!("{}\n", one.name)).collect();
        if names.is_empty() {
            output.remark("there are no documents yet");
        }
        output.text(&names)
    }
}

/// Prints the version on standard output, for scripts, and the number of acknowledgements on
/// standard error.
fn print_written(response: Response, json: bool, output: &mut Output) -> Result<(), CliError> {
    let is_partial = response.is_partial;
    let receipt: Written = response.json()?;
    if json {
        output.document(&response.body)?;
        return all_acks(is_partial, receipt.acks);
    }
    let version = Some(receipt.version)
        .filter(|version| !version.is_empty())
        .or(response.version)
        .unwrap_or_else(|| "-".to_owned());
    output.text(&format!("{version}\n"))?;
    all_acks(is_partial, receipt.acks)?;
    print_acks(receipt.acks, output);
    Ok(())
}
