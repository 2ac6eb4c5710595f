//! Metrics of this broker's part of each cluster link.

use streamgauge_links::status;
use streamgauge_node::services::Broker;

use super::families as f;
use super::text::Text;

pub fn write(text: &mut Text<'_>, broker: &Broker) {
    let parts = status::here(&broker.node, &broker.links);
    text.family(&f::LINK_FAILING);
    for (link, part) in &parts {
        text.value(&[link.as_str().into()], part.is_failing());
    }
    text.family(&f::LINK_ERRORS);
    for (link, part) in &parts {
        text.value(&[link.as_str().into()], part.errors_count);
    }
    text.family(&f::LINK_GAPS);
    for link in parts.keys() {
        let count = broker.links.count_gaps(&broker.node, link);
        text.value(&[link.as_str().into()], count);
    }
    text.family(&f::LINK_MIRROR_LAG);
    for (link, part) in &parts {
        for (topic, lag) in part.mirror_lags() {
            text.value(&[link.as_str().into(), topic.into()], lag);
        }
    }
    text.family(&f::LINK_EXPORT_LAG);
    for (link, part) in &parts {
        for (topic, lag) in part.export_lags() {
            text.value(&[link.as_str().into(), topic.into()], lag);
        }
    }
}
