//! Metrics of alert receivers, reported by the broker that sends the notifications.

use std::collections::BTreeMap;

use streamgauge_alerting::overview::Health;

use super::families as f;
use super::text::Text;

pub fn write(text: &mut Text<'_>, receivers: &BTreeMap<String, Health>) {
    text.family(&f::RECEIVER_FAILING);
    for (name, health) in receivers {
        let is_failing = health.error.is_some() || !health.is_configured;
        text.value(&[name.as_str().into()], is_failing);
    }
    text.family(&f::RECEIVER_FAILURES);
    for (name, health) in receivers {
        text.value(&[name.as_str().into()], health.failures);
    }
}
