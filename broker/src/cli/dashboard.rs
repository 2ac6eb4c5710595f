//! `dashboard list|show|delete`. `apply` creates and changes dashboards.

use clap::{Args, Subcommand};
use serde_json::Value;
use streamgauge_web::monitoring::Listed;

use super::ask::{AnswerArgs, print_rows};
use super::error::CommandError;
use super::terminal::print;
use super::topic::row;
use super::{ConnectArgs, ask};

pub(super) const DECLARATION_HELP: &str =
    "To create one, use the web UI, or apply a file like this one:
  dashboard: shop
  charts: [{ topic: revenue, column: orders }]";

#[derive(Debug, Subcommand)]
pub(super) enum DashboardCommand {
    /// List all dashboards.
    List(AnswerArgs),
    /// Print the original YAML of a dashboard, for example for version control.
    Show(NameArgs),
    /// Delete a dashboard. Its jobs and their results stay.
    Delete(NameArgs),
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The name of the dashboard.
    dashboard: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl NameArgs {
    async fn call(&self, method: &str) -> Result<Value, CommandError> {
        let target = format!("/api/dashboards/{}", ask::encoded(&self.dashboard));
        let answer = ask::call(&self.connect, method, &target, None).await?;
        Ok(ask::parse(&answer)?)
    }
}

pub(super) async fn run(command: DashboardCommand) -> Result<(), CommandError> {
    match command {
        DashboardCommand::List(args) => {
            let answer = ask::get(&args.connect, "/api/dashboards").await?;
            let listed: Listed<Value> = ask::parse(&answer)?;
            let mut rows = vec![row(["DASHBOARD", "TITLE"])];
            let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
            let items = listed.items.iter();
            rows.extend(items.map(|item| vec![text(&item["name"]), text(&item["title"])]));
            print_rows(args.format, &rows)
        }
        DashboardCommand::Show(args) => {
            let dashboard = args.call("GET").await?;
            print(dashboard["declaration"].as_str().unwrap_or_default())
        }
        DashboardCommand::Delete(args) => {
            args.call("DELETE").await?;
            print(&format!("dashboard {}: deleted\n", args.dashboard))
        }
    }
}
