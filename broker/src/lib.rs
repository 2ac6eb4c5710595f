//! The command line, and the broker as one library: the crates below `broker/` are re-exported
//! here. ARCHITECTURE.md says what each is for.

pub mod cli;

pub mod recover;

pub use streamgauge_alerting as notifier;
pub use streamgauge_client as client;
pub use streamgauge_cluster::{cluster, controller};
pub use streamgauge_config as config;
pub use streamgauge_coordinators::{coordinator, transaction};
pub use streamgauge_ingest as ingest;
pub use streamgauge_jobs as jobs;
pub use streamgauge_links as links;
pub use streamgauge_node::{login, services, telemetry};
pub use streamgauge_operations as operations;
pub use streamgauge_process::{clock, fatal, heap, ids, meters};
pub use streamgauge_registry as registry;
pub use streamgauge_replica::{cleaner, peers, replication, shard, space, topics};
pub use streamgauge_results as results;
pub use streamgauge_security as security;
pub use streamgauge_server::{api, server};
pub use streamgauge_transport::{admission, tls};
pub use streamgauge_web::{http, metrics, monitoring};

/// Consumer groups.
pub mod group {
    pub use streamgauge_coordinators::group::*;

    /// How the group coordinator looks up topics.
    pub mod topics {
        pub use streamgauge_coordinators::group::topics::*;
        pub use streamgauge_node::services::coordinators::ImageLookup;
    }
}
