//! A link to a simulated source, and the checks of its mirrors.

mod workload;

mod source;

mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_cluster::controller::mirrors::{Mirror, MirrorState};
use streamgauge_config::ConfigLoader;
use streamgauge_node::services::Broker;
use streamgauge_security::Caller;

use crate::tally::Tally;
use crate::world::World;
use log::{Log, Record, records_of};
pub use source::Source;
pub use workload::run as write;
use workload::{COMPACTED, LAST_KEY};

const FILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/simulation/brokers/links/links.yaml"
);

/// A third of the seeds have a link.
pub fn source_of(seed: u64) -> Option<Source> {
    seed.is_multiple_of(3).then(|| workload::source(seed))
}

/// Starts the link on a broker, whose own settings name no file that it would reload.
pub fn start(broker: &Arc<Broker>, source: Source) {
    let mut loader = ConfigLoader::new();
    loader.program("streamgauge.links.file", FILE);
    let config = loader.finish("simulation").expect("valid settings");
    let mut configs = streamgauge_links::config::load(&config).expect("a valid file");
    for link in configs.values_mut() {
        link.set_connector(Arc::new(source.clone()));
    }
    drop(tokio::spawn(streamgauge_links::run(
        Arc::clone(&broker.links),
        configs,
        Arc::clone(&broker.node),
        (broker.transport)(broker, Caller::broker()),
    )));
}

/// Must be called after [`write()`] has ended. Returns what the mirrors hold.
pub fn check(world: &mut World, source: &Source) -> Tally {
    let topics = Vec::from_iter(source.state().topics.iter().map(|topic| {
        let ends = Vec::from_iter(topic.partitions.iter().map(Log::end));
        (topic.name, ends)
    }));
    let mut tally = Tally::default();
    for (name, ends) in topics {
        for (index, end) in (0..).zip(ends) {
            let what = format!("{name}-{index} has caught up or stopped");
            world.until(&what, |world| {
                let has_last = || {
                    records(world, name, index)
                        .iter()
                        .any(|it| it.1 == LAST_KEY)
                };
                offsets(world, name, index).is_some_and(|(_, here)| {
                    stop_of(world, name).is_some() || here == end && has_last()
                })
            });
            tally.mirrored += check_records(world, source, name, index);
            if stop_of(world, name).is_none() {
                check_start(world, source, name, index);
            }
        }
        if stop_of(world, name).is_some() {
            tally.mirrors_stopped += 1;
        } else {
            check_configs(world, source, name);
        }
    }
    tally
}

/// Returns the number of records.
fn check_records(world: &World, source: &Source, name: &str, index: i32) -> u64 {
    let state = source.state();
    let log = &state.topic(name).partitions[index as usize];
    let (here, there) = (records(world, name, index), log.committed());
    let was_committed = |record: &&Record| {
        there.contains(record) || log.earlier.as_ref().is_some_and(|it| it.contains(record))
    };
    if let Some(record) = here.iter().find(|it| !was_committed(it)) {
        panic!("{name}-{index} has {record:?}, which the source never committed");
    }
    if let Some(reason) = stop_of(world, name) {
        assert!(log.earlier.is_some(), "{name} never went back: {reason}");
    } else if name == COMPACTED {
        assert_eq!(table(&here), table(&there), "the mirror of {name}");
    } else {
        let differences = here.symmetric_difference(&there);
        let differences = Vec::from_iter(differences.filter(|it| it.0 >= log.latest_start()));
        assert!(
            differences.is_empty(),
            "{name}-{index} runs, but differs from its source in {differences:?}"
        );
    }
    here.len() as u64
}

fn check_start(world: &mut World, source: &Source, name: &str, index: i32) {
    let expected = match name.ends_with("purged") {
        true => workload::purge(source, name, index),
        false => mirror(world, name).expect("a mirror").start_offsets[index as usize],
    };
    world.until(&format!("{name}-{index} starts at {expected}"), |world| {
        offsets(world, name, index).is_some_and(|(start, _)| start == expected)
    });
}

fn check_configs(world: &mut World, source: &Source, name: &str) {
    let expected = source.state().topic(name).configs.clone();
    world.until(&format!("{name} has the configs {expected:?}"), |world| {
        world.brokers().all(|broker| {
            let controller = &broker.node.controller;
            let topic = controller.read(|image| image.topic(name).cloned());
            topic.is_some_and(|topic| {
                let mut expected = expected.iter();
                expected.all(|(name, value)| topic.configs.get(*name) == Some(value))
            })
        })
    });
}

fn table(records: &BTreeSet<Record>) -> BTreeMap<&str, &Option<String>> {
    let rows = records.iter().map(|(_, key, value)| (key.as_str(), value));
    let mut table = BTreeMap::new();
    table.extend(rows);
    table.retain(|_, value| value.is_some());
    table
}

fn mirror(world: &World, name: &str) -> Option<Arc<Mirror>> {
    let broker = world.brokers().next()?;
    let controller = &broker.node.controller;
    controller.read(|image| image.mirror(image.topic(name)?.topic_id).cloned())
}

/// Why the mirror has stopped, if it has.
fn stop_of(world: &World, name: &str) -> Option<String> {
    match &mirror(world, name)?.state {
        MirrorState::Stopped { reason } => Some(reason.clone()),
        _ => None,
    }
}

/// The start and the end of a partition on its leader.
fn offsets(world: &World, name: &str, index: i32) -> Option<(i64, i64)> {
    let topic = world.brokers().next()?.node.topics.by_name(name)?;
    let leader = world.leader(topic.topic_id, index)?;
    let view = leader.view();
    Some((view.log_start_offset(), view.high_watermark()))
}

fn records(world: &World, name: &str, index: i32) -> BTreeSet<Record> {
    let batches = world.batches(name, index);
    batches.iter().flat_map(records_of).collect()
}
