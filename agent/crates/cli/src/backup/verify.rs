//! `backup verify`: reads a whole backup and summarises its contents.

use std::path::PathBuf;

use basic_agent_config::Environment;
use clap::Args;

use super::render;
use super::storage::access;
use crate::CliError;
use crate::flags::FormatArgs;
use crate::output::Output;

/// Flags of `backup verify`.
#[derive(Debug, Args)]
pub(super) struct Verify {
    /// The backup file; or s3://BUCKET/PREFIX for the newest off-site backup, with /backups/NAME for another.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The key file that the backup was encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// The configuration file with the settings of an off-site storage.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    format: FormatArgs,
}

impl Verify {
    pub(super) async fn execute(
        &self,
        environment: &Environment,
        output: &mut Output,
    ) -> Result<(), CliError> {
        let access = access(self.config.clone(), self.key_file.clone(), environment);
        let survey = access.locate(&self.file, output).await?.verify(output)?;
        let name = self.file.to_string_lossy();
        if self.format.json {
            return output.document(render::json(&survey, &name).as_bytes());
        }
        output.text(&format!("{}\n", render::line(&survey, &name)))?;
        survey.print_omitted(output);
        render::print_collections(&survey, output)
    }
}
