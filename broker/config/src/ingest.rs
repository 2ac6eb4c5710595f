//! The settings of the HTTP routes that write records.

use super::broker::{Listener, Reader};

#[derive(Clone, Debug)]
pub struct IngestConfig {
    pub is_enabled: bool,
    pub body_bytes_max: usize,
    pub decompressed_bytes_max: usize,
    /// An OTLP route without a topic is disabled.
    pub otlp_logs_topic: Option<String>,
    pub otlp_metrics_topic: Option<String>,
    pub otlp_traces_topic: Option<String>,
    /// Addresses for OTLP over gRPC. They share the security settings of the HTTP listeners.
    pub otlp_grpc_listeners: Vec<Listener>,
    /// Remote write is disabled without a topic.
    pub prometheus_topic: Option<String>,
}

impl Reader<'_> {
    fn route_topic(&self, name: &str) -> Option<String> {
        self.text(name).filter(|topic| !topic.is_empty())
    }

    pub(super) fn ingest(&mut self) -> IngestConfig {
        IngestConfig {
            is_enabled: self.bool("streamgauge.ingest.enable"),
            body_bytes_max: self.number("streamgauge.ingest.body.max.bytes"),
            decompressed_bytes_max: self.number("streamgauge.ingest.decompressed.max.bytes"),
            otlp_logs_topic: self.route_topic("streamgauge.ingest.otlp.logs.topic"),
            otlp_metrics_topic: self.route_topic("streamgauge.ingest.otlp.metrics.topic"),
            otlp_traces_topic: self.route_topic("streamgauge.ingest.otlp.traces.topic"),
            otlp_grpc_listeners: self.http_listeners("streamgauge.ingest.otlp.grpc.listeners"),
            prometheus_topic: self.route_topic("streamgauge.ingest.prometheus.topic"),
        }
    }
}
