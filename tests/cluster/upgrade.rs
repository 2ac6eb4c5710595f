//! Upgrades of three brokers: one by one from the last release, or by a cold start.
//! `tests/releases/earlier.sh upgrade` builds that release and runs the ignored tests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use streamgauge_cluster::controller::levels::{KNOWN, LAST_RELEASE};
use streamgauge_config::AUTO_UPGRADE_DELAY;
use streamgauge_protocol::batch::header::crc32c;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use streamgauge_protocol::messages::update_features_request::FeatureUpdateKey;
use streamgauge_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::seed_case::{ORDERS, SeedCase};

use crate::workload::{self, Clients, Workload};

const TIME_MAX: Duration = Duration::from_secs(600);
const STEP_TIME_MAX: Duration = Duration::from_secs(60);

const FEATURE: &str = "metadata.version";
const API_VERSIONS: i16 = 3;
const UPDATE_FEATURES: i16 = 1;
const UPGRADE: i8 = 1;
const OLDER: i16 = LAST_RELEASE - 1;
const TOPIC: &str = "kept";

/// So the coordinators' logs are compacted soon. The results are dated in the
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
    let old = last_release();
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
    assert_eq!(level(&cluster), Some(LAST_RELEASE));
    let newest = poll(STEP_TIME_MAX, || raise(&cluster, KNOWN.max));
    assert!(newest.is_some(), "the level does not rise");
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

#[test]
#[ignore = "needs the program of an earlier release; tests/releases/earlier.sh builds it"]
fn a_rolling_upgrade_from_a_lower_level_changes_nothing_and_a_cold_start_succeeds() {
    let (old, certs) = (last_release(), tempfile::tempdir().expect("a directory"));
    let mut issue = streamgauge();
    issue.args(["certs", "--dir"]).arg(certs.path());
    issue.args((1..=4).map(|id| format!("--broker={id}")));
    run(issue, STEP_TIME_MAX).expect_success("certs");
    let tls = format!("streamgauge.peer.certs.dir={}", certs.path().display());
    let mut cluster = at_an_older_level("cluster-upgrade-refused", &old, &[&tls]);
    for id in NODES {
        cluster.stop(id);
        let before = contents(&cluster.data_dir(id));
        cluster.run_as(id, None);
        cluster.launch(id);
        expect_failure(
            &mut cluster,
            id,
            &[
                "at metadata.version 33",
                "kafka-features.sh",
                "copy their data",
            ],
        );
        assert!(
            before == contents(&cluster.data_dir(id)),
            "broker {id} has changed its directory"
        );
        cluster.run_as(id, Some(&old));
        cluster.launch(id);
        cluster.wait_until_whole();
    }
    cluster.join(4);
    expect_failure(&mut cluster, 4, &["at metadata.version 33"]);
    assert!(!cluster.data_dir(4).exists());

    // Broker 3 misses the cold start, and comes back as a release that does not know the level.
    NODES.into_iter().for_each(|id| cluster.stop(id));
    rewrite_metadata(&cluster, "max", LAST_RELEASE, OLDER);
    for id in [1, 2] {
        cluster.run_as(id, None);
        cluster.launch(id);
    }
    wait_for_level(&cluster, LAST_RELEASE);
    cluster.launch(3);
    let refusal = "broker 3 runs a release from before it";
    expect_failure(&mut cluster, 3, &[refusal]);
    cluster.run_as(3, None);
    cluster.launch(3);
    cluster.launch(4);
    cluster.wait_until_whole();
    cluster.wait_until_in_sync(TOPIC, STEP_TIME_MAX);
    assert_eq!(level(&cluster), Some(LAST_RELEASE));
}

#[test]
#[ignore = "needs the program of an earlier release; tests/releases/earlier.sh builds it"]
fn a_broker_waits_for_the_level_of_the_last_release_and_a_rollback_restarts_its_countdown() {
    let old = last_release();
    let mut cluster = at_an_older_level("cluster-upgrade-raised", &old, &[]);
    // Broker 3 finds no peer when it starts. The others come up later, and keep their level.
    NODES.into_iter().for_each(|id| cluster.stop(id));
    cluster.run_as(3, None);
    let log = cluster.data_dir(3).with_file_name("broker.log");
    fs::remove_file(log).expect("the log of the last run");
    cluster.launch(3);
    wait_for_line(&cluster, 3, "no connection to a broker");
    [1, 2].into_iter().for_each(|id| cluster.launch(id));
    wait_for_line(
        &cluster,
        3,
        "broker 1 runs an earlier release; a rolling upgrade",
    );
    wait_for_line(
        &cluster,
        1,
        "broker 1 runs an earlier release; a rolling upgrade",
    );
    wait_for_level(&cluster, OLDER);
    // The operator raises the level, of which the metadata on broker 3 knows nothing.
    assert!(poll(STEP_TIME_MAX, || raise(&cluster, LAST_RELEASE)).is_some());
    cluster.wait_until_whole();
    cluster.join(4);
    cluster.wait_until_whole();

    let countdown = cluster.data_dir(3).join("upgrade-countdown");
    let stored = |counted_ms| format!(r#"{{"level":{},"counted_ms":{counted_ms}}}"#, KNOWN.max);
    for (id, program) in [(1, None), (2, None), (3, Some(&old)), (3, None)] {
        cluster.stop(id);
        if program.is_some() {
            fs::write(&countdown, stored(86_400_000)).expect("a file");
        }
        cluster.run_as(id, program);
        cluster.launch(id);
        cluster.wait_until_whole();
        if program.is_some() {
            // The commit index of the registration is stored with a later entry.
            cluster.create_topic("rolled-back", 1);
            cluster.wait_until_in_sync("rolled-back", STEP_TIME_MAX);
        }
    }
    assert_eq!(fs::read_to_string(&countdown).ok(), Some(stored(0)));
    assert_eq!(level(&cluster), Some(LAST_RELEASE));
    set_delay(&cluster, "0");
    wait_for_level(&cluster, KNOWN.max);
}

#[test]
fn a_cold_start_raises_an_old_level_and_the_next_one_follows_once_all_brokers_run() {
    let hold = format!("{AUTO_UPGRADE_DELAY}=-1");
    let mut cluster = Cluster::start_prepared("cluster-cold-start", &[&hold], |_, _| ());
    NODES.into_iter().for_each(|id| cluster.stop(id));
    rewrite_metadata(&cluster, "level", KNOWN.max, OLDER);
    [1, 2].into_iter().for_each(|id| cluster.launch(id));
    wait_for_level(&cluster, LAST_RELEASE);
    wait_for_line(&cluster, 1, "holds metadata.version");
    set_delay(&cluster, "0");
    for id in [1, 2] {
        wait_for_line(&cluster, id, "metadata.version rises to");
    }
    assert_eq!(level(&cluster), Some(LAST_RELEASE), "broker 3 is down");
    cluster.launch(3);
    wait_for_level(&cluster, KNOWN.max);
    wait_for_line(&cluster, 1, "a rollback is no longer possible");
}

fn last_release() -> PathBuf {
    let old = std::env::var_os("STREAMGAUGE_OLD_BIN");
    old.expect("STREAMGAUGE_OLD_BIN names a program").into()
}

/// A cluster of the last release whose level has not been raised since the release before.
fn at_an_older_level(name: &str, old: &Path, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_as(name, old, settings);
    cluster.create_topic(TOPIC, 1);
    NODES.into_iter().for_each(|id| cluster.stop(id));
    rewrite_metadata(&cluster, "level", LAST_RELEASE, OLDER);
    NODES.into_iter().for_each(|id| cluster.launch(id));
    cluster.wait_until_whole();
    assert_eq!(level(&cluster), Some(OLDER));
    cluster
}

/// Replaces the two-digit value of a field in the metadata logs of the stopped brokers.
fn rewrite_metadata(cluster: &Cluster, field: &str, from: i16, to: i16) {
    let [from, to] = [from, to].map(|value| format!(r#""{field}":{value}"#).into_bytes());
    for id in NODES {
        let path = cluster
            .data_dir(id)
            .join("__cluster_metadata-0/00000000000000000000.log");
        // It has the checksums of the batches' headers.
        fs::remove_file(path.with_extension("ridx")).expect("an index");
        let mut log = fs::read(&path).expect("a segment");
        let places = Vec::from_iter((0..log.len()).filter(|at| log[*at..].starts_with(&from)));
        assert!(!places.is_empty(), "{} has no such {field}", path.display());
        places
            .into_iter()
            .for_each(|at| log[at..][..to.len()].copy_from_slice(&to));
        // A batch has its length at byte 8, and at byte 17 the checksum of what follows.
        let mut rest = &mut log[..];
        while let Some(&[.., a, b, c, d]) = rest.first_chunk::<12>()
            && let length @ 1.. = u32::from_be_bytes([a, b, c, d]) as usize
        {
            let batch;
            (batch, rest) = rest.split_at_mut(12 + length);
            let checksum = crc32c(&batch[21..]);
            batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        }
        fs::write(&path, log).expect("a segment");
        // It has checksums of the batches too. Without it, the broker scans the log.
        fs::remove_file(path.with_file_name("recovery-point-checkpoint")).expect("a checkpoint");
    }
}

/// All files and folders below a directory, with the bytes of the files.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(contents(&path));
        }
        all.insert(path.clone(), fs::read(path).ok());
    }
    all
}

/// Waits until a broker has exited with an error that has these texts.
fn expect_failure(cluster: &mut Cluster, id: i32, texts: &[&str]) {
    let (status, log) = (
        cluster.wait_for_end(id, STEP_TIME_MAX),
        cluster.log_tail(id),
    );
    assert!(status.is_some_and(|it| !it.success()), "{status:?}\n{log}");
    assert!(texts.iter().all(|text| log.contains(text)), "{log}");
}

fn wait_for_line(cluster: &Cluster, id: i32, text: &str) {
    let path = cluster.data_dir(id).with_file_name("broker.log");
    let found = poll(STEP_TIME_MAX, || {
        fs::read_to_string(&path).ok()?.contains(text).then_some(())
    });
    assert!(
        found.is_some(),
        "no line with '{text}'\n{}",
        cluster.log_tail(id)
    );
}

fn wait_for_level(cluster: &Cluster, wanted: i16) {
    let found = poll(STEP_TIME_MAX, || level(cluster).filter(|it| *it == wanted));
    assert!(
        found.is_some(),
        "the level is not {wanted}\n{}",
        cluster.log_tail(1)
    );
}

/// Sets the delay of the automatic upgrade for all brokers.
fn set_delay(cluster: &Cluster, delay_ms: &'static str) {
    const BROKER: i8 = 4;
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(AUTO_UPGRADE_DELAY))
        .with_value(Some(StrBytes::from_static_str(delay_ms)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER)
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let done = poll(STEP_TIME_MAX, || {
        (cluster.ask(1, 1, &request)?.responses.first()?.error_code == 0).then_some(())
    });
    assert!(done.is_some(), "the setting is refused");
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
