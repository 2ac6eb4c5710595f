//! The `broker` commands. `broker list` prints a table of the cluster's brokers.

use clap::Subcommand;
use serde::de::IgnoredAny;
use streamgauge_web::monitoring::brokers::Report;

use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::error::CommandError;
use super::reassign;
use super::terminal::{duration_text, or_dash, print, table};
use super::topic::row;

#[derive(Debug, Subcommand)]
pub(super) enum BrokerCommand {
    /// List all brokers with their leader counts, load and disk usage.
    List(AnswerArgs),
    /// Move a broker's replicas and its quorum vote to the others, and unregister it once it is
    /// stopped.
    Remove(reassign::RemoveArgs),
    /// Even out replicas, bytes and leaders across the brokers and racks.
    Rebalance(reassign::MoveArgs),
}

/// An element of `GET /api/brokers`. The latencies are not printed, so any form is accepted.
type Broker = Report<IgnoredAny>;

pub(super) async fn run(command: BrokerCommand) -> Result<(), CommandError> {
    let args = match command {
        BrokerCommand::List(args) => args,
        BrokerCommand::Remove(args) => return reassign::remove(&args).await,
        BrokerCommand::Rebalance(args) => return reassign::rebalance(&args).await,
    };
    let json = ask::get(&args.connect, "/api/brokers").await?;
    match args.format {
        Format::Json => print_json(&json),
        Format::Text => {
            let brokers: Vec<Broker> = parse(&json)?;
            print(&table(&rows(&brokers)))
        }
    }
}

fn rows(brokers: &[Broker]) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "BROKER",
        "ADDRESS",
        "STATE",
        "LEADS",
        "REPLICAS",
        "NOT IN SYNC",
        "CPU",
        "SYNC",
        "DISK",
        "MEMORY",
        "REQUESTS",
        "UP",
        "VERSION",
    ])];
    rows.extend(brokers.iter().map(|broker| {
        let mut cells = vec![broker.id.to_string(), or_dash(broker.host.clone())];
        if !broker.answers {
            cells.push("no answer".to_owned());
            return cells;
        }
        let last = |line: &[f64]| line.last().copied().unwrap_or(0.0);
        let disk = broker.disk.used as f64 / broker.disk.size.max(1) as f64;
        cells.extend([
            if broker.controller { "controller" } else { "-" }.to_owned(),
            broker.leads.to_string(),
            broker.replicas.to_string(),
            broker.behind.to_string(),
            percent(last(&broker.cpu)),
            format!("{:.1} ms", last(&broker.sync_ms)),
            format!("{} of {} GB", percent(disk), broker.disk.size >> 30),
            format!("{} MB", broker.memory >> 20),
            format!("{:.0}/s", broker.requests),
            duration_text(broker.up),
            broker.version.clone(),
        ]);
        cells
    }));
    rows
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_does_not_answer_is_listed_as_well() {
        let json = r#"[{"id":1,"host":"a:9092","answers":true,"controller":true,"leads":3,
            "replicas":5,"behind":1,"up":65000,"version":"0.1.0","cpu":[0.9,0.25],
            "sync_ms":[1.3],"disk":{"used":32212254720,"size":107374182400},
            "memory":94371840,"requests":12.4,"answers_ms":{"Fetch":1.5}},
            {"id":2,"host":"b:9092","answers":false}]"#;
        let brokers: Vec<Broker> = parse(json.as_bytes()).unwrap();
        let cells = rows(&brokers);
        assert_eq!(cells[1].len(), cells[0].len());
        assert_eq!(
            cells[1][2..].join("|"),
            "controller|3|5|1|25%|1.3 ms|30% of 100 GB|90 MB|12/s|1m 5s|0.1.0"
        );
        assert_eq!(cells[2], ["2", "b:9092", "no answer"]);
    }
}
