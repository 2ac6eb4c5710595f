//! The import flags, shared by the command and the web UI, and checks of the columns they name.

use std::collections::BTreeSet;

use clap::{Args, Command, FromArgMatches};
use regex::RegexBuilder;
use streamgauge_common::diagnostic::did_you_mean;

use crate::error::Error;
use crate::limits::not_uploadable;
use crate::options::{FileFormat, Options};
use crate::reader::Report;

const UPLOAD_GROUPS_MAX: usize = 24;
const UPLOAD_PATTERN_BYTES_MAX: usize = 512 << 10;

#[derive(Clone, Debug, Args)]
pub struct ImportOptions {
    /// The format of the files. Default: detected.
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// The time zone of times without an offset, such as Europe/Berlin. Default: that of the
    /// topic's last import, or UTC.
    #[arg(long, visible_alias = "timezone", value_name = "ZONE")]
    time_zone: Option<String>,
    /// The column with the record key, which selects the partition. Default: partition 0, so that
    /// the rows keep their order.
    #[arg(long, value_name = "COLUMN")]
    pub key: Option<String>,
    /// Write all rows of a file, also those that the topic has imported before.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    reading: Options,
}

impl ImportOptions {
    pub fn of_upload(arguments: Vec<String>) -> Result<ImportOptions, Error> {
        let options = ImportOptions::parse(arguments)?;
        // Limit the pattern's size and groups: a match's memory and time grow with their product.
        let is_too_large = options.reading.pattern.as_ref().is_some_and(|it| {
            it.captures_len() > 1 + UPLOAD_GROUPS_MAX
                || RegexBuilder::new(it.as_str())
                    .size_limit(UPLOAD_PATTERN_BYTES_MAX)
                    .build()
                    .is_err()
        });
        match is_too_large {
            true => Err(not_uploadable("has too large a --pattern")),
            false => Ok(options),
        }
    }

    fn parse(arguments: Vec<String>) -> Result<ImportOptions, Error> {
        let command = Command::new("import")
            .no_binary_name(true)
            .disable_help_flag(true);
        let matches = ImportOptions::augment_args(command).try_get_matches_from(arguments);
        matches
            .and_then(|it| ImportOptions::from_arg_matches(&it))
            .map_err(|error| {
                let text = error.to_string();
                let cause = text.split("\nUsage:").next().unwrap_or_default();
                Error::Invalid(cause.trim_start_matches("error:").trim().to_owned())
            })
    }

    pub fn reading(&self) -> Options {
        Options {
            format: self.format,
            time_zone: self.time_zone.clone(),
            ..self.reading.clone()
        }
    }

    /// Checks that every file has the `--key` column, and that the `--type` columns exist.
    pub fn check_columns(&self, files: &[&Report]) -> Result<(), Error> {
        if let Some(key) = &self.key {
            files
                .iter()
                .try_for_each(|file| check_column("key", key, &[file]))?;
        }
        self.reading.check_columns(files)
    }
}

impl Options {
    /// Checks that each column named by `--type` exists in at least one file.
    pub fn check_columns(&self, files: &[&Report]) -> Result<(), Error> {
        self.types
            .iter()
            .try_for_each(|(name, _)| check_column("type", name, files))
    }
}

fn check_column(flag: &str, name: &str, files: &[&Report]) -> Result<(), Error> {
    let columns = files
        .iter()
        .filter(|it| it.rows > 0)
        .flat_map(|it| &it.columns);
    let names = BTreeSet::from_iter(columns.map(|[name, ..]| name.as_str()));
    if names.is_empty() || names.contains(name) {
        return Ok(());
    }
    let hint = did_you_mean(name, names).map_or(String::new(), |it| format!("; {it}"));
    Err(Error::Invalid(format!(
        "--{flag}: there is no column '{name}'{hint}"
    )))
}
