//! An Adaptive Card for a Workflows webhook of Microsoft Teams.
//!
//! All text uses `TextRun` elements, because Teams would render a `TextBlock` as Markdown.

use serde_json::{Value, json};

use super::content;
use super::formats::{ALERTS_TO_READ_MAX, LINE_BYTES_MAX, lines};
use crate::alert::bounds::truncated;
use crate::notification::Notification;
use crate::template::{as_text, runbook};

/// The size limit for adding more alerts to a card. Teams accepts up to 28 KB.
const ALERTS_BYTES_MAX: usize = 18_000;
/// The maximum paragraphs in a templated text. Further lines are joined to the last one.
const LINES_MAX: usize = 20;

pub fn card(message: &Notification) -> Value {
    let color = if message.is_firing() {
        "Attention"
    } else {
        "Good"
    };
    let style = json!({ "weight": "Bolder", "size": "Medium", "color": color });
    let own = message.content(content::no_markup);
    let title = content::text(&own["title"]).map(|it| truncated(it, LINE_BYTES_MAX));
    let mut body = vec![paragraph(&title.unwrap_or_else(|| message.title()), style)];
    body.extend(content::text(&own["text"]).map_or_else(|| entries(message), paragraphs));
    let mut content = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "msteams": { "width": "full" },
        "body": body,
    });
    // A broker without an HTTP listener has no web UI to link to.
    if !message.external_url.is_empty() {
        content["actions"] =
            json!([{ "type": "Action.OpenUrl", "title": "Open", "url": message.link() }]);
    }
    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": content,
        }],
    })
}

/// Builds a card element for each alert, up to the count and size limits.
fn entries(message: &Notification) -> Vec<Value> {
    let (mut body, mut bytes) = (Vec::new(), 0);
    for alert in message.by_importance().take(ALERTS_TO_READ_MAX) {
        let mut items = match message.templated_text(alert, as_text, 2 * LINE_BYTES_MAX) {
            Some(text) => paragraphs(&text),
            None => {
                let styles = [json!({ "weight": "Bolder" }), json!({}), json!({})];
                let lines = lines(alert).into_iter().zip(styles);
                let lines = lines.filter(|(line, _)| !line.is_empty());
                Vec::from_iter(lines.map(|(line, style)| paragraph(&line, style)))
            }
        };
        let url = runbook(&alert.change).filter(|url| url.len() <= LINE_BYTES_MAX);
        // A single alert needs no link of its own, because the card's button opens it.
        let view = Some(message.link_of(alert));
        let view = view.filter(|url| !url.is_empty() && message.alerts.len() > 1);
        for (text, url) in [("Runbook", url), ("Open", view)] {
            let open = url.map(|url| json!({ "type": "Action.OpenUrl", "url": url }));
            items.extend(open.map(|open| paragraph(text, json!({ "selectAction": open }))));
        }
        let entry = json!({ "type": "Container", "separator": true, "items": items });
        bytes += entry.to_string().len();
        if bytes > ALERTS_BYTES_MAX && !body.is_empty() {
            break;
        }
        body.push(entry);
    }
    let more = message.left_out + message.alerts.len() - body.len();
    if more > 0 {
        body.push(paragraph(&format!("and {more} more"), json!({})));
    }
    body
}

fn paragraphs(text: &str) -> Vec<Value> {
    let lines = text.splitn(LINES_MAX, '\n').filter(|it| !it.is_empty());
    lines.map(|line| paragraph(line, json!({}))).collect()
}

fn paragraph(text: &str, mut run: Value) -> Value {
    // Break up `{{` with zero-width spaces, because even a `TextRun` evaluates `{{DATE(…)}}`.
    let text = text.replace(char::is_control, " ");
    run["text"] = json!(text.replace("{{", "{\u{200b}{\u{200b}"));
    run["type"] = json!("TextRun");
    json!({ "type": "RichTextBlock", "spacing": "Small", "inlines": [run] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notification::tests::message;

    #[test]
    fn a_card_has_users_text_only_where_it_is_no_markup() {
        let mut message = message(&[("[a](b) {{DATE(x)}}", true), ("elm", false)]);
        let change = std::sync::Arc::make_mut(&mut message.alerts[0].change);
        (change.annotations).insert("runbook_url".into(), "https://wiki/a b".into());
        let card = card(&message);
        let body = &card["attachments"][0]["content"]["body"];
        assert_eq!(body[0]["inlines"][0]["text"], message.title());
        assert_eq!(body[0]["inlines"][0]["color"], "Attention");
        let run = |item: usize| &body[1]["items"][item]["inlines"][0];
        assert!(run(0)["text"].as_str().unwrap().starts_with("[a](b) {"));
        assert_eq!(run(3)["selectAction"]["url"], "https://wiki/a%20b");
        let card = card.to_string();
        assert!(!card.contains("\"TextBlock\"") && !card.contains("{{DATE"));
    }

    #[test]
    fn a_card_stays_within_the_limit_of_teams() {
        let mut message = message(&[("amber", true); 30]);
        let long = "{{\"".repeat(10_000);
        for alert in &mut message.alerts {
            let change = std::sync::Arc::make_mut(&mut alert.change);
            change.annotations.clear();
            (change.alert, change.expr) = (long.clone(), long.clone());
        }
        let card = card(&message).to_string();
        assert!(
            card.len() < 28_000 && card.contains("and 29 more"),
            "{}",
            card.len()
        );
    }
}
