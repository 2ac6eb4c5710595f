//! Calls the broker's HTTP API, tunnelled through the command's Kafka connection.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::Value;
pub(super) use streamgauge_operations::ask::{call_with, encoded, parse};

use super::ConnectArgs;
use super::error::CommandError;
use super::terminal::{print, table};

/// How to print.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One line of JSON.
    Json,
}

/// The options of a command that prints an answer.
#[derive(Debug, Args)]
pub(super) struct AnswerArgs {
    /// The output format.
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Sends `GET target` and returns the JSON response.
pub(super) async fn get(connect: &ConnectArgs, target: &str) -> Result<Bytes, CommandError> {
    call(connect, "GET", target, None).await
}

/// Connects, sends one API request and returns the body. Fails with the broker's error message.
pub(super) async fn call(
    connect: &ConnectArgs,
    method: &str,
    target: &str,
    body: Option<&Value>,
) -> Result<Bytes, CommandError> {
    let mut client = connect.connect_briefly().await?;
    Ok(call_with(&mut client, method, target, body).await?)
}

pub(super) fn print_json(json: &[u8]) -> Result<(), CommandError> {
    print(&format!("{}\n", String::from_utf8_lossy(json)))
}

/// Prints a table. As JSON, each row is an object whose keys are the headings in snake case.
pub(super) fn print_rows(format: Format, rows: &[Vec<String>]) -> Result<(), CommandError> {
    let (Format::Json, [headings, rows @ ..]) = (format, rows) else {
        return print(&table(rows));
    };
    let keys = || {
        headings
            .iter()
            .map(|it| it.to_lowercase().replace(' ', "_"))
    };
    let objects = rows
        .iter()
        .map(|row| Value::from_iter(keys().zip(row.iter().cloned())));
    print(&format!("{}\n", Value::from_iter(objects)))
}
