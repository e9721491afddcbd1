//! `data batch`: applies several writes atomically.

use std::io::{self, Read};

use basic_agent_types::data::BatchReceipt;
use bytes::Bytes;
use clap::Args;

use super::args::{WriteArgs, all_acks, print_acks};
use crate::CliError;
use crate::client::{Client, Response, Target};
use crate::document::{DocumentError, read_document};
use crate::flags::{ClientArgs, FormatArgs};
use crate::output::Output;

/// Flags of `data batch`.
#[derive(Debug, Args)]
pub(super) struct Batch {
    /// A file with {"operations":[{"op":"put","collection":"users","key":"u1","value":{}},…]}, or - for standard input.
    #[arg(value_name = "FILE", default_value = "-")]
    file: String,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    format: FormatArgs,
}

impl Batch {
    pub(super) async fn execute(
        self,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let target = self.write.apply(Target::new("/v1/data:batch"));
        let client = self.write.client(client);
        let response = client.post(target, self.read(io::stdin())?).await?;
        print(&response, self.format.json, output)
    }

    fn read(&self, input: impl Read) -> Result<Bytes, DocumentError> {
        match self.file.as_str() {
            "-" => read_document("-", input),
            file => read_document(&format!("@{file}"), input),
        }
    }
}

/// The versions, one a line, in the order of the operations.
fn print(response: &Response, json: bool, output: &mut Output) -> Result<(), CliError> {
    let receipt: BatchReceipt = response.json()?;
    if json {
        output.document(&response.body)?;
        return all_acks(response.is_partial, receipt.acks);
    }
    let versions = receipt.results.iter();
    let versions = versions.map(|one| one.version.as_str());
    let lines: String = versions.map(|version| format!("{version}\n")).collect();
    output.text(&lines)?;
    all_acks(response.is_partial, receipt.acks)?;
    print_acks(receipt.acks, output);
    Ok(())
}
