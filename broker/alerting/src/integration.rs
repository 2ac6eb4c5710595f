//! The settings of an entry of `slack_configs` or the like in an `alertmanager.yml`, other than its
//! address and its policy.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use streamgauge_physical_plan::template::{Library, Template};
use streamgauge_process::logging;

use super::message::Message;

#[derive(Debug, Default)]
pub struct Integration {
    pub receiver: String,
    /// The content settings, keyed by their names in Alertmanager's configuration.
    pub content: BTreeMap<String, Content>,
    pub library: Arc<Library>,
    /// The maximum number of alerts in a message. 0 means no limit.
    pub max_alerts: usize,
    /// Why nothing can be sent, such as a missing secret.
    pub fault: Option<String>,
}

/// A setting for the content of messages.
#[derive(Debug)]
pub enum Content {
    Text(Template),
    Flag(bool),
    List(Vec<Content>),
    Map(BTreeMap<String, Content>),
}

impl Integration {
    /// Sets a message's receiver name, and sorts and truncates its alerts as Alertmanager does.
    pub fn arrange(&self, message: &mut Message) {
        message.receiver.clone_from(&self.receiver);
        message.alerts.sort_by(|left, right| {
            let [left, right] = [left, right].map(|alert| {
                let labels = &alert.change.labels;
                let first = ["job", "instance"].map(|name| labels.get(name).ok_or(()));
                (first, labels.len(), &alert.change.alert, labels)
            });
            left.cmp(&right)
        });
        if self.max_alerts > 0 {
            message.left_out += message.alerts.len().saturating_sub(self.max_alerts);
            message.alerts.truncate(self.max_alerts);
        }
    }

    /// Renders the settings as a JSON object, omitting those whose templates fail. `text` renders
    /// one template, given the innermost name of its setting.
    pub fn render(&self, text: impl Fn(&str, &Template) -> Result<String, String>) -> Value {
        let settings = self.content.iter().filter_map(|(setting, content)| {
            let value = content.render(setting, &text).inspect_err(|reason| {
                let receiver = &self.receiver;
                logging::warn!(
                    receiver,
                    setting,
                    reason,
                    "a template failed; using the default"
                );
            });
            Some((setting, value.ok()?))
        });
        settings.collect()
    }
}

impl Content {
    fn render(
        &self,
        name: &str,
        text: &impl Fn(&str, &Template) -> Result<String, String>,
    ) -> Result<Value, String> {
        match self {
            Self::Text(template) => text(name, template).map(Value::String),
            Self::Flag(flag) => Ok(Value::Bool(*flag)),
            Self::List(items) => items.iter().map(|it| it.render(name, text)).collect(),
            Self::Map(entries) => (entries.iter())
                // Keep the name `details` for its entries, whose keys are user-defined, not
                // settings.
                .map(|(key, it)| {
                    Ok((
                        key,
                        it.render(if name == "details" { name } else { key }, text)?,
                    ))
                })
                .collect(),
        }
    }
}
