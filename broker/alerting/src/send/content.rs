//! Applies the content settings of an `alertmanager.yml` to the default messages.

use serde_json::{Value, json};

use super::chat_text::{escaped, plain};
use super::formats::LINE_BYTES_MAX;
use crate::alert::bounds::truncated;
use crate::message::Severity;
use crate::notification::Notification;
use crate::template::{Markup, Place, as_url, by_line};

const TEXT_BYTES_MAX: usize = 7_500;
const MAIL_BYTES_MAX: usize = 512 << 10;

/// The settings of Slack and PagerDuty that are URLs, also inside their lists.
const LINKS: [&str; 8] = [
    "client_url",
    "href",
    "icon_url",
    "image_url",
    "src",
    "thumb_url",
    "title_link",
    "url",
];

pub fn no_markup(setting: &str) -> Markup {
    Markup {
        escape: |value, _| value.to_owned(),
        bytes_max: TEXT_BYTES_MAX,
        is_link: LINKS.contains(&setting),
    }
}

pub fn mail_markup(setting: &str) -> Markup {
    let mut markup = no_markup(setting);
    if let "text" | "html" = setting {
        markup.bytes_max = MAIL_BYTES_MAX;
    }
    if setting == "html" {
        markup.escape = in_html;
    }
    markup
}

fn in_html(value: &str, place: Place) -> String {
    let (scheme, _) = value.split_once(':').unwrap_or_default();
    let scheme = scheme.replace(|it| it <= ' ', "").to_ascii_lowercase();
    let value = match (place, scheme.as_str()) {
        // Prefix a zero-width space, which turns a dangerous URL scheme into a harmless path.
        (_, "javascript" | "vbscript" | "data") => format!("\u{200b}{value}"),
        (Place::Url, _) => as_url(value).replace('&', "%26").replace('#', "%23"),
        _ => value.to_owned(),
    };
    let escape = |text: String, it| text.replace(it, &format!("&#{};", u32::from(it)));
    "&<>\"'=".chars().fold(value, escape)
}

fn slack_markup(setting: &str) -> Markup {
    let mut markup = no_markup(setting);
    match setting {
        "text" | "pretext" | "message_text" | "value" => {
            markup.escape = |value, place| match place {
                Place::Url => escaped(&as_url(value), place),
                _ => by_line(value, place, escaped),
            };
        }
        "title" | "fallback" | "footer" => markup.escape = |value, _| plain(value),
        _ => {}
    }
    markup
}

/// Returns the settings that did not render as blank. List items with an empty link are dropped.
fn filled(content: &Value) -> impl Iterator<Item = (&str, Value)> {
    let all = content.as_object().into_iter().flatten();
    let all = all.filter(|(_, value)| value.as_str().is_none_or(|it| !it.trim().is_empty()));
    all.map(|(name, value)| {
        let mut value = value.clone();
        if let Some(items) = value.as_array_mut() {
            items.retain(|item| ["url", "href", "src"].iter().all(|it| item[it] != ""));
        }
        (name.as_str(), value)
    })
}

pub fn text(setting: &Value) -> Option<&str> {
    setting.as_str().filter(|text| !text.trim().is_empty())
}

pub fn slack(message: &Notification, body: &mut Value) {
    let content = message.content(slack_markup);
    if !content.is_null() {
        body["attachments"][0]["mrkdwn_in"] = json!(["fallback", "pretext", "text"]);
    }
    for (name, mut value) in filled(&content) {
        match name {
            "channel" | "username" | "icon_emoji" | "icon_url" | "link_names" => body[name] = value,
            "message_text" => body["text"] = value,
            "short_fields" => {}
            "fields" => {
                let fields = value.as_array_mut().into_iter().flatten();
                for field in fields.filter_map(Value::as_object_mut) {
                    field
                        .entry("short")
                        .or_insert(json!(content["short_fields"] == true));
                }
                body["attachments"][0][name] = value;
            }
            _ => body["attachments"][0][name] = value,
        }
    }
}

pub fn lacks_key(message: &Notification) -> bool {
    let own = message.content(no_markup);
    !own.is_null()
        && text(&own["routing_key"])
            .or(text(&own["service_key"]))
            .is_none()
}

/// Applies the content settings to a PagerDuty event. With a `service_key`, converts the event to
/// the format of Events API version 1.
pub fn pagerduty(message: &Notification, mut event: Value) -> Value {
    let content = message.content(no_markup);
    for (name, value) in filled(&content) {
        let text = value.as_str().unwrap_or_default().trim();
        match name {
            "routing_key" | "service_key" => event["routing_key"] = json!(text),
            _ if event["event_action"] == "resolve" => {}
            "client" | "client_url" | "links" | "images" => event[name] = value,
            "description" => event["payload"]["summary"] = json!(truncated(text, LINE_BYTES_MAX)),
            // Normalise the severity, because PagerDuty rejects an event with an unknown one.
            "severity" => event["payload"][name] = json!(Severity::named(text).name()),
            "details" => {
                filled(&value).for_each(|(name, it)| event["payload"]["custom_details"][name] = it);
            }
            _ => event["payload"][name] = value,
        }
    }
    if content["service_key"].is_null() {
        return event;
    }
    let older = json!({
        "service_key": event["routing_key"],
        "event_type": event["event_action"],
        "incident_key": event["dedup_key"],
        "description": event["payload"]["summary"],
        "details": event["payload"]["custom_details"],
        "client": event["client"],
        "client_url": event["client_url"],
    });
    filled(&older).filter(|it| !it.1.is_null()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tests::message;
    use crate::receivers::{Receivers, Target};
    use crate::send::{formats, mail, teams};

    /// `SHOP` in the settings prints the alert's shop.
    fn notification(kind: &str, settings: &str, shop: &str) -> (Notification, Target) {
        let text = format!(
            "route: {{ receiver: ops }}\n\
             receivers: [{{ name: ops, {kind}_configs: [{{ {settings} }}] }}]"
        );
        let file = Receivers::parse(&text.replace("SHOP", "{{ .CommonLabels.shop }}")).unwrap();
        let mut message = message(&[(shop, true)]);
        message.receiver = format!("ops/{kind}[0]");
        let target = file.by_name[&message.receiver].target.clone();
        (file.notification(message, None), target)
    }

    #[test]
    fn a_chat_gets_values_as_text_and_the_default_for_a_failing_template() {
        let texts = "text: '*SHOP*', title: '{{ index .Alerts 5 }}'";
        let (message, _) = notification("slack", &format!("api_url_file: a, {texts}"), "<!here>");
        let body = &formats::slack(&message, None)["attachments"][0];
        assert_eq!(body["text"], "*`&lt;!here&gt;`*");
        assert_eq!(body["title"], plain(&message.title()));
        let (message, _) = notification("msteamsv2", &format!("webhook_url_file: a, {texts}"), "a");
        let body = &teams::card(&message)["attachments"][0]["content"]["body"];
        assert_eq!(body[0]["inlines"][0]["text"], message.title());
        assert_eq!(body[1]["inlines"][0]["text"], "*a*");
    }

    #[test]
    fn a_service_key_gets_events_of_version_1() {
        let (message, Target::PagerDuty(to)) = notification("pagerduty", "service_key: k", "a")
        else {
            panic!("not PagerDuty");
        };
        assert!(to.endpoint.url.path().ends_with("/create_event.json"));
        let event = formats::pagerduty(&message, &to.routing_key);
        assert_eq!(
            [&event["service_key"], &event["event_type"]],
            ["k", "trigger"]
        );
    }

    #[test]
    fn a_blank_key_is_no_key() {
        let lacks = |shop| lacks_key(&notification("pagerduty", "routing_key: 'SHOP'", shop).0);
        assert!(lacks("") && !lacks("a"));
    }

    #[test]
    fn a_value_is_no_script_and_no_parameter_in_a_link() {
        assert!(in_html(" Java\tScript:a", Place::Prose).starts_with('\u{200b}'));
        assert_eq!(in_html("a&b#c", Place::Url), "a%26b%23c");
    }

    #[test]
    fn an_alert_gives_a_link_no_other_scheme_than_http() {
        let settings = "api_url_file: a, title_link: 'SHOP', actions: [\
            { type: button, text: a, url: 'SHOP' }, { type: button, text: b, url: 'slack://SHOP' }]";
        let links = |shop| {
            let (message, _) = notification("slack", settings, shop);
            let body = &formats::slack(&message, None)["attachments"][0];
            let buttons = body["actions"].as_array().unwrap().iter();
            let links = buttons.map(|it| &it["url"]).chain([&body["title_link"]]);
            Vec::from_iter(links.filter_map(|it| Some(it.as_str()?.to_owned())))
        };
        assert_eq!(
            links("https://a"),
            ["https://a", "slack://https://a", "https://a"]
        );
        let script = links("javascript:void(1)");
        assert_eq!(script[0], "slack://javascript:void(1)");
        assert!(
            script[1..].iter().all(|it| it.starts_with("http")),
            "{script:?}"
        );

        let settings = "routing_key: k, client_url: 'SHOP', links: [{ href: 'SHOP' }], \
                        details: { url: 'SHOP' }";
        let (message, Target::PagerDuty(to)) = notification("pagerduty", settings, "data:a") else {
            panic!("not PagerDuty");
        };
        let event = formats::pagerduty(&message, &to.routing_key);
        assert_eq!(event["links"], json!([]));
        assert_ne!(event["client_url"], "data:a");
        assert_eq!(event["payload"]["custom_details"]["url"], "data:a");
    }

    #[test]
    fn a_mail_has_its_addresses_headers_and_html_from_templates() {
        let settings = "smarthost: 'a:25', from: 'Gauge <g@a>', html: '<b>SHOP</b>', \
                        to: '{{ .Receiver }}@a, Ole <o@a>', headers: { subject: 'On SHOP' }";
        let (message, Target::Email(email)) = notification("email", settings, r"<i>\nBcc: x")
        else {
            panic!("not an e-mail");
        };
        let own = message.content(mail_markup);
        assert_eq!(own["html"], "<b>&#60;i&#62;\nBcc: x</b>");
        let email = mail::addressed(&email, &own).unwrap();
        assert_eq!((&*email.from, &*email.to.join(" ")), ("g@a", "ops@a o@a"));
        let mail = String::from_utf8(mail::compose(&email, &message, &own, 0).unwrap()).unwrap();
        for part in [
            "Gauge <g@a>",
            "ubject:",
            "ubject: On <i> Bcc: x\r\n",
            "text/html",
        ] {
            assert_eq!(mail.matches(part).count(), 1, "{part} in {mail}");
        }
    }
}
