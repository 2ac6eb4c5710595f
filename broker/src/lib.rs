//! The command line, and the broker as one library. ARCHITECTURE.md says what each part is for.
//!
//! This file lists each exported item of the crates below `broker/`. Their other items are
//! internal, even if they are `pub`. An item that moves keeps its path here.

pub mod cli;

pub mod recover;

pub mod admission {
    pub use streamgauge_transport::admission::{Admission, Place};
}

pub mod api {
    pub use streamgauge_server::api::{
        Answer, Context, FORWARDED_BYTES_MAX, Handling, Peer, Request, RequestError, RequestFuture,
        encode, handle, handle_here, is_produce,
    };
    pub mod acls {
        pub use streamgauge_server::api::acls::{create, delete, describe};
    }
    pub mod add_offsets_to_txn {
        pub use streamgauge_server::api::add_offsets_to_txn::handle;
    }
    pub mod add_partitions_to_txn {
        pub use streamgauge_server::api::add_partitions_to_txn::handle;
    }
    pub mod add_raft_voter {
        pub use streamgauge_server::api::add_raft_voter::{add, remove};
    }
    pub mod alter_configs {
        pub use streamgauge_server::api::alter_configs::{
            AlterDecision, ConfigChange, ConfigResource, TopicCheck, alter, incremental_alter,
        };
    }
    pub mod alter_partition_reassignments {
        pub use streamgauge_server::api::alter_partition_reassignments::handle;
    }
    pub mod api_versions {
        pub use streamgauge_server::api::api_versions::{
            GROUP_VERSION, TRANSACTION_VERSION, handle, handle_addressed, unsupported_version,
        };
    }
    pub mod client_quotas {
        pub use streamgauge_server::api::client_quotas::{alter, describe};
    }
    pub mod configs {
        pub use streamgauge_server::api::configs::{alter, describe, incremental_alter};
    }
    pub mod consumer_groups {
        pub use streamgauge_server::api::consumer_groups::{describe, heartbeat};
    }
    pub mod create_partitions {
        pub use streamgauge_server::api::create_partitions::handle;
    }
    pub mod create_topics {
        pub use streamgauge_server::api::create_topics::{handle, named_twice};
    }
    pub mod delete_records {
        pub use streamgauge_server::api::delete_records::handle;
    }
    pub mod delete_topics {
        pub use streamgauge_server::api::delete_topics::handle;
    }
    pub mod describe_cluster {
        pub use streamgauge_server::api::describe_cluster::handle;
    }
    pub mod describe_configs {
        pub use streamgauge_server::api::describe_configs::{
            RESOURCE_BROKER, RESOURCE_BROKER_LOGGER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP,
            RESOURCE_TOPIC, describe, distinct,
        };
    }
    pub mod describe_log_dirs {
        pub use streamgauge_server::api::describe_log_dirs::handle;
    }
    pub mod describe_producers {
        pub use streamgauge_server::api::describe_producers::handle;
    }
    pub mod describe_quorum {
        pub use streamgauge_server::api::describe_quorum::handle;
    }
    pub mod describe_topic_partitions {
        pub use streamgauge_server::api::describe_topic_partitions::handle;
    }
    pub mod describe_transactions {
        pub use streamgauge_server::api::describe_transactions::handle;
    }
    pub mod elect_leaders {
        pub use streamgauge_server::api::elect_leaders::handle;
    }
    pub mod end_txn {
        pub use streamgauge_server::api::end_txn::handle;
    }
    pub mod fetch {
        pub use streamgauge_server::api::fetch::{check_leader, handle};
    }
    pub mod find_coordinator {
        pub use streamgauge_server::api::find_coordinator::handle;
    }
    pub mod for_brokers {
        pub use streamgauge_server::api::for_brokers::serve;
    }
    pub mod groups {
        pub use streamgauge_server::api::groups::{
            delete, describe, heartbeat, join, leave, list, sync,
        };
    }
    pub mod init_producer_id {
        pub use streamgauge_server::api::init_producer_id::handle;
    }
    pub mod list_config_resources {
        pub use streamgauge_server::api::list_config_resources::handle;
    }
    pub mod list_offsets {
        pub use streamgauge_server::api::list_offsets::handle;
    }
    pub mod list_partition_reassignments {
        pub use streamgauge_server::api::list_partition_reassignments::handle;
    }
    pub mod list_transactions {
        pub use streamgauge_server::api::list_transactions::handle;
    }
    pub mod metadata {
        pub use streamgauge_server::api::metadata::{
            OPERATIONS_NOT_ASKED, cluster_operations, describe, handle, topic_name,
        };
    }
    pub mod monitoring {
        pub use streamgauge_server::api::monitoring::handle;
    }
    pub mod offset_for_leader_epoch {
        pub use streamgauge_server::api::offset_for_leader_epoch::handle;
    }
    pub mod offsets {
        pub use streamgauge_server::api::offsets::{commit, delete, fetch};
    }
    pub mod produce {
        pub use streamgauge_server::api::produce::{Failure, handle, is_misdirected};
        pub mod transactional {
            pub use streamgauge_server::api::produce::transactional::{
                Turn, Turns, Verified, lacks_transactional_id, verified,
            };
        }
    }
    pub mod sasl_authenticate {
        pub use streamgauge_server::api::sasl_authenticate::handle;
    }
    pub mod sasl_handshake {
        pub use streamgauge_server::api::sasl_handshake::handle;
    }
    pub mod scram_credentials {
        pub use streamgauge_server::api::scram_credentials::{alter, describe};
    }
    pub mod telemetry {
        pub use streamgauge_server::api::telemetry::{push, subscriptions};
    }
    pub mod txn_offset_commit {
        pub use streamgauge_server::api::txn_offset_commit::{handle, handle_with_ids};
    }
    pub mod unregister_broker {
        pub use streamgauge_server::api::unregister_broker::handle;
    }
    pub mod update_features {
        pub use streamgauge_server::api::update_features::handle;
    }
    pub mod write_txn_markers {
        pub use streamgauge_server::api::write_txn_markers::handle;
    }
}

pub mod cleaner {
    pub use streamgauge_replica::cleaner::{Cleaner, CleanerMeters};
}

pub mod client {
    pub use streamgauge_client::{
        Acks, Client, ClientError, ClientOptions, ClientSecurity, CommittedOffset, ConsumedRecord,
        Consumer, ConsumerOptions, Fetched, GroupConsumer, GroupOptions, Producer, ProducerOptions,
        ProducerRecord, ShareOffset, StartOffset, TopicMetadata, TopicPartition, Transport,
        decode_assignment,
    };
    pub mod admin {
        pub use streamgauge_client::admin::{
            ConfigEntry, DescribedGroup, GroupMember, ListedGroup, NewTopic,
        };
    }
    pub mod bulk {
        pub use streamgauge_client::bulk::ByTopic;
    }
    pub mod cluster {
        pub use streamgauge_client::cluster::{
            Client, ClientOptions, PartitionMetadata, TopicMetadata,
        };
    }
    pub mod connection {
        pub use streamgauge_client::connection::Connection;
    }
    pub mod consumer {
        pub use streamgauge_client::consumer::{
            Aborted, ConsumedRecord, Consumer, ConsumerOptions, Fetched, FirstRecords, ReadFailure,
            StartOffset,
        };
    }
    pub mod error {
        pub use streamgauge_client::error::ClientError;
    }
    pub mod group {
        pub use streamgauge_client::group::{GroupConsumer, GroupOptions};
    }
    pub mod list_offsets {
        pub use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
    }
    pub mod producer {
        pub use streamgauge_client::producer::{Acks, Producer, ProducerOptions, ProducerRecord};
    }
    pub mod retry {
        pub use streamgauge_client::retry::Retry;
    }
    pub mod transaction {
        pub use streamgauge_client::transaction::TransactionalProducer;
    }
}

pub mod clock {
    pub use streamgauge_process::clock::{now_ms, steady_ms};
}

pub mod cluster {
    pub use streamgauge_cluster::cluster::{
        Cluster, ClusterAnswer, ClusterRequest, HandOver, Transport, UnreadableRequest,
    };
    pub mod append_times {
        pub use streamgauge_cluster::cluster::append_times::{
            check_source_times, has_append_times, of_mirror, without_append_times,
        };
    }
    pub mod create_topics {
        pub use streamgauge_cluster::cluster::create_topics::{
            Decided, check_job_cycles, create_here, declaration_of,
        };
    }
    pub mod damage {
        pub use streamgauge_cluster::cluster::damage::report;
    }
    pub mod dead_letters {
        pub use streamgauge_cluster::cluster::dead_letters::DeadLetterFailures;
    }
    pub mod generations {
        pub use streamgauge_cluster::cluster::generations::forget_peers;
    }
    pub mod job_level {
        pub use streamgauge_cluster::cluster::job_level::check_job_level;
    }
    pub mod job_start {
        pub use streamgauge_cluster::cluster::job_start::{
            UNKNOWN_END, latest_sources, with_latest,
        };
    }
    pub mod job_versions {
        pub use streamgauge_cluster::cluster::job_versions::{
            FORCE, OUTPUT_KINDS, added_partitions, producer_ids, text_as_bound, text_for,
            with_versions,
        };
    }
    pub mod leaders {
        pub use streamgauge_cluster::cluster::leaders::{
            Copies, Leadership, Page, Position, State, Table,
        };
    }
    pub mod news {
        pub use streamgauge_cluster::cluster::news::{announce, listen};
    }
    pub mod node {
        pub use streamgauge_cluster::cluster::node::Node;
    }
    pub mod producer_ids {
        pub use streamgauge_cluster::cluster::producer_ids::ProducerIds;
    }
    pub mod quorum {
        pub use streamgauge_cluster::cluster::quorum::{
            cluster_to_join, follow, join, target, tell_cluster,
        };
    }
    pub mod readiness {
        pub use streamgauge_cluster::cluster::readiness::Readiness;
    }
    pub mod reassignments {
        pub use streamgauge_cluster::cluster::reassignments::report;
    }
    pub mod rejoin {
        pub use streamgauge_cluster::cluster::rejoin::{Answer, request, serve};
    }
    pub mod replica_count {
        pub use streamgauge_cluster::cluster::replica_count::replicas_at_most;
    }
    pub mod restored_metadata {
        pub use streamgauge_cluster::cluster::restored_metadata::{RestoredMetadata, decide};
    }
    pub mod throttle {
        pub use streamgauge_cluster::cluster::throttle::follow;
    }
    pub mod tiered_topics {
        pub use streamgauge_cluster::cluster::tiered_topics::{
            TIERING_KEPT, check_tiering, keep_tiering,
        };
    }
    pub mod witnesses {
        pub use streamgauge_cluster::cluster::witnesses::keep;
    }
}

pub mod config {
    pub use streamgauge_config::{
        AGGREGATION, AGGREGATION_DISK_BYTES_MAX, AGGREGATION_MEMORY_BYTES_MAX, AGGREGATION_PAUSED,
        AGGREGATION_PAUSED_REASON, AGGREGATION_RESET, AGGREGATION_STATE_BYTES_MAX, ALIASES,
        ALL_AGGREGATIONS_PAUSED, BROKER_DEFINITIONS, BrokerConfig, BrokerLayers, CATCH_UP_RATE_MIN,
        CONNECTION_OVERRIDES, CORDONED_BROKERS, CleanupPolicy, CompressionType, ConfigError,
        ConfigImage, ConfigLoader, ConfigMap, ConfigProblem, ConfigSource, ConfigType, ConfigValue,
        DISK_FREE_BYTES_MIN, Definition, ENVIRONMENT_PREFIX, FOLLOWER_THROTTLED_RATE, Flush,
        InvalidValue, JOB_SETTINGS, LEADER_THROTTLED_RATE, Listener, LogFormat, Origin,
        REASSIGNMENT_OWNER, REASSIGNMENT_STATE, RETENTION_CLOCK, StaticSettings, StaticValue,
        Synonym, TOPIC_DEFINITIONS, ThrottledReplicas, Tiering, TimestampType, TopicConfig,
        TopicConfigError, TopicDefinition, Validator, broker_definition, dynamic_long, has_effect,
        inherited_value, is_dynamic, is_dynamic_only, is_of_listeners, local_hostname,
        topic_definition,
    };
    pub mod advice {
        pub use streamgauge_config::advice::{on_broker, on_defaults, on_topic};
    }
    pub mod broker {
        pub use streamgauge_config::broker::{
            BrokerConfig, Listener, LogFormat, SelfMonitoringConfig, local_hostname,
            parse_connection_overrides,
        };
    }
    pub mod client_metrics {
        pub use streamgauge_config::client_metrics::{
            CLIENT_METRICS_DEFINITIONS, PUSH_INTERVAL_MS, Subscription, SubscriptionError,
            client_metrics_definition,
        };
    }
    pub mod definition {
        pub use streamgauge_config::definition::{
            ConfigType, ConfigValue, Definition, InvalidValue, Validator,
        };
    }
    pub mod group {
        pub use streamgauge_config::group::{
            DEAD_LETTER_TOPIC, GROUP_DEFINITIONS, GROUPS_MAX, HEARTBEAT_INTERVAL, OffsetReset,
            SESSION_TIMEOUT, check, default_value, group_definition, inherited_text,
            is_of_share_groups, own_value,
        };
    }
    pub mod ingest {
        pub use streamgauge_config::ingest::IngestConfig;
    }
    pub mod load {
        pub use streamgauge_config::load::{
            ConfigError, ConfigLoader, ConfigProblem, ENVIRONMENT_PREFIX,
        };
    }
    pub mod properties {
        pub use streamgauge_config::properties::{Property, parse};
    }
    pub mod query {
        pub use streamgauge_config::query::QueryConfig;
    }
    pub mod registry {
        pub use streamgauge_config::registry::RegistryConfig;
    }
    pub mod remote {
        pub use streamgauge_config::remote::{
            BACKUP, Credentials, RESTORE, RemoteConfig, S3Config, SYSTEM_ENABLE, StoreConfig, URL,
            copy_rate,
        };
    }
    pub mod security {
        pub use streamgauge_config::security::{
            ClientAuth, HTTP, HTTPS, ListenerSecurity, MechanismConfig, SecurityConfig, Store,
            Stores, TlsConfig, TokenConfig,
        };
    }
    pub mod settings {
        pub use streamgauge_config::settings::{
            BrokerLayers, ConfigImage, ConfigMap, ConfigSource, Origin, StaticSettings,
            StaticValue, dynamic_long, scope_of,
        };
    }
    pub mod share {
        pub use streamgauge_config::share::{DeadLetterPolicy, ShareConfig, ShareGroupConfig};
    }
    pub mod topic {
        pub use streamgauge_config::topic::{
            CleanupPolicy, CompressionType, Flush, Tiering, TimestampType, TopicConfig,
            TopicConfigError, inherited_value, takes_dead_letters,
        };
    }
}

pub mod controller {
    pub use streamgauge_cluster::controller::{
        Applier, Controller, ControllerError, METADATA_TOPIC, METADATA_TOPIC_ID, Placed, Writer,
        open, open_as,
    };
    pub mod assignment {
        pub use streamgauge_cluster::controller::assignment::{Moved, Reassignment};
    }
    pub mod command {
        pub use streamgauge_cluster::controller::command::{Command, CommandAnswer, decide};
    }
    pub mod cordon {
        pub use streamgauge_cluster::controller::cordon::Assigned;
    }
    pub mod decide {
        pub use streamgauge_cluster::controller::decide::{
            NewTopic, Placement, Refusal, TOPIC_PARTITIONS_MAX, check_topic_name,
            create_partitions, create_topic, unregister_broker,
        };
    }
    pub mod gaps {
        pub use streamgauge_cluster::controller::gaps::{Gap, GapChange, GapKind};
    }
    pub mod image {
        pub use streamgauge_cluster::controller::image::{
            BrokerAddress, BrokerInfo, Endpoint, Image, Piece, Topic,
        };
    }
    pub mod job_gaps {
        pub use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps, MissedInput};
    }
    pub mod job_steps {
        pub use streamgauge_cluster::controller::job_steps::{
            OUTPUT_KINDS, declaration_of, default_cleanup_policy, producer_ids,
        };
    }
    pub mod levels {
        pub use streamgauge_cluster::compat::Format;
        pub use streamgauge_cluster::controller::levels::{
            Direction, FIRST, KNOWN, Levels, METADATA_VERSION, SHARE_GROUPS_NEED_LEVEL,
            change_level, check, invalid,
        };
    }
    pub mod mirrors {
        pub use streamgauge_cluster::controller::mirrors::{
            ManagedConfigs, Mirror, MirrorChange, MirrorState, MirrorUpdate, decide,
        };
    }
    pub mod namesakes {
        pub use streamgauge_cluster::controller::namesakes::{
            SHARD_DIRECTORY_PREFIX, check_directories, namesakes,
        };
    }
    pub mod reassign {
        pub use streamgauge_cluster::controller::reassign::{
            Wish, alter, grow, lacking, replace, settled,
        };
    }
    pub mod record {
        pub use streamgauge_cluster::controller::record::MetadataRecord;
    }
    pub mod snapshot {
        pub use streamgauge_cluster::controller::snapshot::{Contents, Replay, Step, UnknownLevel};
    }
    pub mod store_claim {
        pub use streamgauge_cluster::controller::store_claim::{Epoch, Restore, StoreClaim};
    }
    pub mod witnesses {
        pub use streamgauge_cluster::controller::witnesses::{choose, choose_all, mend};
    }
}

pub mod coordinator {
    pub mod batch {
        pub use streamgauge_coordinators::coordinator::batch::{
            CoordinatorBatchError, decode, encode, encode_transactional,
        };
    }
    pub mod clock {
        pub use streamgauge_coordinators::coordinator::clock::{Clock, shift};
    }
    pub mod coordinators {
        pub use streamgauge_coordinators::coordinator::coordinators::{
            Coordinators, Mailbox, ask, partition_for,
        };
    }
    pub mod leadership {
        pub use streamgauge_coordinators::coordinator::leadership::Taken;
    }
    pub mod log {
        pub use streamgauge_coordinators::coordinator::log::{CommittedBatches, CoordinatorLog};
    }
    pub mod machine {
        pub use streamgauge_coordinators::coordinator::machine::{
            AppendAs, Decision, DecisionOf, EndMarker, Entry, LogRecord, Machine, RecordError,
            Token,
        };
    }
    pub mod partition_log {
        pub use streamgauge_coordinators::coordinator::partition_log::PartitionLog;
    }
    pub mod runtime {
        pub use streamgauge_coordinators::coordinator::runtime::{
            Answer, EffectSink, Envelope, RuntimeSettings, run,
        };
    }
    pub mod wire {
        pub use streamgauge_coordinators::coordinator::wire::{Reader, WireError, Writer};
    }
}

pub mod fatal {
    pub use streamgauge_process::fatal::{Failure, Failures, message};
}

pub mod group {
    pub use streamgauge_coordinators::group::GroupCoordinator;
    pub mod classic {
        pub use streamgauge_coordinators::group::classic::{
            ClassicGroup, Effects, GroupLimits, GroupState, JoinReply, Joined, SyncReply,
            SyncRequest, Synced, Token,
        };
    }
    pub mod config {
        pub use streamgauge_coordinators::group::config::{ConsumerConfig, GroupConfig, Migration};
    }
    pub mod consumer {
        pub use streamgauge_coordinators::group::consumer::{
            Assignor, Committer, ConsumerGroup, Heartbeat, HeartbeatReply, Partition, Partitions,
            Refusal, Resolved, Timeouts,
        };
        pub mod records {
            pub use streamgauge_coordinators::group::consumer::records::{
                Assignment, ClassicMember, ConsumerRecord, MemberState, Subscription,
            };
        }
    }
    pub mod coordinator {
        pub use streamgauge_coordinators::group::coordinator::{
            Decision, DeletedTopic, GroupReport, PartitionCoordinator, Reply, ReportedOffset,
            Request, RequestInfo, text,
        };
    }
    pub mod member {
        pub use streamgauge_coordinators::group::member::{JoinRequest, Member, Protocol};
    }
    pub mod offsets {
        pub use streamgauge_coordinators::group::offsets::{OffsetStore, tombstone};
    }
    pub mod records {
        pub use streamgauge_coordinators::group::records::{
            CoordinatorRecord, GroupMetadataValue, MemberMetadata, OffsetCommitKey,
            OffsetCommitValue,
        };
    }
    pub mod service {
        pub use streamgauge_coordinators::group::service::GroupCoordinator;
    }
    pub mod service_consumer {
        pub use streamgauge_coordinators::group::service_consumer::TopicFilter;
    }
    pub mod service_offsets {
        pub use streamgauge_coordinators::group::service_offsets::{
            failed_commit, failed_fetch, fetch_each,
        };
    }
    pub mod share {
        pub use streamgauge_coordinators::group::share::{
            Change, Changes, Failures, KnownTopic, Outcomes, ShareStore, restored_value,
        };
    }
    pub mod topics {
        pub use streamgauge_coordinators::group::topics::{Catalog, TopicLookup};
        pub use streamgauge_node::services::coordinators::ImageLookup;
    }
}

pub mod heap {
    pub use streamgauge_process::heap::{save_address_space, trim, used_bytes};
}

pub mod http {
    pub use streamgauge_web::http::{listen, run};
}

pub mod ids {
    pub use streamgauge_process::ids::{from_base64, new_id, to_base64};
    pub mod base64 {
        pub use streamgauge_process::ids::base64::{deserialize, serialize};
    }
}

pub mod ingest {
    pub use streamgauge_ingest::{
        Batch, Batches, Destination, EXPANSION_MAX, Embedded, Error, Format, decode,
        decode_partially, decode_remote_write, decode_with_headers, detect_archive, detect_codec,
    };
    pub mod otlp {
        pub use streamgauge_ingest::otlp::{
            Encoding, Rejected, Signal, retry_info, status, status_with_retry,
        };
        pub mod wire {
            pub use streamgauge_ingest::otlp::wire::{Fields, Malformed, Value};
        }
    }
    pub mod prometheus {
        pub use streamgauge_ingest::prometheus::{Accepted, Version};
    }
    pub mod split {
        pub use streamgauge_ingest::split::{Emit, Splitter};
    }
    pub mod text {
        pub use streamgauge_ingest::text::{Encoding, byte_order_mark};
    }
}

pub mod jobs {
    pub use streamgauge_jobs::{
        BrokerCluster, CheckpointPolicy, Clock, JobsConfig, JobsHandle, SharedReads,
        StatusRegistry, start, supervise,
    };
    pub mod budget {
        pub use streamgauge_jobs::budget::StateBudget;
    }
    pub mod cluster {
        pub use streamgauge_jobs::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
    }
    pub mod crashes {
        pub use streamgauge_jobs::crashes::CrashDetector;
    }
    pub mod declared {
        pub use streamgauge_jobs::declared::{
            Declared, changes_to, configs_of, scripts_in_directories,
        };
    }
    pub mod limits {
        pub use streamgauge_jobs::limits::{LimitStatus, LimitUse, StateStorage, Usage, usages};
    }
    pub mod log {
        pub use streamgauge_jobs::log::{Chunk, JobLog, LogError, LogParts};
    }
    pub mod overview {
        pub use streamgauge_jobs::overview::{describe, list, serve};
    }
    pub mod partition_request {
        pub use streamgauge_jobs::partition_request::{
            Operation, Positions, appended, decode, deleted, derived_time, encode, last_sequence,
            offset_at, positions, read, serve, serve_from, source_end, time_bound,
        };
    }
    pub mod reader {
        pub use streamgauge_jobs::reader::PartitionReader;
    }
    pub mod schemas {
        pub use streamgauge_jobs::schemas::{
            ExternalRegistry, SchemaRegistry, fetch, find, with_mirror_subjects,
        };
    }
    pub mod source_ends {
        pub use streamgauge_jobs::source_ends::source_ends;
    }
    pub mod status {
        pub use streamgauge_jobs::status::{
            Account, BlindRule, Blindness, CombineStatus, Failure, JobState, JobStatus, JobSummary,
            LateExample, LateShare, LimitUse, MergeStatus, RecordExample, SourceStatus, StatusCell,
            StatusRegistry, UnreadableRecords,
        };
        pub mod limits {
            pub use streamgauge_jobs::status::limits::{
                LimitStatus, LimitUse, StateStorage, Usage, usages,
            };
        }
        pub mod overview {
            pub use streamgauge_jobs::status::overview::{describe, list, serve};
        }
        pub mod progress {
            pub use streamgauge_jobs::status::progress::{MergeProgress, Progress};
        }
        pub mod recall {
            pub use streamgauge_jobs::status::recall::run;
        }
    }
}

pub mod links {
    pub use streamgauge_links::{
        Findings, Links, Promotion, PromotionReport, PromotionRequest, TopicPromotion, promote,
        promote_all, run,
    };
    pub mod config {
        pub use streamgauge_links::config::{Connector, LinkConfig, LinkConfigs, load};
    }
    pub mod padding {
        pub use streamgauge_links::padding::{is_empty, may_replace_marker};
    }
    pub mod status {
        pub use streamgauge_links::status::{
            LastError, LinkStatus, Part, PartitionStatus, State, TopicStatus, gather, here, serve,
        };
    }
}

pub mod login {
    pub use streamgauge_node::login::{Gate, LOGIN_TIME_MAX, Outcome, Session};
}

pub mod meters {
    pub use streamgauge_process::meters::{
        ApiTimes, BOUNDS_NS, Counted, Counter, Gauge, Histogram, Meters, OwnLine, Recorded,
        Requests, Served, ShardMeters, Striped, Traffic, seconds,
    };
    pub mod history {
        pub use streamgauge_process::meters::history::{
            History, SAMPLE_INTERVAL_MS, SAMPLES_MAX, Sample, TimesByApi,
        };
    }
}

pub mod metrics {
    pub use streamgauge_web::metrics::{Format, SCRAPES_MAX, Scrape, Topics, scrape};
    pub mod families {
        pub use streamgauge_web::metrics::families::{
            ACTIVE_CONTROLLER, AT_MIN_ISR_COUNT, BROKER_INFO, BROKER_STATE, BROKERS, BUILD_INFO,
            BYTES_IN, BYTES_OUT, CERTIFICATE_EXPIRY, CLEANER_DIRTY, CLEANER_GIVEN_UP,
            CLEANER_LOOKED, CLEANER_MEMORY, CLEANER_RECOPIED, CLEANER_RUN_SECONDS, CLIENT_INFO,
            CLIENT_VALUES_LEFT_OUT, COMPACTED_BYTES, COMPACTED_LEFT_BYTES, COMPACTIONS,
            CONNECTIONS, CPU_SECONDS, CURRENT_OFFSET, DISK_FLOOR, DISK_FREE, DISK_LOW, DISK_SIZE,
            FETCH_FAILURES, FETCHED, Family, GROUP_COUNT, GROUP_LAG, GROUP_LAG_SECONDS,
            GROUP_LAG_SECONDS_MAX, GROUP_LAG_SUM, GROUP_MEMBERS, GROUP_OFFSET, GROUP_OFFSET_SUM,
            GROUPS, GROUPS_COMPLETING, GROUPS_EMPTY, GROUPS_PREPARING, GROUPS_STABLE,
            HANDLERS_IDLE, HEAP, IN_SYNC_EXPANDS, IN_SYNC_REPLICAS, IN_SYNC_SHRINKS,
            INGEST_REQUESTS, JOB_BAD_VALUES, JOB_BLIND, JOB_FILTERED, JOB_GROUPS, JOB_LAG,
            JOB_LATE, JOB_LEFT_OUT, JOB_LIMIT_USAGE, JOB_LOOKUP_MISSES, JOB_LOOKUPS, JOB_MISSED,
            JOB_READ, JOB_RESTARTS, JOB_RESULTS, JOB_RULE_ERRORS, JOB_STATE, JOB_STATE_BYTES,
            JOB_STATE_DISK_BYTES, JOB_UNREADABLE, JOB_WARNINGS, JOB_WATERMARK_DELAY, JOB_WINDOWS,
            Kind, LEADER, LEADER_COUNT, LEADER_IS_PREFERRED, LINK_ERRORS, LINK_EXPORT_LAG,
            LINK_FAILING, LINK_GAPS, LINK_MIRROR_LAG, LOG_END, LOG_SIZE, LOG_START, MEMORY,
            NETWORK_IDLE, OFFLINE_PARTITIONS, OFFLINE_REPLICA_COUNT, OLDEST_OFFSET, OPEN_FILES,
            OPEN_FILES_MAX, PARTITION_AT_MIN_ISR, PARTITION_COUNT, PARTITION_UNDER_MIN_ISR,
            PARTITION_UNDER_REPLICATED, PREFERRED_IMBALANCE, PRODUCE_FAILURES, PRODUCED,
            RECEIVER_FAILING, RECEIVER_FAILURES, RECORDS_IN, REMOTE_BYTES, REMOTE_CACHE_BYTES,
            REMOTE_DOWNLOADED, REMOTE_ERRORS, REMOTE_FAILING, REMOTE_THROTTLED, REMOTE_UPLOAD_LAG,
            REMOTE_UPLOADED, REPLICA_COUNT, REPLICAS, REQUEST_BYTES, REQUEST_MS, REQUEST_SECONDS,
            REQUESTS, RESIDENT_BYTES, SHARD_QUEUE, SHARD_TURN_SECONDS, SHARE_ACKNOWLEDGED,
            SHARE_ACQUIRED, SHARE_DEAD_LETTER_ERRORS, SHARE_DEAD_LETTERS, SHARE_DELETED,
            SHARE_DROPPED, SHARE_EXHAUSTED, SHARE_EXPIRED, SHARE_GROUP_UNKNOWN_LAGS,
            SHARE_PARTITIONS, SHARE_SESSIONS, SHARE_STATE_ERRORS, SHARE_STATE_WRITES, START_TIME,
            SYNC_SECONDS, TOPIC_COUNT, TOPIC_PARTITIONS, UNDER_MIN_ISR_COUNT, UNDER_REPLICATED,
            UNDER_REPLICATED_COUNT, VIRTUAL_BYTES, WORKING_BYTES, WORKING_BYTES_MAX,
            WORKING_WAITING,
        };
    }
    pub mod process {
        pub use streamgauge_web::metrics::process::{Disk, Process, open_files, open_files_max};
    }
    pub mod recorder {
        pub use streamgauge_web::metrics::recorder::run;
    }
    pub mod sampler {
        pub use streamgauge_web::metrics::sampler::run;
    }
}

pub mod monitoring {
    pub use streamgauge_web::monitoring::{
        Answer, JSON, Listed, Problem, Question, Scope, answer, ask_others, authorize,
        check_dashboard, json, serve,
    };
    pub mod brokers {
        pub use streamgauge_web::monitoring::brokers::{Report, Space};
    }
    pub mod links {
        pub use streamgauge_web::monitoring::links::LinkList;
    }
    pub mod results {
        pub use streamgauge_web::monitoring::results::follow;
    }
    pub mod window {
        pub use streamgauge_web::monitoring::window::WindowRecords;
    }
}

pub mod notifier {
    pub use streamgauge_alerting::{Notifier, TestError};
    pub mod alert {
        pub use streamgauge_alerting::alert::{
            ALERT, ALERT_NAME, AlertId, Change, NULL, NULL_COLUMNS, State, Time, digest,
            rounded_text, text,
        };
    }
    pub mod blind {
        pub use streamgauge_alerting::blind::{Fault, Jobs, RULE, decide, is_blind_alert, record};
    }
    pub mod built_in {
        pub use streamgauge_alerting::built_in::{Certificate, DiskUsage, Machine, TOPIC};
    }
    pub mod due {
        pub use streamgauge_alerting::due::{Member, NEVER, Told, is_refreshed};
    }
    pub mod health {
        pub use streamgauge_alerting::health::Feedback;
    }
    pub mod history {
        pub use streamgauge_alerting::history::{CHANGES_MAX, History, Phase, Span};
    }
    pub mod machine {
        pub use streamgauge_alerting::machine::{NotifierMachine, Reply, Request};
    }
    pub mod matcher {
        pub use streamgauge_alerting::matcher::Matcher;
    }
    pub mod message {
        pub use streamgauge_alerting::message::{Message, condition, details, ended_at};
    }
    pub mod overview {
        pub use streamgauge_alerting::overview::{Health, Overview, Shown};
    }
    pub mod policy {
        pub use streamgauge_alerting::policy::{
            GroupBy, Manner, Policy, REFRESH_INTERVAL_MS, REFRESHED_FOR_MS, RESOLVED_KEPT_MS,
        };
    }
    pub mod reader {
        pub use streamgauge_alerting::reader::{Mailbox, Resigned, Surroundings, ask, read};
    }
    pub mod receivers {
        pub use streamgauge_alerting::receivers::{
            Email, Endpoint, PagerDuty, Receiver, Receivers, Slack, Target, follow,
        };
    }
    pub mod recipients {
        pub use streamgauge_alerting::recipients::{
            Grouping, Inhibitor, Recipient, Recipients, Status, imagined,
        };
    }
    pub mod records {
        pub use streamgauge_alerting::records::{Alert, GroupKey, Place, Record};
    }
    pub mod refresh {
        pub use streamgauge_alerting::refresh::{Alerts, Lookup, Refresher};
    }
    pub mod silence {
        pub use streamgauge_alerting::silence::{Hush, KEPT_MS, Matched, Silence, hush};
    }
    pub mod state {
        pub use streamgauge_alerting::state::{
            ALERTS_MAX, Content, Delivery, Event, Failure, Outcome, Policies, Reported, State, Step,
        };
    }
    pub mod topics {
        pub use streamgauge_alerting::topics::{AlertTopic, alert_topics};
    }
    pub mod view {
        pub use streamgauge_alerting::view::{fragment, names, rule_id};
    }
}

pub mod operations {
    pub use streamgauge_operations::OperationError;
    pub mod ask {
        pub use streamgauge_operations::ask::{call_with, encoded, parse};
    }
    pub mod backtest {
        pub use streamgauge_operations::backtest::{Episode, Report, Tested, test};
    }
    pub mod dependents {
        pub use streamgauge_operations::dependents::Dependents;
    }
    pub mod jobs {
        pub use streamgauge_operations::jobs::{
            Applied, Change, declaration_of, delete, reset_text, reset_value, set_paused,
        };
    }
    pub mod offsets {
        pub use streamgauge_operations::offsets::{Moved, Reset, position};
    }
    pub mod query {
        pub use streamgauge_operations::query::{
            Limit, LocalTable, Query, QueryOptions, Session, Summary,
        };
        pub mod preview {
            pub use streamgauge_operations::query::preview::{
                Description, Proposal, Schema, TopicFields, describe, fields, missing_formats,
                propose, validate,
            };
        }
    }
    pub mod sources {
        pub use streamgauge_operations::sources::Sources;
    }
}

pub mod peers {
    pub use streamgauge_replica::peers::{
        GroupMessage, Inbox, Limits, PeerError, Peers, PeersConfig,
    };
    pub mod backoff {
        pub use streamgauge_replica::peers::backoff::Backoff;
    }
    pub mod connection {
        pub use streamgauge_replica::peers::connection::ConnectionError;
    }
    pub mod directory {
        pub use streamgauge_replica::peers::directory::{replacement, replacement_epoch};
    }
    pub mod frame {
        pub use streamgauge_replica::peers::frame::{
            Answer, Frame, FrameError, GROUP_BYTES, LENGTH_BYTES, MESSAGES_MAX, OVERHEAD_BYTES_MAX,
            checked_length,
        };
    }
    pub mod guest {
        pub use streamgauge_replica::peers::guest::{DIRECTORY_ID, Guest, Response};
    }
    pub mod handshake {
        pub use streamgauge_replica::peers::handshake::{
            HANDSHAKE_BYTES_MAX, HandshakeError, Hello, Identity, Received, Refusal, Verdict, judge,
        };
    }
    pub mod outbox {
        pub use streamgauge_replica::peers::outbox::{Outbox, Refused, message_bytes};
    }
}

pub mod registry {
    pub use streamgauge_registry::{Code, Error, Registry, Reply, Request, is_registry_path};
}

pub mod replication {
    pub use streamgauge_replica::replication::{
        broker_id, is_witness, raft_id, voter_ids, witness_id,
    };
    pub mod backlog {
        pub use streamgauge_replica::replication::backlog::{Backlog, Supply};
    }
    pub mod group {
        pub use streamgauge_replica::replication::group::{
            ELECTION_TICKS, Fetched, GroupError, MESSAGE_BYTES_MAX, Member, Parts, Progress,
            RaftGroup, Replicated, Slow, TICK_MS, Throttle, Wanted,
        };
    }
    pub mod hibernation {
        pub use streamgauge_replica::replication::hibernation::{
            Mark, PULSE_TICKS, Reliance, SILENCE_TICKS_MAX, Watch,
        };
    }
    pub mod log_storage {
        pub use streamgauge_replica::replication::log_storage::{
            InternalKind, LogStorage, NotABatch, fate_of_internal, first_offset, internal_kind,
            logged_time, to_log_entries,
        };
    }
    pub mod membership {
        pub use streamgauge_replica::replication::membership::{
            Membership, Step, Target, encode, majority, next_step, voters,
        };
    }
    pub mod start_here {
        pub use streamgauge_replica::replication::start_here::{StartHere, StartHereError, encode};
    }
    pub mod throttle {
        pub use streamgauge_replica::replication::throttle::{Rates, ReplicationQuotas, Sides};
    }
    pub mod wire {
        pub use streamgauge_replica::replication::wire::{
            CONF_CHANGE_BYTES_MAX, Encoded, MESSAGE_BYTES_MIN, WireError, bytes_at_most, check,
            decode, decode_parts, encode, encode_parts,
        };
    }
    pub mod witness {
        pub use streamgauge_replica::replication::witness::{Testimony, Witness};
    }
}

pub mod results {
    pub use streamgauge_results::{NoSeries, Results, ResultsError};
    pub mod chart {
        pub use streamgauge_results::chart::{Chart, ChartGroup, ChartQuestion, Number, chart};
    }
    pub mod filter {
        pub use streamgauge_results::filter::{GroupFilter, group_name};
    }
    pub mod follow {
        pub use streamgauge_results::follow::{Begin, FollowedResult, Follower, Position};
    }
    pub mod list {
        pub use streamgauge_results::list::{List, ListQuestion, Order, Place};
    }
    pub mod panel {
        pub use streamgauge_results::panel::{
            ChartedTopic, Panel, PanelData, PanelOptions, Review, VariableValues,
        };
    }
    pub mod promql {
        pub use streamgauge_results::promql::{
            ALERTS, AlertSpan, Data, Evaluation, Labels, METRIC_NAME, Matcher, PromqlError, Query,
            QueryPermit, RangeSeries, Request, Selector, Series, Value, duration_ms,
            missing_alerts_warning,
        };
        pub mod metrics {
            pub use streamgauge_results::promql::metrics::{Metric, Times, metrics};
        }
    }
    pub mod rows {
        pub use streamgauge_results::rows::Rows;
    }
    pub mod table {
        pub use streamgauge_results::table::{Group, Span, Table};
    }
    pub mod topic {
        pub use streamgauge_results::topic::{Column, Merge, ResultTopic, drawn_columns};
    }
    pub mod watched {
        pub use streamgauge_results::watched::{Contents, Progress};
    }
}

pub mod security {
    pub use streamgauge_security::{
        Authorizer, Caller, Operation, Policy, Principal, Resource, Rights, Secret, random_bytes,
    };
    pub mod acl {
        pub use streamgauge_security::acl::{
            ANY, Acl, AclFilter, Acls, CLUSTER_NAME, MATCH, Operation, PatternType, Permission,
            Resource, ResourceType, WILDCARD,
        };
    }
    pub mod audit {
        pub use streamgauge_security::audit::{Audit, Event};
    }
    pub mod jaas {
        pub use streamgauge_security::jaas::{NotJaas, options};
    }
    pub mod policy {
        pub use streamgauge_security::policy::{Change, Policy};
    }
    pub mod quota {
        pub use streamgauge_security::quota::{Entity, Name, Quota, Quotas, Rate, Share};
    }
    pub mod sasl {
        pub use streamgauge_security::sasl::{Bearer, Mechanism, Plain};
    }
    pub mod scram {
        pub use streamgauge_security::scram::{
            Challenged, ClientFirst, Credential, Hash, ITERATIONS, Proof, client_first, prove,
            salt_of,
        };
    }
    pub mod subject {
        pub use streamgauge_security::subject::{MappingRules, subject_of};
    }
    pub mod throttle {
        pub use streamgauge_security::throttle::{Limit, Throttles};
    }
    pub mod token {
        pub use streamgauge_security::token::{Expected, KeySet, TokenError, Verified};
    }
}

pub mod server {
    pub use streamgauge_server::server::start::{RunningBroker, ServeError, serve, start};
    pub mod accept {
        pub use streamgauge_server::server::accept::{Listening, listen, run};
    }
    pub mod connection {
        pub use streamgauge_server::server::connection::{Budgets, ConnectionError, serve};
    }
    pub mod core {
        pub use streamgauge_server::server::core::{
            Core, Ground, Identity, jobs_config, shard_directory, start,
        };
    }
    pub mod frames {
        pub use streamgauge_server::server::frames::{FrameBuffer, NextFrame, SMALL_FRAME_BYTES};
    }
    pub mod inbox {
        pub use streamgauge_server::server::inbox::{ClusterInbox, ShardOutbound};
    }
    pub mod memory {
        pub use streamgauge_server::server::memory::{MemoryBudget, MemoryShare};
    }
    pub mod pace {
        pub use streamgauge_server::server::pace::{Fault, INTERVAL, Memory, Pace};
    }
    pub mod start {
        pub use streamgauge_server::server::start::{
            RunningBroker, ServeError, serve, start, told_to_stop,
        };
    }
}

pub mod services {
    pub use streamgauge_node::services::Broker;
    pub mod account {
        pub use streamgauge_node::services::account::Account;
    }
    pub mod alerts {
        pub use streamgauge_node::services::alerts::NotifierPlace;
    }
    pub mod auto_creation {
        pub use streamgauge_node::services::auto_creation::AutoCreations;
    }
    pub mod coordinators {
        pub use streamgauge_node::services::coordinators::{
            Coordinating, ImageLookup, TransactionSurroundings,
        };
    }
    pub mod dead_letters {
        pub use streamgauge_node::services::dead_letters::producer;
    }
    pub mod fetch_sessions {
        pub use streamgauge_node::services::fetch_sessions::{
            FINAL_EPOCH, FetchSessions, FetchedPartition, INITIAL_EPOCH, NO_SESSION, Plan,
            SessionRequest, Told, TopicKey, Wanted,
        };
    }
    pub mod flows {
        pub use streamgauge_node::services::flows::Flows;
    }
    pub mod group_progress {
        pub use streamgauge_node::services::group_progress::{
            GroupProgress, GroupType, PartitionProgress, of_group, of_groups_here,
            of_share_partitions, partitions_of,
        };
    }
    pub mod internal_replicas {}
    pub mod lag {
        pub use streamgauge_node::services::lag::{
            GroupLag, PartitionEnd, PartitionLag, RecordTimes, of_groups, of_groups_here, serve,
        };
    }
    pub mod lag_history {
        pub use streamgauge_node::services::lag_history::{GroupEntry, GroupLine, LagHistory};
    }
    pub mod markers {
        pub use streamgauge_node::services::markers::{append, serve, write_marker};
    }
    pub mod plans {
        pub use streamgauge_node::services::plans::{Derived, DerivedTopics, Plans};
    }
    pub mod produce {
        pub use streamgauge_node::services::produce::{Producer, validation_rules};
    }
    pub mod records {
        pub use streamgauge_node::services::records::{ShownRecord, open, pieces, read, within};
    }
    pub mod share_store {
        pub use streamgauge_node::services::share_store::BrokerShareStore;
    }
    pub mod tail {
        pub use streamgauge_node::services::tail::{Tail, Tails};
    }
    pub mod verify {
        pub use streamgauge_node::services::verify::{GuardSearch, Search, serve, verify};
    }
}

pub mod shard {
    pub mod backlogs {
        pub use streamgauge_replica::shard::backlogs::{Backlogs, Share};
    }
    pub mod changes {
        pub use streamgauge_replica::shard::changes::Changes;
    }
    pub mod core {
        pub use streamgauge_replica::shard::core::{
            Chore, Lane, Sequel, Shard, ShardSettings, group_key,
        };
    }
    pub mod derived_times {
        pub use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
    }
    pub mod event {
        pub use streamgauge_replica::shard::event::{
            Acks, Append, AppendError, Appended, DeleteRecordsError, Effect, EpochEnd, Event,
            GroupMessage, Held, OpenPartition, OpenedPartition, PartitionId, ReplicaPosition,
            SyncOf, TimeBound, TimeBoundError, WitnessEvent,
        };
    }
    pub mod handle {
        pub use streamgauge_replica::shard::handle::{PartitionHandle, PendingAppend, ShardHandle};
    }
    pub mod mirror {
        pub use streamgauge_replica::shard::mirror::{Reached, SourceEnd, read_only};
    }
    pub mod partition {
        pub use streamgauge_replica::shard::partition::{Partition, ReadyToken, Turn, log_config};
    }
    pub mod read {
        pub use streamgauge_replica::shard::read::{Committed, offset_at, read, read_committed};
    }
    pub mod runner {
        pub use streamgauge_replica::shard::runner::{Outbound, Pools, start, start_guarded};
    }
    pub mod tiers {
        pub use streamgauge_replica::shard::tiers::{
            Block, RemoteError, RemoteReader, Seek, Tiers, WAIT_MAX, Wanted,
        };
    }
    pub mod view {
        pub use streamgauge_replica::shard::view::{AppendCounts, PartitionKey, PartitionView};
    }
}

pub mod space {
    pub use streamgauge_replica::space::{Measure, Space, is_refusal};
}

pub mod telemetry {
    pub use streamgauge_node::telemetry::{
        Client, Push, Reporting, Subscriptions, Telemetry, Wanted,
    };
    pub mod otlp {
        pub use streamgauge_node::telemetry::otlp::{Malformed, Metric, Point, Pushed, read};
    }
    pub mod report {
        pub use streamgauge_node::telemetry::report::{
            INFO, Labels, OWN_LABELS, Report, Reported, TOTAL,
        };
    }
}

pub mod tls {
    pub use streamgauge_transport::tls::{Acceptor, Expiry, PeerTls, Renewing, Stream, Trust};
    pub mod authority {
        pub use streamgauge_transport::tls::authority::{
            AUTHORITY_FILE, Authority, AuthorityError, broker_file, broker_name,
        };
    }
    pub mod http {
        pub use streamgauge_transport::tls::http::{Client, Error, Proxy, Response, cause};
    }
    pub mod web {
        #[expect(deprecated)]
        pub use streamgauge_transport::tls::web::{connect, open};
    }
}

pub mod topics {
    pub use streamgauge_replica::topics::{
        AGGREGATION_TOPIC_PREFIX, ALERT_STATE_TOPIC, AUDIT_TOPIC, GROUP_METADATA_TOPIC,
        LINK_ALERTS_TOPIC, METRICS_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, Slot,
        TOPIC_NAME_BYTES_MAX, TRANSACTION_STATE_TOPIC, TopicHandle, TopicRegistry,
        aggregation_topic, cut_name, is_essential, is_internal, is_internal_topic, job_of,
        topic_id_for,
    };
}

pub mod transaction {
    pub mod coordinator {
        pub use streamgauge_coordinators::transaction::coordinator::{
            Decision, Effect, Listed, Producer, Reply, Request, TransactionConfig,
            TransactionMachine,
        };
    }
    pub mod ending {
        pub use streamgauge_coordinators::transaction::ending::{Endings, Marker, Surroundings};
    }
    pub mod records {
        pub use streamgauge_coordinators::transaction::records::TransactionRecord;
    }
    pub mod service {
        pub use streamgauge_coordinators::transaction::service::TransactionCoordinator;
    }
    pub mod state {
        pub use streamgauge_coordinators::transaction::state::{
            EPOCH_BUMP_VERSION, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_TIMESTAMP, State,
            TopicPartition, Transaction, is_epoch_exhausted,
        };
    }
}
