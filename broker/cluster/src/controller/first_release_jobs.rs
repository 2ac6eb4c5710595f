//! Recognizes the jobs that the first release stored, while the metadata log is applied. The image
//! gets them [with that release's defaults](of_first_release) as fields.
//!
//! Records do not identify the release that wrote them, but registrations do: only the first
//! release registers without endpoints. It cannot communicate with later ones, and a later one
//! registers before it accepts a declaration. So all brokers rewrite the same jobs at the same
//! offset.
//!
//! The releases of levels 29 and 30 did not recognize these jobs. Later ones mark them in records.

use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_logical_plan::migrate::of_first_release;
use uuid::Uuid;

use super::image::{BrokerInfo, Image};
use super::record::MetadataRecord;

/// If a record holds a first-release job, makes its defaults explicit before it is applied.
pub(super) fn rewrite(image: &mut Image, record: &mut MetadataRecord) {
    let (MetadataRecord::Topic {
        topic_id, configs, ..
    }
    | MetadataRecord::TopicConfigs { topic_id, configs }) = record
    else {
        return;
    };
    if image.brokers().all(marks_jobs) {
        return;
    }
    let Some(job) = configs.job().filter(|it| it.state_format.is_legacy()) else {
        return;
    };
    let explicit = of_first_release(&job.text);
    let stored = image.topic_by_id(*topic_id).and_then(|it| it.configs.job());
    // A release of level 29 or 30 writes the job's unchanged text again whenever another config
    // changes.
    let is_repeated = image.versions_of(*topic_id).is_none() && stored.as_ref() == Some(&explicit);
    if is_first_release(image) || is_repeated {
        configs.set_job(explicit);
        image.first_release_jobs.insert(*topic_id, job);
    } else {
        image.first_release_jobs.remove(topic_id);
    }
}

/// Call this when a job starts. Returns the job as originally written if a release of level 29 or
/// 30 starts it, because such a release builds the job's state with the current defaults.
pub(super) fn as_begun(image: &mut Image, topic_id: Uuid) -> Option<StoredJob> {
    let written = image.first_release_jobs.remove(&topic_id)?;
    (!is_first_release(image) && !image.brokers().any(marks_jobs)).then_some(written)
}

fn is_first_release(image: &Image) -> bool {
    let is_first = |broker: &BrokerInfo| broker.endpoints.is_empty() && broker.levels.is_none();
    image.brokers().next().is_some() && image.brokers().all(is_first)
}

fn marks_jobs(broker: &BrokerInfo) -> bool {
    broker.known_levels().max >= 31
}

#[cfg(test)]
mod tests {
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
                "configs":{{"aggregation":"topic: a"}}}}"#
        )
    }

    fn configs(text: &str) -> String {
        format!(
            r#"{{"type":"topic-configs","topic_id":"{ID}","configs":{{"aggregation":"topic: {text}"}}}}"#
        )
    }

    fn start() -> String {
        format!(r#"{{"type":"aggregation-producer","topic_id":"{ID}","producer_id":0}}"#)
    }

    fn is_rewritten(records: &[String]) -> bool {
        let mut image = Image::default();
        for record in records {
            image.apply(MetadataRecord::decode(record.as_bytes()).unwrap());
        }
        image.topic("t").unwrap().configs["aggregation"].contains("key: group")
    }

    #[test]
    fn only_jobs_of_the_first_release_are_rewritten() {
        let [first, later] = [FIRST, LEVEL_31].map(broker);
        assert!(is_rewritten(&[
            first.clone(),
            topic(),
            start(),
            later.clone()
        ]));
        assert!(is_rewritten(&[first.clone(), topic(), configs("b")]));
        assert!(is_rewritten(&[
            first.clone(),
            topic(),
            later.clone(),
            start()
        ]));
        assert!(!is_rewritten(&[first, later.clone(), topic(), start()]));
        assert!(!is_rewritten(&[later, topic()]));
        assert!(!is_rewritten(&[topic()]));
    }

    #[test]
    fn a_release_of_level_30_ends_the_old_defaults_only_with_a_new_meaning() {
        let after =
            |record: String| is_rewritten(&[broker(FIRST), topic(), broker(LEVEL_30), record]);
        assert!(after(configs("a")));
        assert!(!after(configs("b")));
        assert!(!after(start()));
    }
}
