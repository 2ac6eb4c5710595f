//! `export flink`: prints declarations as Apache Flink's SQL. Needs no broker.

use std::path::PathBuf;

use clap::Subcommand;
use streamgauge_aggregator::export::{ExportOptions, to_flink};

use super::apply::read_documents;
use super::error::CommandError;
use super::terminal::print;

#[derive(Debug, Subcommand)]
pub(super) enum ExportCommand {
    /// Print equivalent Flink SQL, with tables that use Flink's Kafka connector.
    Flink {
        /// A declaration file, a directory of *.yaml files, or - for stdin. Can be repeated.
        #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
        files: Vec<PathBuf>,
        /// The Flink type of a field, such as customer.id=BIGINT. Can be repeated.
        #[arg(long = "type", value_name = "FIELD=TYPE", value_parser = field_type)]
        types: Vec<(String, String)>,
        /// The bootstrap brokers that Flink connects to.
        #[arg(
            short,
            long,
            env = "STREAMGAUGE_BOOTSTRAP_SERVER",
            default_value = "127.0.0.1:9092"
        )]
        bootstrap_server: String,
    },
}

fn field_type(text: &str) -> Result<(String, String), &'static str> {
    let (field, name) = text.split_once('=').ok_or("must be FIELD=TYPE")?;
    Ok((field.to_owned(), name.to_owned()))
}

pub(super) fn run(command: ExportCommand) -> Result<(), CommandError> {
    let ExportCommand::Flink {
        files,
        types,
        bootstrap_server,
    } = command;
    let options = ExportOptions {
        bootstrap_servers: bootstrap_server,
        types: types.into_iter().collect(),
    };
    let declarations = read_documents(&files)?.declarations;
    let mut scripts = Vec::new();
    for declaration in &declarations {
        match to_flink(declaration, &options) {
            Ok(export) => scripts.push(export.to_string()),
            Err(reason) => eprintln!("{}: {reason}", declaration.topic),
        }
    }
    // A part of a script would look like the whole.
    if scripts.len() < declarations.len() {
        return Err(CommandError::Told);
    }
    print(&scripts.join("\n"))
}
