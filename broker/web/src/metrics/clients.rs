//! The metrics that clients push (KIP-714). They keep the clients' names, with a prefix.

use std::collections::BTreeMap;

use streamgauge_node::telemetry::Reporting;
use streamgauge_node::telemetry::report::{Labels, OWN_LABELS, Reported, TOTAL};
use streamgauge_process::ids::to_base64;

use super::families::{self as f, Kind};
use super::text::Text;

/// The resource attributes that clients report, in the label order of `kafka_client_info`.
const RESOURCE: [&str; 4] = [
    "group_id",
    "group_instance_id",
    "transactional_id",
    "client_rack",
];

pub fn write(text: &mut Text<'_>, clients: &[Reporting], left_out: u64) {
    let ids: Vec<String> = clients
        .iter()
        .map(|one| to_base64(one.instance_id))
        .collect();
    text.family(&f::CLIENT_INFO);
    for (reporting, id) in clients.iter().zip(&ids) {
        let client = &reporting.client;
        let address = client.address.ip().to_canonical().to_string();
        let resource = |name| {
            reporting
                .report
                .resource
                .get(name)
                .map_or("", String::as_str)
        };
        let [group, member, transactional, rack] = RESOURCE.map(resource);
        let labels = [
            id,
            &*client.client_id,
            &client.software_name,
            &client.software_version,
            &address,
            group,
            member,
            transactional,
            rack,
        ];
        text.value(&labels.map(Into::into), true);
    }
    text.family(&f::CLIENT_VALUES_LEFT_OUT);
    text.value(&[], left_out);

    // Group the values by metric, because those of one metric must be adjacent in the text.
    let mut metrics: BTreeMap<&str, Vec<(usize, &Reported)>> = BTreeMap::new();
    for (at, reporting) in clients.iter().enumerate() {
        for (name, reported) in &reporting.report.metrics {
            metrics.entry(name).or_default().push((at, reported));
        }
    }
    for (name, reported) in metrics {
        let Some((_, first)) = reported.first() else {
            continue;
        };
        let (name, kind) = match name.strip_suffix(TOTAL) {
            // Strip the suffix of a counter, because `Text::foreign` adds it again.
            Some(base) if first.is_counter => (base, Kind::Counter),
            _ => (name, Kind::Gauge),
        };
        let help = format!("{}, as clients push it.", first.original);
        let values = reported.iter().flat_map(|(at, reported)| {
            let own = match (clients.get(*at), ids.get(*at)) {
                (Some(reporting), Some(id)) => [&**id, &*reporting.client.client_id],
                _ => ["", ""],
            };
            let values = reported.values.iter();
            values.map(move |(labels, value)| (with(own, labels), *value))
        });
        text.foreign(name, kind, &help, values);
    }
}

/// Returns the labels that the broker adds (`own`), followed by the client's `labels`.
fn with<'l>(own: [&'l str; 2], labels: &'l Labels) -> Vec<(&'l str, &'l str)> {
    let labels = labels.iter().map(|(name, value)| (&**name, &**value));
    OWN_LABELS.into_iter().zip(own).chain(labels).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use streamgauge_node::telemetry::report::INFO;

    #[test]
    fn clients_cannot_write_into_the_metric_about_them() {
        assert_eq!(f::CLIENT_INFO.name, INFO);
    }
}
