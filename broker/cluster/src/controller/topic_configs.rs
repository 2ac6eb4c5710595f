//! The configs of a topic in the metadata, with the job that writes it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;
use streamgauge_config::topic::job_in;
use streamgauge_config::{AGGREGATION, ConfigMap};
use streamgauge_logical_plan::declaration::StoredJob;

/// The configs as clients see them, where `aggregation` is the text of the job. In a record, that
/// config has the whole [`StoredJob`].
#[derive(Debug, Clone, Default)]
pub struct TopicConfigs {
    values: ConfigMap,
    /// The stored job. It is valid only while its text equals the `aggregation` config.
    job: StoredJob,
}

impl TopicConfigs {
    /// The job that writes the topic. A text that was set like any other config has no bindings.
    pub fn job(&self) -> Option<StoredJob> {
        job_in(&self.values).map(|text| match *self.job.text == **text {
            true => self.job.clone(),
            false => StoredJob::new(text),
        })
    }

    pub fn set_job(&mut self, job: StoredJob) {
        (self.values).insert(AGGREGATION.to_owned(), job.text.to_string());
        self.job = job;
    }

    /// Returns a copy with all configs replaced by `values`. The job is kept if its text is
    /// unchanged.
    pub fn replaced_by(&self, values: ConfigMap) -> TopicConfigs {
        let job = self.job.clone();
        TopicConfigs { values, job }
    }

    /// Marks the job to be serialised as a typed record.
    pub(super) fn store_as_record(&mut self) {
        self.job = self.job().unwrap_or_default();
        self.job.is_record = true;
    }
}

impl From<ConfigMap> for TopicConfigs {
    fn from(values: ConfigMap) -> TopicConfigs {
        let job = StoredJob::default();
        TopicConfigs { values, job }
    }
}

impl<const N: usize> From<[(String, String); N]> for TopicConfigs {
    fn from(values: [(String, String); N]) -> TopicConfigs {
        ConfigMap::from(values).into()
    }
}

impl Deref for TopicConfigs {
    type Target = ConfigMap;

    fn deref(&self) -> &ConfigMap {
        &self.values
    }
}

impl DerefMut for TopicConfigs {
    fn deref_mut(&mut self) -> &mut ConfigMap {
        &mut self.values
    }
}

impl PartialEq for TopicConfigs {
    fn eq(&self, other: &TopicConfigs) -> bool {
        self.values == other.values && self.job() == other.job()
    }
}

impl Eq for TopicConfigs {}

impl Serialize for TopicConfigs {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (mut map, job) = (to.serialize_map(Some(self.len()))?, self.job());
        for (name, value) in &self.values {
            match job.as_ref().filter(|_| name == AGGREGATION) {
                Some(job) => map.serialize_entry(name, job)?,
                None => map.serialize_entry(name, value)?,
            }
        }
        map.end()
    }
}

impl<'d> Deserialize<'d> for TopicConfigs {
    fn deserialize<D: Deserializer<'d>>(from: D) -> Result<TopicConfigs, D::Error> {
        let mut configs = TopicConfigs::default();
        for (name, value) in BTreeMap::<String, Value>::deserialize(from)? {
            if name == AGGREGATION {
                configs.set_job(StoredJob::deserialize(value).map_err(de::Error::custom)?);
            } else {
                configs.insert(name, String::deserialize(value).map_err(de::Error::custom)?);
            }
        }
        Ok(configs)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use streamgauge_catalog::version::Versions;
    use streamgauge_logical_plan::declaration::StateFormat;
    use uuid::Uuid;

    use super::super::image::Image;
    use super::super::record::MetadataRecord;
    use super::*;

    const COMMENTED: &str = "a\n# streamgauge: bindings {\"changed\":true,\"planner\":2}\n";

    fn configs() -> TopicConfigs {
        serde_json::from_value(json!({ "aggregation": COMMENTED, "retention.ms": "1" })).unwrap()
    }

    #[test]
    fn a_job_keeps_its_bindings_until_its_text_is_replaced() {
        let mut configs = configs();
        assert_eq!(configs[AGGREGATION], "a");
        configs.remove("retention.ms");
        assert_eq!(json!(configs), json!({ "aggregation": COMMENTED }));
        assert_eq!(configs.job().unwrap().state_format, StateFormat::LEVEL_32);
        configs.insert(AGGREGATION.to_owned(), "b".to_owned());
        assert_eq!(configs.job(), Some(StoredJob::new("b")));
        configs.remove(AGGREGATION);
        assert_eq!(configs.job(), None);
    }

    #[test]
    fn jobs_are_written_as_records_only_from_level_35_on() {
        let topic_id = Uuid::from_u128(1);
        let topic = MetadataRecord::Topic {
            name: "t".to_owned(),
            topic_id,
            partitions: vec![vec![1]],
            witnesses: Vec::new(),
            configs: configs(),
        };
        let versions = Versions::first(configs().job().unwrap(), 1);
        let records = [topic, MetadataRecord::JobVersions { topic_id, versions }];
        let mut image = Image::default();
        records.iter().for_each(|it| image.apply(it.clone()));
        for (level, comments, formats) in [(34, 4, 0), (35, 0, 4)] {
            image.apply(MetadataRecord::Level { level });
            let begins_at = 0;
            let pieces =
                (image.pieces()).map(|piece| MetadataRecord::Snapshot { begins_at, piece });
            let mut written = String::new();
            for record in pieces.chain(records.clone().map(|it| it.for_level_of(&image))) {
                assert_eq!(MetadataRecord::decode(&record.encode()).unwrap(), record);
                written += std::str::from_utf8(&record.encode()).unwrap();
            }
            let count = |part| written.matches(part).count();
            let found = (count("# streamgauge:"), count(r#""state_format":2"#));
            assert_eq!(found, (comments, formats), "{written}");
        }
    }
}
