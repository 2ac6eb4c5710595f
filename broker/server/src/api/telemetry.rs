//! GetTelemetrySubscriptions and PushTelemetry, version 0 (KIP-714): clients push their metrics,
//! which this broker exposes at `/metrics`. [`streamgauge_node::telemetry`] has the rules.
//!
//! The broker requests cumulative values (no delta temporality), because that is what Prometheus
//! expects of a counter.

use std::sync::Arc;

use streamgauge_node::telemetry::{Client, Push, Subscriptions, otlp};
use streamgauge_process::ids::new_id;
use streamgauge_process::logging;
use streamgauge_process::{blocking, clock};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::compression::{Compression, CompressionError, decompress};
use streamgauge_protocol::error::ErrorCode;
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::Context;
use super::kafka::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse,
};

/// The accepted codecs, in Kafka's order. A client uses the first that it supports.
const COMPRESSIONS: [Compression; 4] = [
    Compression::Zstd,
    Compression::Lz4,
    Compression::Gzip,
    Compression::Snappy,
];

/// Limits how many pushes are decoded at once. A push of a few hundred bytes can decompress to the
/// size limit, and take fifty times that much memory once decoded.
static READING: Semaphore = Semaphore::const_new(2);

pub async fn subscriptions(
    context: Context,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let instance_id = match request.client_instance_id {
        id if id.is_nil() => new_id(),
        id => id,
    };
    let telemetry = &context.broker.telemetry;
    let now_ms = clock::steady_ms();
    let response = GetTelemetrySubscriptionsResponse::default();
    match telemetry.ask(instance_id, client(&context), &all(&context), now_ms) {
        Ok(wanted) => response
            .with_client_instance_id(instance_id)
            .with_subscription_id(wanted.subscription_id)
            .with_accepted_compression_types(
                COMPRESSIONS.iter().map(|codec| *codec as i8).collect(),
            )
            .with_push_interval_ms(wanted.interval_ms)
            .with_telemetry_max_bytes(context.broker.node.config.telemetry_max_bytes)
            .with_delta_temporality(false)
            .with_requested_metrics(
                wanted
                    .metrics
                    .into_iter()
                    .map(StrBytes::from_string)
                    .collect(),
            ),
        Err(error) => response.with_error_code(error.code()),
    }
}

pub async fn push(context: Context, request: PushTelemetryRequest) -> PushTelemetryResponse {
    let response = PushTelemetryResponse::default();
    match take(&context, request).await {
        Ok(()) => response,
        Err(error) => {
            let client_id = context.client_id.as_deref().unwrap_or_default();
            logging::debug!(client_id, ?error, "metrics of a client were refused");
            response.with_error_code(error.code())
        }
    }
}

async fn take(context: &Context, request: PushTelemetryRequest) -> Result<(), ErrorCode> {
    /// Client instance ids that Kafka reserves.
    const RESERVED: [Uuid; 2] = [Uuid::nil(), Uuid::from_u128(1)];
    let instance_id = request.client_instance_id;
    if RESERVED.contains(&instance_id) {
        return Err(ErrorCode::InvalidRequest);
    }
    let push = Push {
        instance_id,
        subscription_id: request.subscription_id,
        is_last: request.terminating,
    };
    let telemetry = &context.broker.telemetry;
    let wanted = telemetry.accept(push, client(context), &all(context), clock::steady_ms())?;
    let Some(codec) = Compression::from_code(i16::from(request.compression_type)) else {
        telemetry.let_ask(instance_id);
        return Err(ErrorCode::UnsupportedCompressionType);
    };
    let config = &context.broker.node.config;
    let bytes_max = usize::try_from(config.telemetry_max_bytes).unwrap_or(0);
    if request.metrics.len() > bytes_max {
        return Err(ErrorCode::TelemetryTooLarge);
    }
    if request.metrics.is_empty() || wanted.metrics.is_empty() {
        return Ok(());
    }
    let place = READING.acquire().await;
    let broker = Arc::clone(&context.broker);
    // Decode on a blocking thread, since a push with many metrics takes a while.
    let reading = blocking::run(move || {
        // Hold the semaphore permit in this closure, which keeps running if the client disconnects.
        let _place = place;
        let bytes =
            decompress(codec, &request.metrics, bytes_max).map_err(|error| match error {
                CompressionError::TooLarge { .. } => ErrorCode::TelemetryTooLarge,
                _ => ErrorCode::InvalidRecord,
            })?;
        let pushed = otlp::read(&bytes).map_err(|_| ErrorCode::InvalidRecord)?;
        let telemetry = &broker.telemetry;
        telemetry.keep(instance_id, &wanted, pushed, clock::steady_ms());
        Ok(())
    });
    reading.await.unwrap_or(Err(ErrorCode::UnknownServerError))
}

fn client(context: &Context) -> Client {
    let software = context.peer.software.get();
    let (software_name, software_version) = software.cloned().unwrap_or_else(|| {
        // Kafka also uses "unknown" for a client that has not sent its software name.
        let unknown = || "unknown".to_owned();
        (unknown(), unknown())
    });
    Client {
        client_id: context.client_id.clone().unwrap_or_default(),
        software_name,
        software_version,
        address: context.peer.address,
    }
}

fn all(context: &Context) -> Subscriptions {
    let controller = &context.broker.node.controller;
    controller.read(|image| Arc::clone(image.client_metrics()))
}
