//! Adds moving replicas to their topics' lists of throttled replicas (KIP-73), and removes them
//! again. Entries added by others are kept.
//!
//! The rates are set as cluster-wide defaults. So they need no cleanup on a broker that is down,
//! and never replace the rates that Kafka's tools set on individual brokers.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_client::{Client, ClientError};
use streamgauge_config::{ConfigMap, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE};
use streamgauge_protocol::error::ErrorCode;

use super::admin::{self, Edit, Edits, Resource};
use super::cluster_state::ClusterState;
use super::state::Started;

pub(super) const RATES: [&str; 2] = [LEADER_THROTTLED_RATE, FOLLOWER_THROTTLED_RATE];
const LISTS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// For each move without `throttled`, sets it to the entries that the topic's throttle lists lack.
pub(super) async fn choose(client: &mut Client, moves: &mut [Started]) -> Result<(), ClientError> {
    for it in moves.iter_mut().filter(|it| it.throttled.is_none()) {
        it.throttled = Some(missing(it, &lists(client, &it.topic).await?));
    }
    Ok(())
}

fn missing(it: &Started, lists: &ConfigMap) -> [Vec<String>; 2] {
    let adding = Vec::from_iter(it.to.iter().copied().filter(|id| !it.from.contains(id)));
    [(LISTS[0], &it.from), (LISTS[1], &adding)].map(|(name, brokers)| {
        let present = BTreeSet::from_iter(elements(lists.get(name)));
        let wanted = brokers.iter().map(|id| format!("{}:{id}", it.partition));
        Vec::from_iter(wanted.filter(|it| !present.contains("*") && !present.contains(it.as_str())))
    })
}

pub(super) async fn impose(client: &mut Client, moves: &[Started]) -> Result<(), ClientError> {
    edit(client, moves, |list, own| {
        let present = BTreeSet::from_iter(elements(list));
        let is_listed = present.contains("*") || own.iter().all(|it| present.contains(it.as_str()));
        (!is_listed).then(|| Edit::Append(own.join(",")))
    })
    .await
}

/// Removes the moves' entries from the throttle lists. Skips partitions that somebody else has
/// since reassigned, whose throttle may use the same entries.
pub(super) async fn lift(
    client: &mut Client,
    cluster: &ClusterState,
    moves: &[Started],
) -> Result<(), ClientError> {
    let own = Vec::from_iter(
        moves
            .iter()
            .filter(|it| !it.is_retargeted(cluster))
            .cloned(),
    );
    edit(client, &own, without).await
}

/// Edits the throttle lists of the moves' topics. `decide` computes each edit from the list's
/// current value and the moves' entries.
async fn edit(
    client: &mut Client,
    moves: &[Started],
    decide: fn(Option<&String>, &[String]) -> Option<Edit>,
) -> Result<(), ClientError> {
    let mut by_topic = BTreeMap::<&str, [Vec<String>; 2]>::new();
    for it in moves {
        for (side, own) in it.throttled.iter().flatten().enumerate() {
            by_topic.entry(&it.topic).or_default()[side].extend_from_slice(own);
        }
    }
    for (topic, own) in by_topic {
        let lists = lists(client, topic).await?;
        let edits: Edits = (LISTS.into_iter().zip(own))
            .filter_map(|(name, own)| Some((name, decide(lists.get(name), &own)?)))
            .collect();
        if !edits.is_empty() {
            unless_deleted(admin::alter(client, Resource::Topic(topic), edits).await)?;
        }
    }
    Ok(())
}

async fn lists(client: &mut Client, topic: &str) -> Result<ConfigMap, ClientError> {
    unless_deleted(admin::configs(client, Resource::Topic(topic), &LISTS).await)
}

fn unless_deleted<T: Default>(result: Result<T, ClientError>) -> Result<T, ClientError> {
    match result {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(T::default()),
        result => result,
    }
}

pub(super) fn elements(list: Option<&String>) -> impl Iterator<Item = &str> {
    let all = list.into_iter().flat_map(|list| list.split(','));
    all.map(str::trim).filter(|element| !element.is_empty())
}

/// The edit that removes the entries `own` from a list config. Deletes the config if it would
/// become empty.
pub(super) fn without(list: Option<&String>, own: &[String]) -> Option<Edit> {
    let is_own = |element: &str| own.iter().any(|it| it == element);
    elements(list)
        .any(is_own)
        .then(|| match elements(list).all(is_own) {
            true => Edit::Delete,
            false => Edit::Subtract(own.join(",")),
        })
}

/// Parses the value of `--throttle`.
pub(super) fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.trim_end_matches("/s");
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "kib" => 1 << 10,
        "mib" => 1 << 20,
        "gib" => 1 << 30,
        _ => 0,
    };
    let rate = number
        .parse::<i64>()
        .ok()
        .and_then(|it| it.checked_mul(factor));
    rate.filter(|rate| *rate > 0)
        .map(i64::unsigned_abs)
        .ok_or_else(|| "expected a positive number of bytes, such as 500000, 50MB or 1GiB".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_that_others_have_listed_are_neither_claimed_nor_removed() {
        let started = Started {
            topic: "t".into(),
            partition: 7,
            from: vec![1, 2],
            to: vec![3, 2],
            throttled: None,
        };
        let lists = ConfigMap::from([
            (LISTS[0].into(), "7:2, 8:1".into()),
            (LISTS[1].into(), "*".into()),
        ]);
        let [leaders, followers] = missing(&started, &lists);
        assert_eq!(leaders, ["7:1"]);
        assert!(followers.is_empty());
        let lifted = |list: &str| without(Some(&list.to_owned()), &leaders);
        assert_eq!(lifted("7:2,8:1,7:1"), Some(Edit::Subtract("7:1".into())));
        assert_eq!(lifted("7:1"), Some(Edit::Delete));
        assert_eq!(lifted("*"), None);
    }

    #[test]
    fn rates_have_units() {
        assert_eq!(parse_rate("50MB/s"), Ok(50_000_000));
        assert_eq!(parse_rate("2 KiB"), Ok(2048));
        for wrong in ["", "0", "-1", "1.5MB", "5 parsecs", "9223372036854775807kB"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }
}
