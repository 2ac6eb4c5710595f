//! An upgrade from an earlier release, broker by broker, while clients write and a job runs.
//! `tests/releases/earlier.sh` builds that release and runs this.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use streamgauge_cluster::controller::levels::KNOWN;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::update_features_request::FeatureUpdateKey;
use streamgauge_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::poll;
use streamgauge_tests::seed_case::{ORDERS, SeedCase};

use crate::workload::{self, Clients, Workload};

const TIME_MAX: Duration = Duration::from_secs(600);
const STEP_TIME_MAX: Duration = Duration::from_secs(60);

const FEATURE: &str = "metadata.version";
const API_VERSIONS: i16 = 3;
const UPDATE_FEATURES: i16 = 1;
const UPGRADE: i8 = 1;
/// The first `metadata.version` at which logs are compacted.
const COMPACTED_FROM: i16 = 30;

/// So the coordinators' logs are compacted as soon as that is allowed. The results are dated in the
/// past, and retention would remove them in a slow run.
const SETTINGS: [&str; 4] = [
    "log.retention.ms=-1",
    "log.roll.ms=5000",
    "log.cleaner.backoff.ms=100",
    "log.cleaner.min.cleanable.ratio=0.01",
];

#[test]
#[ignore = "needs the program of an earlier release; tests/releases/earlier.sh builds it"]
fn an_upgrade_under_load_shows_clients_no_error() {
    let old = std::env::var_os("STREAMGAUGE_OLD_BIN").expect("STREAMGAUGE_OLD_BIN names a program");
    let old = PathBuf::from(old);
    let mut cluster = Cluster::start_as("cluster-upgrade", &old, &SETTINGS);
    let mut workload = Workload::start(&cluster, Clients::Librdkafka).expect("clients");
    // The first broker goes back to the old release and is upgraded again: until the level is
    // raised, that is possible.
    let steps = [(1, false), (1, true), (1, false), (2, false), (3, false)];
    let parts = steps.len() + 2;
    let case = SeedCase::start(&cluster.bootstrap(), None, parts, TIME_MAX);
    let mut case = case.expect("a client");
    let mut produced = 0;
    let mut go_on = |case: &mut SeedCase| {
        produced += 1;
        assert!(case.wait_until_produced(ORDERS * produced / parts));
        case.go_on();
    };
    for (id, is_old) in steps {
        go_on(&mut case);
        cluster.stop(id);
        workload.wait_until_written(&format!("SIGTERM of broker {id}"));
        cluster.run_as(id, is_old.then_some(&old));
        restarted(&mut cluster, id);
    }
    let before = level(&cluster).expect("a level");
    if before < COMPACTED_FROM {
        let compacted = compacted(&cluster);
        assert_eq!(compacted, 0, "the old version could not read that");
    }
    // The old release may have the newest level already. The request then changes nothing.
    let newest = poll(STEP_TIME_MAX, || raise(&cluster, KNOWN.max));
    assert!(newest.is_some(), "the level stays at {before}");
    go_on(&mut case);
    // All can also start with the new formats in their logs.
    for id in NODES {
        cluster.stop(id);
        workload.wait_until_written(&format!("SIGTERM of broker {id} at the new level"));
        restarted(&mut cluster, id);
    }
    assert_eq!(level(&cluster), newest);
    let is_compacted = poll(STEP_TIME_MAX, || (compacted(&cluster) > 0).then_some(()));
    assert!(is_compacted.is_some(), "nothing is compacted at {newest:?}");
    assert_eq!(workload.failed(), Vec::<String>::new());
    case.finish();
    let producer_epoch = workload.finish(&mut cluster);
    assert_eq!(producer_epoch, 0, "a producer lost track of its sequence");
}

fn restarted(cluster: &mut Cluster, id: i32) {
    cluster.launch(id);
    cluster.wait_until_whole();
    cluster.wait_until_in_sync(workload::TOPIC, STEP_TIME_MAX);
}

/// How many logs of the coordinators' topics have been compacted, on all brokers.
fn compacted(cluster: &Cluster) -> usize {
    let directories = NODES.map(|id| fs::read_dir(cluster.data_dir(id)).expect("a directory"));
    let logs = directories.into_iter().flatten().flatten();
    logs.filter(|log| log.path().join("compaction-checkpoint").exists())
        .count()
}

/// The cluster's `metadata.version`.
fn level(cluster: &Cluster) -> Option<i16> {
    let name = StrBytes::from_static_str("upgrade");
    let request = ApiVersionsRequest::default()
        .with_client_software_name(name)
        .with_client_software_version(StrBytes::from_static_str("1"));
    let answer = cluster.ask(1, API_VERSIONS, &request)?;
    let mut features = answer.finalized_features.into_iter();
    let found = features.find(|feature| feature.name.as_str() == FEATURE)?;
    Some(found.max_version_level)
}

/// Asks for a level, and returns it once the cluster has it.
fn raise(cluster: &Cluster, to: i16) -> Option<i16> {
    let update = FeatureUpdateKey::default()
        .with_feature(StrBytes::from_static_str(FEATURE))
        .with_max_version_level(to)
        .with_upgrade_type(UPGRADE);
    let request = UpdateFeaturesRequest::default()
        .with_timeout_ms(2_000)
        .with_feature_updates(vec![update]);
    let answer = cluster.ask(2, UPDATE_FEATURES, &request)?;
    println!(
        "{FEATURE} {to}: {:?} {:?}",
        answer.error_code, answer.error_message
    );
    level(cluster).filter(|level| *level == to)
}
