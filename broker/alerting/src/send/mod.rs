//! Sends messages to receivers, each in the format that it expects.

mod formats;
mod mail;
mod post;
mod smtp;

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;

use super::message::Message;
use super::receivers::{Endpoint, Target};
use super::state::Failure;
use post::{doubtful, post_json};

/// An attempt is given up after this time.
const TIME_MAX: Duration = Duration::from_secs(30);

/// Sends a message once. `now_ms` is the time at which the alerts were as the message says.
pub async fn send(target: &Target, message: &Message, now_ms: i64) -> Result<(), Failure> {
    let sending = async {
        match target {
            Target::Webhook(endpoint) => post(endpoint, &formats::webhook(message)).await,
            Target::Alertmanager(endpoint) => {
                for alerts in formats::alertmanager(message, now_ms) {
                    post(endpoint, &alerts).await?;
                }
                Ok(())
            }
            Target::Slack(slack) => {
                let body = formats::slack(message, slack.channel.as_deref());
                post(&slack.endpoint, &body).await
            }
            Target::PagerDuty(pagerduty) => {
                let body = formats::pagerduty(message, &pagerduty.routing_key);
                post(&pagerduty.endpoint, &body).await
            }
            Target::Email(email) => smtp::send(email, &mail::compose(email, message, now_ms)).await,
        }
    };
    let sent = tokio::time::timeout(TIME_MAX, sending).await;
    sent.unwrap_or_else(|_| Err(doubtful(format!("has not answered within {TIME_MAX:?}"))))
}

async fn post(endpoint: &Endpoint, body: &Value) -> Result<(), Failure> {
    post_json(endpoint, Bytes::from(body.to_string())).await
}
