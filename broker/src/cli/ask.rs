//! Asks the broker's HTTP API, over the Kafka connection that commands have anyway.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::de::DeserializeOwned;
use serde_json::Value;
use streamgauge_client::Client;

use super::ConnectArgs;
use super::error::CommandError;
use super::terminal::print;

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

/// Returns the JSON that the broker answers to `GET target`.
pub(super) async fn get(connect: &ConnectArgs, target: &str) -> Result<Bytes, CommandError> {
    call(connect, "GET", target, None).await
}

/// Fails with the broker's own reason if it refuses.
pub(super) async fn call(
    connect: &ConnectArgs,
    method: &str,
    target: &str,
    body: Option<&Value>,
) -> Result<Bytes, CommandError> {
    let mut client = connect.connect_briefly().await?;
    call_with(&mut client, method, target, body).await
}

/// Does the same with a client that has connected already.
pub(super) async fn call_with(
    client: &mut Client,
    method: &str,
    target: &str,
    body: Option<&Value>,
) -> Result<Bytes, CommandError> {
    let body = body.map(|body| Bytes::from(body.to_string()));
    let answer = client.ask_monitoring(method, target, body).await?;
    if answer.is_ok() {
        return Ok(answer.body);
    }
    let problem: Option<Value> = serde_json::from_slice(&answer.body).ok();
    let reason = problem
        .as_ref()
        .and_then(|problem| problem["error"].as_str());
    let reason = reason.map_or_else(|| format!("status {}", answer.status), str::to_owned);
    Err(CommandError::Refused(reason))
}

/// Encodes a name as a part of a path, or as a value in a query.
pub(super) fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

pub(super) fn print_json(json: &[u8]) -> Result<(), CommandError> {
    print(&format!("{}\n", String::from_utf8_lossy(json)))
}

pub(super) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, CommandError> {
    serde_json::from_slice(json)
        .map_err(|error| CommandError::Refused(format!("the broker's answer: {error}")))
}
