//! A [`Message`] with what the receivers file adds to it: its route and the receiver's templates.

use std::ops::Deref;
use std::sync::Arc;

use serde_json::Value;

use super::alert::bounds::truncated;
use super::go_template::{Data, Markup};
use super::integration::Integration;
use super::message::{LINE_BYTES_MAX, Message};
use super::posted::GeneratorUrls;
use super::state::Reported;
use super::template::{Field, Place, Templates, as_text};

/// The longest title from a template, which is the limit of PagerDuty.
const TITLE_BYTES_MAX: usize = 1_024;

pub struct Notification {
    pub message: Message,
    /// The id of the group's route, if it has one.
    pub route: Option<String>,
    pub templates: Templates,
    /// Only with an `alertmanager.yml`.
    pub integration: Option<Arc<Integration>>,
    /// Alertmanager's key of the route.
    pub route_key: Option<String>,
    pub generator_urls: GeneratorUrls,
    /// The time of sending, up to which the charts of firing alerts reach.
    pub now_ms: i64,
}

impl Notification {
    /// See [`Message::link`].
    pub fn link(&self) -> String {
        self.link_for(&self.alerts)
    }

    /// The view that explains one alert. Empty without a web UI.
    pub fn link_of(&self, alert: &Reported) -> String {
        self.link_for(std::slice::from_ref(alert))
    }

    /// A posted alert has no chart here, and links to its sender.
    fn link_for(&self, alerts: &[Reported]) -> String {
        let only = alerts.first().filter(|_| alerts.len() == 1);
        let posted = only.and_then(|alert| self.generator_urls.link(&alert.change));
        posted.unwrap_or_else(|| self.link_to(alerts, self.now_ms))
    }

    pub fn generator_url(&self, alert: &Reported) -> String {
        let posted = self.generator_urls.raw(&alert.change);
        posted.map_or_else(|| self.link_of(alert), str::to_owned)
    }

    /// See [`Integration::render`]. Null without an integration.
    pub fn content(&self, markup: fn(&str) -> Markup) -> Value {
        let data = Data {
            message: &self.message,
            generator_url: &|alert| self.generator_url(alert),
        };
        let integration = self.integration.as_ref();
        integration.map_or(Value::Null, |it| it.render(&data, markup))
    }

    /// Has Alertmanager's form if the receivers file has.
    pub fn webhook_group_key(&self) -> String {
        if self.integration.is_none() {
            return self.group_key();
        }
        let labels = Vec::from_iter(self.group.iter().map(|(name, it)| format!("{name}={it:?}")));
        let route = self.route_key.as_deref().unwrap_or("{}");
        format!("{route}:{{{}}}", labels.join(", "))
    }

    /// Stays the same for all messages about a group, and differs between routes.
    pub fn group_key(&self) -> String {
        self.message.group_key_in(self.route.as_deref())
    }

    pub fn title(&self) -> String {
        let templated = self.templated_title();
        templated.unwrap_or_else(|| self.message.title())
    }

    pub fn text(&self) -> String {
        (self.message).text_with(
            |alerts| self.link_for(alerts),
            |alert| self.templated_text(alert, as_text, 2 * LINE_BYTES_MAX),
        )
    }

    /// The value of a placeholder. Of several alerts, it has only what they have in common.
    fn field(&self, field: &Field, alerts: &[Reported]) -> String {
        let count = |is_firing| {
            self.alerts
                .iter()
                .filter(|it| it.is_firing == is_firing)
                .count()
        };
        match field {
            Field::Status if alerts.iter().any(|alert| alert.is_firing) => "firing".to_owned(),
            Field::Status => "resolved".to_owned(),
            Field::Firing => count(true).to_string(),
            Field::Resolved => count(false).to_string(),
            Field::Link => self.link_for(alerts),
            _ => {
                let mut values = alerts.iter().map(|alert| field.of(&alert.change));
                let first = values.next().filter(|first| values.all(|it| it == *first));
                first.unwrap_or_default()
            }
        }
    }

    /// An alert by the receiver's template `text`, if it has one.
    pub fn templated_text(
        &self,
        alert: &Reported,
        escape: fn(&str, Place) -> String,
        values_bytes_max: usize,
    ) -> Option<String> {
        let value = |field: &Field| self.field(field, std::slice::from_ref(alert));
        Some((self.templates.text.as_ref()?).render(value, escape, values_bytes_max))
    }

    /// `None` also if it would be blank. No format has markup in its title.
    fn templated_title(&self) -> Option<String> {
        let value = |field: &Field| as_text(&self.field(field, &self.alerts), Place::Prose);
        let title = (self.templates.title.as_ref()?).render(value, as_text, TITLE_BYTES_MAX);
        Some(truncated(title.trim(), TITLE_BYTES_MAX)).filter(|title| !title.is_empty())
    }
}

impl From<Message> for Notification {
    fn from(message: Message) -> Self {
        Notification {
            message,
            route: None,
            templates: Templates::default(),
            integration: None,
            route_key: None,
            generator_urls: GeneratorUrls::default(),
            now_ms: 0,
        }
    }
}

impl Deref for Notification {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn message(alerts: &[(&str, bool)]) -> Notification {
        crate::message::tests::message(alerts).into()
    }

    impl std::ops::DerefMut for Notification {
        fn deref_mut(&mut self) -> &mut Message {
            &mut self.message
        }
    }

    #[test]
    fn the_groups_of_two_routes_have_different_keys() {
        let mut routed = message(&[("amber", true)]);
        assert_eq!(routed.group_key(), routed.message.group_key());
        routed.route = Some("a".to_owned());
        assert_eq!(routed.group_key(), "ops/a:{alertname=\"RevenueDropped\"}");
    }
}
