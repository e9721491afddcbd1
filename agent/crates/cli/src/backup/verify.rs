//! `backup verify`: reads a whole backup and summarises its contents.

use std::path::PathBuf;

use basic_agent_config::Environment;
use clap::Args;

use super::super::CliError;
use super::super::flags::FormatArgs;
use super::super::output::Output;
use super::source::Source;
use super::storage::Settings;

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
        let settings = Settings {
            config: self.config.clone(),
            key_file: self.key_file.as_deref(),
            environment,
        };
        let file = settings.locate(&self.file, output).await?;
        let source = Source::open(&file.path, file.key.as_ref())?;
        let survey = source.survey(file.key.is_some(), |_, source| {
            output.progress("checked", source.position(), Some(source.length()));
            Ok(())
        });
        output.end_progress();
        let survey = survey?;
        let name = self.file.to_string_lossy();
        if self.format.json {
            return output.document(survey.json(&name).as_bytes());
        }
        output.text(&format!("{}\n", survey.line(&name)))?;
        survey.print_omitted(output);
        survey.print_collections(output)
    }
}
