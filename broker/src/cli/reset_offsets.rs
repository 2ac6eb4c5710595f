//! `group reset-offsets`.

use clap::Args;
use streamgauge_client::StartOffset;
use streamgauge_operations::offsets::{Reset, position};

use super::ConnectArgs;
use super::error::CommandError;
use super::terminal::{print, table};
use super::topic::row;

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    /// The id of the group.
    group: String,
    /// The new position: earliest, latest, an offset, or a time such as 2026-03-02T10:00:00Z. An
    /// offset outside of the log is clamped to its start or end.
    #[arg(long, value_parser = position)]
    to: StartOffset,
    /// A topic to reset; may be repeated. Default: all partitions for which the group has offsets.
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Reset only this partition of the topics.
    #[arg(long, requires = "topics")]
    partition: Option<i32>,
    /// If the group does not exist, create a share group instead of a consumer group.
    #[arg(long)]
    share: bool,
    /// Show the new offsets without committing them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ResetArgs) -> Result<(), CommandError> {
    let reset = Reset {
        group: &args.group,
        to: args.to,
        topics: &args.topics,
        partition: args.partition,
        dry_run: args.dry_run,
    };
    let client = args.connect.connect_briefly().await?;
    let moves = match args.share {
        true => reset.run_for_share_group(client).await?,
        false => reset.run(client).await?,
    };
    let mut rows = vec![row(["TOPIC", "PARTITION", "COMMITTED", "NEW"])];
    rows.extend(moves.into_iter().map(|it| {
        let old = it
            .committed
            .map_or("-".to_owned(), |offset| offset.to_string());
        vec![it.topic, it.partition.to_string(), old, it.new.to_string()]
    }));
    let dry = if args.dry_run {
        "dry run: nothing was changed\n"
    } else {
        ""
    };
    print(&(table(&rows) + dry))
}
