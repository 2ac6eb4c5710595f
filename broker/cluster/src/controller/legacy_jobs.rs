//! Recognizes the jobs that the first release stored, while the metadata log is applied. Their
//! declarations get the mark of [`legacy`] semantics in the image.
//!
//! Records do not say which release wrote them, but registrations do: only the first release
//! registers without endpoints. It cannot talk to later ones, and a later one registers before it
//! takes a declaration. So all brokers come to the same marks at the same offset.

use std::collections::BTreeMap;

use streamgauge_config::AGGREGATION;
use streamgauge_engine::declaration::{legacy, planner};
use uuid::Uuid;

use super::image::{BrokerInfo, Image};
use super::record::MetadataRecord;

/// Returns the record as it is to be applied to the image.
pub(crate) fn with_mark(image: &Image, mut record: MetadataRecord) -> MetadataRecord {
    let (topic_id, configs) = match &mut record {
        MetadataRecord::Topic {
            topic_id, configs, ..
        }
        | MetadataRecord::TopicConfigs { topic_id, configs } => (*topic_id, configs),
        _ => return record,
    };
    if let Some(text) = configs.get_mut(AGGREGATION)
        && !text.trim().is_empty()
        && (is_first_release(image) || is_still_legacy(image, topic_id, text))
    {
        *text = legacy::marked(&planner::unmarked(text));
    }
    record
}

/// Call this when a job begins. Returns the topic's configs if the job loses its mark: a release
/// that knows no marks begins it, and so makes its state with current semantics.
pub(super) fn unmarked_at_start(image: &Image, topic_id: Uuid) -> Option<BTreeMap<String, String>> {
    let knows_marks = |broker: &BrokerInfo| broker.known_levels().max >= 31;
    if is_first_release(image) || image.brokers().any(knows_marks) {
        return None;
    }
    let mut configs = image.topic_by_id(topic_id)?.configs.clone();
    let text = configs.get_mut(AGGREGATION)?;
    if legacy::is_marked(text) {
        *text = planner::marked(legacy::unmarked(text));
    }
    Some(configs)
}

fn is_first_release(image: &Image) -> bool {
    let is_first = |broker: &BrokerInfo| broker.endpoints.is_empty() && broker.levels.is_none();
    image.brokers().next().is_some() && image.brokers().all(is_first)
}

/// A release that knows no marks writes the same declaration again with any other config.
fn is_still_legacy(image: &Image, topic_id: Uuid, text: &str) -> bool {
    let topic = image.topic_by_id(topic_id);
    let stored = topic.and_then(|topic| topic.configs.get(AGGREGATION));
    image.versions_of(topic_id).is_none()
        && stored.is_some_and(|stored| {
            legacy::is_marked(stored) && legacy::unmarked(stored) == planner::unmarked(text)
        })
}

/// For `#[serde(with)]` on the configs of a topic; see [`planner`].
pub(super) mod stored_configs {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use streamgauge_config::ConfigMap;

    use super::{AGGREGATION, planner};

    pub fn serialize<S: Serializer>(configs: &ConfigMap, to: S) -> Result<S::Ok, S::Error> {
        converted(configs.clone(), planner::stored).serialize(to)
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<ConfigMap, D::Error> {
        Ok(converted(ConfigMap::deserialize(from)?, planner::loaded))
    }

    fn converted(mut configs: ConfigMap, convert: fn(&str) -> String) -> ConfigMap {
        if let Some(text) = configs.get_mut(AGGREGATION) {
            *text = convert(text);
        }
        configs
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_engine::version::Versions;

    use super::super::image::{Piece, Topic};
    use super::*;

    const FIRST: &str = "";
    const LEVEL_30: &str = r#","levels":{"min":29,"max":30}"#;
    const LEVEL_31: &str = r#","levels":{"min":29,"max":31}"#;
    const ID: &str = "AAAAAAAAAAAAAAAAAAAAAQ";

    fn broker(release: &str) -> String {
        format!(
            r#"{{"type":"broker","node_id":1,"directory_id":"{ID}","host":"a","port":1{release}}}"#
        )
    }

    fn topic() -> String {
        format!(
            r#"{{"type":"topic","name":"t","topic_id":"{ID}","partitions":[[1]],
                "configs":{{"aggregation":"a"}}}}"#
        )
    }

    fn configs(text: &str) -> String {
        format!(
            r#"{{"type":"topic-configs","topic_id":"{ID}","configs":{{"aggregation":"{text}"}}}}"#
        )
    }

    fn start() -> String {
        format!(r#"{{"type":"aggregation-producer","topic_id":"{ID}","producer_id":0}}"#)
    }

    fn is_legacy(records: &[String]) -> bool {
        let mut image = Image::default();
        for record in records {
            image.apply(MetadataRecord::decode(record.as_bytes()).unwrap());
        }
        legacy::is_marked(&image.topic("t").unwrap().configs[AGGREGATION])
    }

    #[test]
    fn records_and_snapshots_keep_the_planner_and_show_none_to_earlier_releases() {
        let of_earlier = MetadataRecord::decode(topic().as_bytes()).unwrap();
        let mut of_level_32 = of_earlier.clone();
        if let MetadataRecord::Topic { configs, .. } = &mut of_level_32 {
            configs.insert(AGGREGATION.to_owned(), "a".to_owned());
        }
        for (record, is_legacy) in [(of_earlier, true), (of_level_32, false)] {
            let mut image = Image::default();
            image.apply(record.clone());
            let text = &image.topic("t").unwrap().configs[AGGREGATION];
            assert_eq!(planner::is_legacy(text), is_legacy);
            let versions = MetadataRecord::JobVersions {
                topic_id: Uuid::from_u128(1),
                versions: Versions::first(text.clone(), 1),
            };
            let piece = Piece::Topic(Topic::clone(image.topic("t").unwrap()));
            let begins_at = 0;
            for record in [
                record,
                versions,
                MetadataRecord::Snapshot { begins_at, piece },
            ] {
                let stored = String::from_utf8(record.encode()).unwrap();
                assert_eq!(stored.contains("planner"), !is_legacy, "{stored}");
                assert_eq!(MetadataRecord::decode(stored.as_bytes()).unwrap(), record);
            }
        }
    }

    #[test]
    fn only_jobs_of_the_first_release_are_legacy() {
        let [first, later] = [FIRST, LEVEL_31].map(broker);
        assert!(is_legacy(&[first.clone(), topic(), start(), later.clone()]));
        assert!(is_legacy(&[first.clone(), topic(), configs("b")]));
        assert!(is_legacy(&[first.clone(), topic(), later.clone(), start()]));
        assert!(!is_legacy(&[first, later.clone(), topic(), start()]));
        assert!(!is_legacy(&[later, topic()]));
        assert!(!is_legacy(&[topic()]));
    }

    #[test]
    fn a_release_that_knows_no_marks_removes_one_only_with_a_new_meaning() {
        let after = |record: String| is_legacy(&[broker(FIRST), topic(), broker(LEVEL_30), record]);
        assert!(after(configs("a")));
        assert!(!after(configs("b")));
        assert!(!after(start()));
    }
}
