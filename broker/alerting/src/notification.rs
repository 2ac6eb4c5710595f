//! A [`Message`] with its settings from the receivers file: its route and templates.

use std::ops::Deref;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value as Json;
use streamgauge_cluster::built_in_alert;
use streamgauge_physical_plan::template::{Library, Origin, Template, Value};

use super::alert::Change;
use super::alert::bounds::truncated;
use super::integration::Integration;
use super::message::{LINE_BYTES_MAX, Message, annotations, ended_at, status};
use super::posted::GeneratorUrls;
use super::state::Reported;
use super::template::{self, Markup, Place, Templates, Writer, as_text, runbook};

/// Go's zero time (the year 1), which means that a time is unset.
const NO_TIME_MS: i64 = -62_135_596_800_000;
/// The maximum length of a templated title, which is PagerDuty's limit.
const TITLE_BYTES_MAX: usize = 1_024;

pub struct Notification {
    pub message: Message,
    /// The id of the group's route, if it has one.
    pub route: Option<String>,
    pub templates: Templates,
    /// The receiver's integration, if the receivers file is an `alertmanager.yml`.
    pub integration: Option<Arc<Integration>>,
    /// Alertmanager's key of the route.
    pub route_key: Option<String>,
    pub generator_urls: GeneratorUrls,
    /// The send time, which is where the linked charts of firing alerts end.
    pub now_ms: i64,
}

impl Notification {
    /// Returns the link for the whole message: to its only alert, or to the list of alerts.
    pub fn link(&self) -> String {
        self.link_for(&self.alerts)
    }

    /// Returns the link to one alert's details, or an empty string if there is no web UI.
    pub fn link_of(&self, alert: &Reported) -> String {
        self.link_for(std::slice::from_ref(alert))
    }

    /// Returns the link for `alerts`. A single posted alert has no chart, so it links to its
    /// sender.
    fn link_for(&self, alerts: &[Reported]) -> String {
        let only = alerts.first().filter(|_| alerts.len() == 1);
        let posted = only.and_then(|alert| self.generator_urls.link(&alert.change));
        posted.unwrap_or_else(|| self.link_to(alerts, self.now_ms))
    }

    pub fn generator_url(&self, alert: &Reported) -> String {
        let posted = self.generator_urls.raw(&alert.change);
        posted.map_or_else(|| self.link_of(alert), str::to_owned)
    }

    /// Renders the integration's content with [`Integration::render`]. Null without an integration.
    pub fn content(&self, markup: fn(&str) -> Markup) -> Json {
        self.integration.as_ref().map_or(Json::Null, |integration| {
            let render = self.renderer(&integration.library);
            integration.render(|name, template| render(template, markup(name)))
        })
    }

    /// Returns a function that renders an `alertmanager.yml` template for this message.
    pub fn renderer(
        &self,
        library: &Library,
    ) -> impl Fn(&Template, Markup) -> Result<String, String> {
        let data = self.of_message(self.alerts.iter());
        move |template, markup| {
            let render = |data: &Value<'_>| {
                let mut output = Writer::default();
                let rendered = template.render(library, data, &mut |text, origin| {
                    output.write(text, origin, markup.escape);
                    output.text.len() <= markup.bytes_max
                });
                rendered.map(|()| output)
            };
            let mut output = render(&data)?;
            if output.text.len() > markup.bytes_max {
                // The output is too long. Render again with firing alerts first, so that truncation
                // drops the resolved ones.
                output = render(&self.of_message(self.by_importance()))?;
                output.text += &format!("… (alerts: {})", self.alerts.len());
            }
            if markup.is_link && !output.is_safe_link() {
                output.text.clear();
            }
            Ok(output.text)
        }
    }

    /// Returns a webhook's `groupKey`, in Alertmanager's format for an `alertmanager.yml`.
    pub fn webhook_group_key(&self) -> String {
        if self.integration.is_none() {
            return self.group_key();
        }
        let labels = Vec::from_iter(self.group.iter().map(|(name, it)| format!("{name}={it:?}")));
        let route = self.route_key.as_deref().unwrap_or("{}");
        format!("{route}:{{{}}}", labels.join(", "))
    }

    /// Returns the key that identifies the alert group in all of its messages. It includes the
    /// route.
    pub fn group_key(&self) -> String {
        self.message.group_key_in(self.route.as_deref())
    }

    /// Builds a notification with one firing and one resolved alert, for validating templates.
    pub(crate) fn sample() -> Notification {
        let change =
            built_in_alert::firing("Sample", Default::default(), String::new(), None, 0, 0);
        let change = Arc::new(change);
        let alerts = [true, false].map(|is_firing| Reported {
            change: Arc::clone(&change),
            is_firing,
        });
        Notification::from(Message {
            receiver: String::new(),
            group: Default::default(),
            alerts: alerts.into(),
            left_out: 0,
            external_url: String::new(),
        })
    }

    /// Fails if a native receiver's `title` or `text` template refers to an unavailable field.
    pub(crate) fn check_fields(template: &Template, is_title: bool) -> Result<(), String> {
        let sample = Notification::sample();
        let data = match sample.alerts.first().filter(|_| !is_title) {
            Some(alert) => sample.of_alert(alert),
            None => sample.of_message(sample.alerts.iter()),
        };
        template.check_literals()?;
        template.check_fields(&data)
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

    /// Renders an alert with the receiver's `text` template. `None` if there is none or it fails.
    pub fn templated_text(
        &self,
        alert: &Reported,
        escape: fn(&str, Place) -> String,
        values_bytes_max: usize,
    ) -> Option<String> {
        let (text, data) = (self.templates.text.as_ref()?, self.of_alert(alert));
        template::render(text, &data, str::to_owned, escape, values_bytes_max)
    }

    /// Renders the receiver's `title` template. Returns `None` if there is none, it fails, or the
    /// result is blank. Titles are plain text in every format.
    fn templated_title(&self) -> Option<String> {
        let title = self.templates.title.as_ref()?;
        let data = self.of_message(self.alerts.iter());
        let clean = |value: &str| as_text(value, Place::Prose);
        let title = template::render(title, &data, clean, as_text, TITLE_BYTES_MAX)?;
        Some(truncated(title.trim(), TITLE_BYTES_MAX)).filter(|title| !title.is_empty())
    }

    /// Builds Alertmanager's template data for the message, with `alerts` in the given order.
    fn of_message<'m>(&'m self, alerts: impl Iterator<Item = &'m Reported>) -> Value<'m> {
        // Compute these once, outside the closure, because each iterates over all alerts.
        let alerts = Value::List(alerts.map(|alert| self.of_alert(alert)).collect());
        let (labels, annotations) = (self.common_labels(), self.common(annotations));
        let status = status(self.is_firing());
        Value::object(move |name| {
            Some(match name {
                "Receiver" => Value::own(&self.receiver),
                "Status" => Value::own(status),
                "ExternalURL" => Value::own(&self.external_url),
                "Alerts" => alerts.clone(),
                "GroupLabels" => {
                    Value::Map(self.group.iter().map(|it| (&**it.0, &**it.1)).collect())
                }
                "CommonLabels" | "$labels" => Value::Map(labels.clone()),
                "CommonAnnotations" | "$annotations" => Value::Map(annotations.clone()),
                _ => self.placeholder(name, &self.alerts)?,
            })
        })
    }

    fn of_alert<'m>(&'m self, alert: &'m Reported) -> Value<'m> {
        let Reported { change, is_firing } = alert;
        let time = |at_ms| {
            let at = Timestamp::from_millisecond(at_ms).unwrap_or(Timestamp::MAX);
            Value::Time(at.to_zoned_datetime(TimeZone::UTC))
        };
        Value::object(move |name| {
            Some(match name {
                "Status" => Value::own(status(*is_firing)),
                "Labels" | "$labels" => Value::Map(change.all_labels()),
                "Annotations" | "$annotations" => Value::Map(annotations(change)),
                "Fingerprint" => Value::own(change.fingerprint()),
                "GeneratorURL" => Value::foreign(self.generator_url(alert)),
                "StartsAt" => time(change.began_at().milliseconds()),
                "EndsAt" if *is_firing => time(NO_TIME_MS),
                "EndsAt" => time(ended_at(change).milliseconds()),
                _ => self.placeholder(name, std::slice::from_ref(alert))?,
            })
        })
    }

    /// Returns a placeholder's value. For several alerts, the value is empty unless they all share
    /// it.
    fn placeholder<'m>(&self, name: &str, alerts: &[Reported]) -> Option<Value<'m>> {
        let common = |of: &dyn Fn(&Change) -> Option<String>| {
            let mut texts = alerts.iter().map(|alert| of(&alert.change));
            texts.next().filter(|first| texts.all(|it| it == *first))
        };
        let text = |origin, of: &dyn Fn(&Change) -> Option<String>| {
            Value::Text(vec![(common(of).flatten().unwrap_or_default(), origin)])
        };
        let value = |of: &dyn Fn(&Change) -> Option<&Json>| {
            let text = common(&|it| Some(it.value_text(of(it).filter(|it| !it.is_null())?)));
            let Some(Reported { change, .. }) = alerts.first().filter(|_| text.is_some()) else {
                return Value::NoData("");
            };
            of(change).map_or(Value::NO_DATA, |it| {
                Value::of_json(it, &|it| change.value_text(it))
            })
        };
        Some(match name.split_once('.').unwrap_or((name, "")) {
            ("$labels", name) => text(Origin::Alert, &|it| it.label(name).map(str::to_owned)),
            ("$annotations", name) => {
                text(Origin::Annotation, &|it| it.annotations.get(name).cloned())
            }
            ("$values", name) => value(&|it| it.values.get(name)),
            ("$value", "") => value(&|it| Some(&it.value)),
            ("$summary", "") => text(Origin::Annotation, &|it| Some(it.summary())),
            ("$runbook", "") => text(Origin::Runbook, &runbook),
            ("$link", "") => Value::Text(vec![(self.link_for(alerts), Origin::Link)]),
            ("$status", "") => Value::foreign(status(alerts.iter().any(|it| it.is_firing))),
            ("$firing" | "$resolved", "") => {
                let all = self.alerts.iter();
                let count = all.filter(|it| it.is_firing == (name == "$firing")).count();
                Value::Rounded(count as f64, count.to_string())
            }
            _ => return None,
        })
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
