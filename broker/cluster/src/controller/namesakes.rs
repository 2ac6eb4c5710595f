//! Topics whose names differ only in case. Where the file system ignores case, as on macOS, their
//! partitions would share directories.

use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::decide::Refusal;
use super::image::Image;
use super::{METADATA_TOPIC, METADATA_TOPIC_ID};

/// The prefix of the shards' directories, which collide with partitions of a topic of this name.
pub const SHARD_DIRECTORY_PREFIX: &str = "raft-state";

/// The names and ids of the other topics that are spelled like this one, apart from case.
pub fn namesakes(image: &Image, name: &str) -> Vec<(String, Uuid)> {
    // Build the case variants letter by letter, keeping only prefixes of existing topic names.
    let is_prefix = |prefix: &String| {
        let next = image.topics_from(prefix).next();
        next.is_some_and(|topic| topic.name.starts_with(prefix))
    };
    let mut spellings = vec![String::new()];
    for letter in name.chars() {
        let mut cases = vec![letter.to_ascii_lowercase(), letter.to_ascii_uppercase()];
        cases.dedup();
        let longer = spellings
            .iter()
            .flat_map(|prefix| cases.iter().map(move |case| format!("{prefix}{case}")));
        spellings = longer.filter(is_prefix).collect();
    }
    let topics = spellings.iter().filter_map(|other| image.topic(other));
    let topics = topics.map(|topic| (topic.name.clone(), topic.topic_id));
    let metadata = name.eq_ignore_ascii_case(METADATA_TOPIC);
    let metadata = metadata.then(|| (METADATA_TOPIC.to_owned(), METADATA_TOPIC_ID));
    let all = topics.chain(metadata);
    all.filter(|(other, _)| other != name).collect()
}

/// Refuses a new topic whose directories are those of another topic, or of the shards.
pub fn check_directories(image: &Image, name: &str, ignores_case: bool) -> Result<(), Refusal> {
    let is_of_shards = name == SHARD_DIRECTORY_PREFIX
        || ignores_case && name.eq_ignore_ascii_case(SHARD_DIRECTORY_PREFIX);
    let namesake = ignores_case.then(|| namesakes(image, name).pop()).flatten();
    let reason = match namesake {
        _ if is_of_shards => "the directories in which the broker keeps its Raft state".to_owned(),
        Some((other, _)) => {
            format!("existing topic {other}: the file system of the data directory ignores case")
        }
        None => return Ok(()),
    };
    Err(Refusal::new(
        ErrorCode::InvalidTopicException,
        format!("Topic '{name}' collides with {reason}. Choose another name."),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::record::MetadataRecord;

    fn image() -> Image {
        let mut image = Image::default();
        let names = ["orders", "ORDERS", "Orders-2", "order", "oRders.x"];
        for (id, name) in (2..).zip(names) {
            image.apply(MetadataRecord::Topic {
                name: name.to_owned(),
                topic_id: Uuid::from_u128(id),
                partitions: vec![vec![1]],
                witnesses: Vec::new(),
                configs: Default::default(),
            });
        }
        image
    }

    #[test]
    fn namesakes_differ_in_case_and_in_nothing_else() {
        let names = |name| Vec::from_iter(namesakes(&image(), name).into_iter().map(|it| it.0));
        assert_eq!(names("Orders"), ["orders", "ORDERS"]);
        assert_eq!(names("orders"), ["ORDERS"]);
        assert_eq!(names("orders-2"), ["Orders-2"]);
        assert_eq!(names("__Cluster_Metadata"), [METADATA_TOPIC]);
        assert!(names("orde").is_empty() && names("order").is_empty());
    }

    #[test]
    fn a_name_is_refused_only_where_its_directories_are_taken() {
        for (name, is_refused) in [
            ("Orders", [false, true]),
            ("__CLUSTER_METADATA", [false, true]),
            ("Raft-State", [false, true]),
            ("raft-state", [true, true]),
            ("Payments", [false, false]),
        ] {
            let check = |ignores_case| check_directories(&image(), name, ignores_case).is_err();
            assert_eq!([false, true].map(check), is_refused, "{name}");
        }
    }
}
