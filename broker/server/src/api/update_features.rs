//! UpdateFeatures, versions 0 to 2 (KIP-584, KIP-778, KIP-1022): raises `metadata.version`.
//!
//! A request changes all of its features or none. `transaction.version` and `group.version` have
//! only one level, `share.version` stays at 2, and Kafka's other features are not supported.
//! [`streamgauge_cluster::controller::levels`] explains the levels.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::levels::{
    Direction, KNOWN, LAST_RELEASE, Levels, METADATA_VERSION, change_level, invalid,
};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_coordinators::transaction::state::EPOCH_BUMP_VERSION;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::NO_ERROR;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::api_versions::{GROUP_VERSION, SHARE_LEVELS, SHARE_VERSION, TRANSACTION_VERSION};
use super::kafka::update_features_request::FeatureUpdateKey;
use super::kafka::update_features_response::UpdatableFeatureResult;
use super::kafka::{UpdateFeaturesRequest, UpdateFeaturesResponse};

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

pub async fn handle(context: Context, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    if let Err(code) = context.rights.check(Operation::Alter, Resource::Cluster) {
        return UpdateFeaturesResponse::default()
            .with_error_code(code.code())
            .with_error_message(None);
    }
    let node = &context.broker.node;
    let (version, own_id) = (context.version, node.id());
    let updates = request.feature_updates.clone();
    let running = levels_of_running(node).await;
    let decided = context
        .write(move |image| {
            let records = updates
                .iter()
                .map(|update| decide(image, own_id, &running, update, version));
            match records.collect::<Result<Vec<_>, _>>() {
                Err(refusal) => (Vec::new(), Err(refusal)),
                Ok(_) if request.validate_only => (Vec::new(), Ok(())),
                Ok(records) => (records.into_iter().flatten().collect(), Ok(())),
            }
        })
        .await;
    let (code, message) = match decided.unwrap_or_else(Err) {
        Ok(()) => (NO_ERROR, None),
        Err(refusal) => {
            let message = StrBytes::from_string(refusal.message);
            (refusal.code.code(), Some(message))
        }
    };
    let results = request.feature_updates.into_iter().map(|update| {
        UpdatableFeatureResult::default()
            .with_feature(update.feature)
            .with_error_code(code)
            .with_error_message(message.clone())
    });
    UpdateFeaturesResponse::default()
        .with_results(results.collect())
        .with_error_code(code)
        .with_error_message(message)
}

/// Queries each other live broker for the `metadata.version` levels that it supports.
async fn levels_of_running(node: &Node) -> BTreeMap<i32, Levels> {
    let others = node.controller.read(|image| image.broker_ids());
    let others = others
        .into_iter()
        .filter(|id| *id != node.id() && node.cluster.is_alive(*id));
    let asked = others.map(|id| async move {
        let readiness = node.readiness_of(id).await;
        // Assume the previous release if a broker does not respond: it may be starting with that.
        let last_release = Levels {
            max: LAST_RELEASE,
            ..KNOWN
        };
        (id, readiness.map_or(last_release, |it| it.levels))
    });
    join_all(asked).await.into_iter().collect()
}

/// Validates one feature update and returns its record, if it needs one. `running` has the levels
/// that the running brokers support.
fn decide(
    image: &Image,
    own_id: i32,
    running: &BTreeMap<i32, Levels>,
    update: &FeatureUpdateKey,
    version: i16,
) -> Result<Option<MetadataRecord>, Refusal> {
    let (feature, level) = (update.feature.as_str(), update.max_version_level);
    let direction = match (version, update.upgrade_type) {
        (0, _) if update.allow_downgrade => Direction::Down,
        (0, _) | (_, UPGRADE) => Direction::Up,
        (_, SAFE_DOWNGRADE | UNSAFE_DOWNGRADE) => Direction::Down,
        _ => {
            let reason = "The controller does not support the given upgrade type.";
            return Err(invalid(feature, level, reason));
        }
    };
    match feature {
        METADATA_VERSION => change_level(image, own_id, running, level, direction),
        TRANSACTION_VERSION if level == EPOCH_BUMP_VERSION => Ok(None),
        TRANSACTION_VERSION => Err(invalid(
            feature,
            level,
            &format!("Broker {own_id} only supports version {EPOCH_BUMP_VERSION}."),
        )),
        GROUP_VERSION if level == 1 => Ok(None),
        GROUP_VERSION => Err(invalid(feature, level, "It is always 1.")),
        SHARE_VERSION if level == SHARE_LEVELS.max => Ok(None),
        // Scripts for Kafka 4.1 enable share groups with level 1, which level 2 includes.
        SHARE_VERSION if level == 1 && direction == Direction::Up => Ok(None),
        SHARE_VERSION => Err(invalid(feature, level, "It is always 2.")),
        _ => {
            let reason = format!("Broker {own_id} does not support this feature.");
            Err(invalid(feature, level, &reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_version_stays_at_2() {
        let accepts = |level, upgrade_type| {
            let update = FeatureUpdateKey::default()
                .with_feature(StrBytes::from_static_str(SHARE_VERSION))
                .with_max_version_level(level)
                .with_upgrade_type(upgrade_type);
            decide(&Image::default(), 1, &BTreeMap::new(), &update, 1).is_ok()
        };
        assert_eq!(
            [1, 2, 3].map(|level| accepts(level, UPGRADE)),
            [true, true, false]
        );
        assert!(!accepts(0, SAFE_DOWNGRADE) && !accepts(1, SAFE_DOWNGRADE));
    }
}
