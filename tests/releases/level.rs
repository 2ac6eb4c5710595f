//! The `metadata.version` of a kept directory. It reaches [`OLDEST`] by itself when this version
//! starts, and each scenario then raises it to the program's highest.

use std::path::Path;

use streamgauge_protocol::messages::update_features_request::FeatureUpdateKey;
use streamgauge_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use streamgauge_tests::broker::{Broker, Peer};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::TIME_MAX;

/// The lowest level at which this version runs.
pub const OLDEST: i16 = 34;

const FEATURE: &str = "metadata.version";
const API_VERSIONS: i16 = 3;
const UPDATE_FEATURES: i16 = 1;
const UPGRADE: i8 = 1;

/// Starts a broker on the directory that `prepare` fills, and waits until it has [`OLDEST`].
pub fn open(name: &str, settings: &[&str], prepare: impl FnOnce(&Path)) -> Broker {
    let broker = Broker::start_prepared(Peer::Streamgauge, name, settings, prepare);
    // `keep` also runs the programs of releases with a lower level.
    wait_for(&broker, OLDEST.min(highest(&broker)));
    broker
}

/// Raises the level to the program's highest, and restarts the broker from what it has stored then.
pub fn raise_and_restart(broker: &mut Broker) {
    let level = highest(broker);
    if current(broker) != Some(level) {
        let update = FeatureUpdateKey::default()
            .with_feature(text(FEATURE))
            .with_max_version_level(level)
            .with_upgrade_type(UPGRADE);
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(60_000)
            .with_feature_updates(vec![update]);
        let answer = Wire::connect_for(broker.address(), TIME_MAX).ask(UPDATE_FEATURES, &request);
        let answer = answer.expect("a response");
        assert_eq!(answer.error_code, 0, "{answer:?}");
    }
    wait_for(broker, level);
    broker.stop();
    broker.restart();
    wait_for(broker, level);
}

/// Lets the stopped directory continue at the highest level. The killed one continues at the level
/// that a rollback needs, so a scenario covers both without running twice.
pub fn raise_if_stopped(broker: &mut Broker, ending: &str) {
    if ending == "stopped" {
        raise_and_restart(broker);
    }
}

fn wait_for(broker: &Broker, level: i16) {
    let reached = poll(TIME_MAX, || current(broker).filter(|it| *it >= level));
    assert!(reached.is_some(), "{:?} is below {level}", current(broker));
}

pub fn current(broker: &Broker) -> Option<i16> {
    ask(broker).0
}

fn highest(broker: &Broker) -> i16 {
    ask(broker).1.expect("the program has levels")
}

/// The level of the cluster, and the highest one of the program.
fn ask(broker: &Broker) -> (Option<i16>, Option<i16>) {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("releases"))
        .with_client_software_version(text("1"));
    let answer = Wire::connect_for(broker.address(), TIME_MAX).ask(API_VERSIONS, &request);
    let answer = answer.expect("a response");
    let finalized = (answer.finalized_features.iter()).find(|it| it.name.as_str() == FEATURE);
    let supported = (answer.supported_features.iter()).find(|it| it.name.as_str() == FEATURE);
    (
        finalized.map(|it| it.max_version_level),
        supported.map(|it| it.max_version),
    )
}
