//! `export flink`: prints declarations as Apache Flink's SQL. Needs no broker.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use streamgauge_catalog::binding::has_tables;
use streamgauge_flink_export::{ExportOptions, SchemaFile, to_flink};
use streamgauge_operations::sources::Sources;

use super::apply::read_documents;
use super::error::CommandError;
use super::export_declarations::DeclarationsArgs;
use super::report;
use super::terminal::print;

#[derive(Debug, Subcommand)]
pub(super) enum ExportCommand {
    /// Write the topics, jobs and dashboards of a cluster to a directory, as `apply` reads them.
    Declarations(DeclarationsArgs),
    /// Print equivalent Flink SQL, with tables that use Flink's Kafka connector.
    Flink(FlinkArgs),
}

#[derive(Debug, Args)]
pub(super) struct FlinkArgs {
    /// A declaration file, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    /// The Flink type of a field, such as customer.id=BIGINT. Can be repeated.
    #[arg(long = "type", value_name = "FIELD=TYPE", value_parser = field_type)]
    types: Vec<(String, String)>,
    /// The schema of a source in Avro or Protobuf, such as orders=order.avsc. For another
    /// Protobuf message than the first, write orders=shop.proto#Order. Can be repeated.
    #[arg(long = "schema", value_name = "TOPIC=FILE", value_parser = schema_file)]
    schemas: Vec<(String, SchemaFile)>,
    /// The schema registry from which Flink gets the schemas of Avro records.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:9644")]
    schema_registry_url: String,
    /// The bootstrap brokers that Flink connects to.
    #[arg(
        short,
        long,
        env = "STREAMGAUGE_BOOTSTRAP_SERVER",
        default_value = "127.0.0.1:9092"
    )]
    bootstrap_server: String,
}

fn field_type(text: &str) -> Result<(String, String), &'static str> {
    let (field, name) = text.split_once('=').ok_or("must be FIELD=TYPE")?;
    Ok((field.to_owned(), name.to_owned()))
}

fn schema_file(text: &str) -> Result<(String, SchemaFile), String> {
    let (topic, file) = text.split_once('=').ok_or("must be TOPIC=FILE")?;
    let (path, message) = match file.rsplit_once('#') {
        Some((path, message)) => (Path::new(path), Some(message.to_owned())),
        None => (Path::new(file), None),
    };
    let text = std::fs::read_to_string(path);
    let file = SchemaFile {
        name: path.file_name().unwrap_or_default().display().to_string(),
        text: text.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        message,
    };
    Ok((topic.to_owned(), file))
}

pub(super) fn flink(args: FlinkArgs) -> Result<(), CommandError> {
    let FlinkArgs {
        files,
        types,
        schemas,
        schema_registry_url,
        bootstrap_server,
    } = args;
    let options = ExportOptions {
        bootstrap_servers: bootstrap_server,
        types: types.into_iter().collect(),
        schemas: schemas.into_iter().collect(),
        schema_registry_url,
    };
    let declarations = read_documents(&files)?.declarations;
    let mut scripts = Vec::new();
    let sources = Sources::declared_in(&declarations);
    for declaration in &declarations {
        // Use the bound sources only if the job reads a table. Flink emits each window once, so
        // only table rows are upserts there.
        let bound = Some(sources.bound(declaration)?).filter(|job| has_tables(&job.stored()));
        match to_flink(bound.as_ref().unwrap_or(declaration), &options) {
            Ok(export) => scripts.push(export.to_string()),
            Err(reason) => report::error(format!("{}: {reason}", declaration.topic)),
        }
    }
    // Print nothing if any job failed, since a partial script would look complete.
    if scripts.len() < declarations.len() {
        return Err(CommandError::Reported);
    }
    print(&scripts.join("\n"))
}
