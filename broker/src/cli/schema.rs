//! `schema`: prints the JSON Schema of declarations.

use clap::Args;
use streamgauge_logical_plan::declaration::{
    dashboard_json_schema, json_schema, plain_topic_json_schema,
};

use super::error::CommandError;
use super::terminal::print;

#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    /// Print the schema of dashboards instead.
    #[arg(long)]
    dashboard: bool,
    /// Print the schema of plain topics instead.
    #[arg(long, conflicts_with = "dashboard")]
    topic: bool,
}

pub(super) fn run(args: &SchemaArgs) -> Result<(), CommandError> {
    let schema = match args.dashboard {
        true => dashboard_json_schema(),
        false if args.topic => plain_topic_json_schema(),
        false => json_schema(),
    };
    print(&format!("{schema:#}\n"))
}
