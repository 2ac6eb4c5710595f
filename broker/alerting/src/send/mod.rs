//! Sends messages to receivers, each in the format that it expects.

mod attempt;
mod batches;
mod chat_text;
mod content;
mod formats;
#[cfg(test)]
mod go_template_tests;
mod label_names;
mod mail;
mod post;
mod smtp;
mod smtp_stream;
mod teams;
#[cfg(test)]
mod template_tests;

pub use attempt::{Attempt, Progress, doubtful, refused};

use super::notification::Notification;
use super::receivers::Target;

/// Makes one delivery attempt. `now_ms` is the time of the alert states in `message`. `progress`
/// holds the parts that earlier attempts delivered, and is updated with those of this one.
pub async fn send(
    target: &Target,
    message: &Notification,
    now_ms: i64,
    progress: &mut Progress,
) -> Attempt {
    if let Some(fault) = message
        .integration
        .as_ref()
        .and_then(|it| it.fault.as_ref())
    {
        return refused(fault).into();
    }
    let mut attempt = match target {
        Target::Webhook(endpoint) => {
            let format = formats::webhook(message);
            batches::post_all(endpoint, &message.alerts, format, progress).await
        }
        Target::Alertmanager(endpoint) => {
            // Resend all alerts in every attempt, or Alertmanager lets them expire.
            *progress = Progress::default();
            let format = formats::alertmanager(message, now_ms);
            batches::post_all(endpoint, &message.alerts, format, progress).await
        }
        Target::Slack(slack) => {
            let body = formats::slack(message, slack.channel.as_deref());
            post::post_json(&slack.endpoint, body.to_string())
                .await
                .attempt
        }
        Target::PagerDuty(pagerduty) => {
            if content::lacks_key(message) {
                return refused("the template of its key fails or is empty for these alerts")
                    .into();
            }
            // Trigger an unnotified incident first, as PagerDuty ignores resolving an unknown one.
            if !message.is_firing() && message.has_unnotified() {
                let body = formats::pagerduty_trigger(message, &pagerduty.routing_key);
                let posted = post::post_json(&pagerduty.endpoint, body.to_string()).await;
                if posted.attempt.result.is_err() {
                    return posted.attempt;
                }
            }
            let body = formats::pagerduty(message, &pagerduty.routing_key);
            post::post_json(&pagerduty.endpoint, body.to_string())
                .await
                .attempt
        }
        Target::Teams(endpoint) => {
            let body = teams::card(message).to_string();
            post::post_json(endpoint, body).await.attempt
        }
        Target::Discard => {
            refused("it has `discard: true` or no configs, so it gets no messages").into()
        }
        Target::Email(email) => smtp::send(email, message, now_ms, progress).await,
    };
    if let Err(failure) = &mut attempt.result {
        failure.is_doubtful |= !progress.is_empty();
    }
    attempt
}
