//! Sends requests to the broker's HTTP API over a Kafka connection.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use streamgauge_client::Client;

use crate::error::OperationError;

/// Sends a request and returns the response body. An error status fails with the broker's message.
pub async fn call_with(
    client: &mut Client,
    method: &str,
    target: &str,
    body: Option<&Value>,
) -> Result<Bytes, OperationError> {
    let body = body.map(|body| Bytes::from(body.to_string()));
    let answer = client.ask_monitoring(method, target, body).await?;
    if answer.is_ok() {
        return Ok(answer.body);
    }
    Err(refusal(answer.status, &answer.body))
}

pub(crate) fn refusal(status: u16, body: &[u8]) -> OperationError {
    let problem: Option<Value> = serde_json::from_slice(body).ok();
    let reason = problem
        .as_ref()
        .and_then(|problem| problem["error"].as_str());
    OperationError::Refused(reason.map_or_else(|| format!("status {status}"), str::to_owned))
}

/// All items of a list such as `/api/jobs`.
pub async fn items(client: &mut Client, list: &str) -> Result<Vec<Value>, OperationError> {
    let listed: Value = parse(&call_with(client, "GET", list, None).await?)?;
    Ok(listed["items"].as_array().cloned().unwrap_or_default())
}

/// Returns the string field `member` of each of a list's [`items`].
pub async fn names(
    client: &mut Client,
    list: &str,
    member: &str,
) -> Result<Vec<String>, OperationError> {
    let items = items(client, list).await?;
    let names = items.iter().filter_map(|item| item[member].as_str());
    Ok(names.map(str::to_owned).collect())
}

/// Encodes a name as a part of a path, or as a value in a query.
pub fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

pub fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, OperationError> {
    serde_json::from_slice(json).map_err(|error| {
        OperationError::Refused(format!("invalid response from the broker: {error}"))
    })
}

pub(crate) async fn try_get<T: DeserializeOwned>(client: &mut Client, target: &str) -> Option<T> {
    parse(&call_with(client, "GET", target, None).await.ok()?).ok()
}
