//! Every metric that `/metrics` has. `docs/reference/metrics.md` is generated from this table.
//!
//! The names of the first group are those of kafka_exporter, and the names of the second those that
//! the usual rules of Prometheus' JMX exporter give to Kafka's own metrics. Dashboards for these
//! work here too, so a name keeps the meaning that it has there. The rest is our own.

/// The name, type and meaning of a metric.
#[derive(Debug, PartialEq, Eq)]
pub struct Family {
    /// Without the suffix of counters, `_total`.
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        }
    }
}

macro_rules! families {
    ($(#[doc = $group:literal] $group_name:ident {
        $($constant:ident: $kind:ident $name:literal [$($label:literal),*] $help:literal;)*
    })*) => {
        $($(
            #[doc = $help]
            pub static $constant: Family = Family {
                name: $name,
                kind: Kind::$kind,
                labels: &[$($label),*],
                help: $help,
            };
        )*)*
        /// All families by group, in the order of the documentation.
        pub static GROUPS: &[(&str, &[&Family])] = &[$(($group, &[$(&$constant),*])),*];
    };
}

families! {
    /// Compatible with kafka_exporter
    exporter {
        BROKERS: Gauge "kafka_brokers" [] "The number of live brokers. Reported only by the controller.";
        BROKER_INFO: Gauge "kafka_broker_info" ["id", "address"] "1 for each live broker. Reported only by the controller.";
        TOPIC_PARTITIONS: Gauge "kafka_topic_partitions" ["topic"] "The number of partitions of the topic. Reported by the leader of its first partition.";
        CURRENT_OFFSET: Gauge "kafka_topic_partition_current_offset" ["topic", "partition"] "The high watermark: the offset after the last committed record.";
        OLDEST_OFFSET: Gauge "kafka_topic_partition_oldest_offset" ["topic", "partition"] "The offset of the oldest record.";
        LEADER: Gauge "kafka_topic_partition_leader" ["topic", "partition"] "The id of the broker that leads the partition.";
        LEADER_IS_PREFERRED: Gauge "kafka_topic_partition_leader_is_preferred" ["topic", "partition"] "1 if the preferred replica is the leader.";
        REPLICAS: Gauge "kafka_topic_partition_replicas" ["topic", "partition"] "The number of replicas of the partition.";
        IN_SYNC_REPLICAS: Gauge "kafka_topic_partition_in_sync_replica" ["topic", "partition"] "The number of in-sync replicas of the partition.";
        UNDER_REPLICATED: Gauge "kafka_topic_partition_under_replicated_partition" ["topic", "partition"] "1 if not all replicas are in sync.";
        GROUP_OFFSET: Gauge "kafka_consumergroup_current_offset" ["consumergroup", "topic", "partition"] "The offset that the group has committed, or the start offset of a share group.";
        GROUP_OFFSET_SUM: Gauge "kafka_consumergroup_current_offset_sum" ["consumergroup", "topic"] "The sum of the group's committed offsets.";
        GROUP_LAG: Gauge "kafka_consumergroup_lag" ["consumergroup", "topic", "partition"] "The group's lag in the partition: the number of records after its committed offset, or those that a share group has not finished.";
        GROUP_LAG_SUM: Gauge "kafka_consumergroup_lag_sum" ["consumergroup", "topic"] "The sum of the group's lag over the partitions of the topic.";
        GROUP_LAG_SECONDS: Gauge "kafka_consumergroup_lag_seconds" ["consumergroup", "topic", "partition"] "The age, by record timestamp, of the first record that the group has not consumed. Not provided by kafka_exporter.";
        GROUP_LAG_SECONDS_MAX: Gauge "kafka_consumergroup_lag_seconds_max" ["consumergroup", "topic"] "The maximum of kafka_consumergroup_lag_seconds over the partitions of the topic.";
        GROUP_MEMBERS: Gauge "kafka_consumergroup_members" ["consumergroup"] "The number of members of the group.";
        SHARE_GROUP_UNKNOWN_LAGS: Gauge "streamgauge_share_group_unknown_lags" ["consumergroup"] "The number of partitions in which the lag of a share group is unknown. Only share groups have this series. Not provided by kafka_exporter.";
    }
    /// Compatible with the JMX exporter
    jmx {
        RECORDS_IN: Counter "kafka_server_brokertopicmetrics_messagesin" ["topic"] "Records appended. The series without a topic label is the total.";
        BYTES_IN: Counter "kafka_server_brokertopicmetrics_bytesin" ["topic"] "Record bytes appended, as stored in the log. The series without a topic label is the total.";
        BYTES_OUT: Counter "kafka_server_brokertopicmetrics_bytesout" ["topic"] "Record bytes sent to consumers. The series without a topic label is the total.";
        PRODUCED: Counter "kafka_server_brokertopicmetrics_totalproducerequests" ["topic"] "Produce requests, counted once per partition. The series without a topic label is the total.";
        PRODUCE_FAILURES: Counter "kafka_server_brokertopicmetrics_failedproducerequests" ["topic"] "Rejected or failed produce requests, counted once per partition, excluding those sent to the wrong broker. The series without a topic label is the total.";
        FETCHED: Counter "kafka_server_brokertopicmetrics_totalfetchrequests" ["topic"] "Fetch requests, counted once per partition. The series without a topic label is the total.";
        FETCH_FAILURES: Counter "kafka_server_brokertopicmetrics_failedfetchrequests" ["topic"] "Failed fetch requests, counted once per partition, excluding those sent to the wrong broker. The series without a topic label is the total.";
        LOG_SIZE: Gauge "kafka_log_log_size" ["topic", "partition"] "The size in bytes of the local replica's log. Every replica reports it, so the sum is the disk usage of all logs.";
        LOG_START: Gauge "kafka_log_log_logstartoffset" ["topic", "partition"] "The log start offset of the local replica.";
        LOG_END: Gauge "kafka_log_log_logendoffset" ["topic", "partition"] "The log end offset of the local replica, including uncommitted records.";
        CLEANER_DIRTY: Gauge "kafka_log_logcleanermanager_max_dirty_percent" [] "The uncompacted percentage of the dirtiest compacted log.";
        CLEANER_LOOKED: Gauge "kafka_log_logcleanermanager_time_since_last_run_ms" [] "Milliseconds since the log cleaner last checked for logs to compact.";
        CLEANER_GIVEN_UP: Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" [] "The number of logs that could not be compacted and keep growing. The broker logs the cause.";
        CLEANER_RECOPIED: Gauge "kafka_log_logcleaner_cleaner_recopy_percent" [] "The percentage of the log that the last compaction retained.";
        CLEANER_RUN_SECONDS: Gauge "kafka_log_logcleaner_max_clean_time_secs" [] "The duration of the last log compaction, in seconds.";
        CLEANER_MEMORY: Gauge "kafka_log_logcleaner_max_buffer_utilization_percent" [] "The percentage of the deduplication buffer that the last compaction used.";
        PARTITION_UNDER_REPLICATED: Gauge "kafka_cluster_partition_underreplicated" ["topic", "partition"] "1 if not all replicas are in sync.";
        PARTITION_UNDER_MIN_ISR: Gauge "kafka_cluster_partition_underminisr" ["topic", "partition"] "1 if the partition has fewer in-sync replicas than min.insync.replicas, so that writes with acks=all are rejected.";
        PARTITION_AT_MIN_ISR: Gauge "kafka_cluster_partition_atminisr" ["topic", "partition"] "1 if the number of in-sync replicas equals min.insync.replicas.";
        REPLICA_COUNT: Gauge "kafka_server_replicamanager_partitioncount" [] "The number of replicas on this broker.";
        LEADER_COUNT: Gauge "kafka_server_replicamanager_leadercount" [] "The number of partitions that this broker leads.";
        UNDER_REPLICATED_COUNT: Gauge "kafka_server_replicamanager_underreplicatedpartitions" [] "The number of under-replicated partitions that this broker leads.";
        UNDER_MIN_ISR_COUNT: Gauge "kafka_server_replicamanager_underminisrpartitioncount" [] "The number of partitions led by this broker that have fewer in-sync replicas than min.insync.replicas.";
        AT_MIN_ISR_COUNT: Gauge "kafka_server_replicamanager_atminisrpartitioncount" [] "The number of partitions led by this broker that have exactly min.insync.replicas in-sync replicas.";
        OFFLINE_REPLICA_COUNT: Gauge "kafka_server_replicamanager_offlinereplicacount" [] "The number of replicas that are assigned to this broker and are offline.";
        IN_SYNC_SHRINKS: Counter "kafka_server_replicamanager_isrshrinks" [] "Shrinks of the in-sync replica set of partitions that this broker leads.";
        IN_SYNC_EXPANDS: Counter "kafka_server_replicamanager_isrexpands" [] "Expansions of the in-sync replica set of partitions that this broker leads.";
        ACTIVE_CONTROLLER: Gauge "kafka_controller_kafkacontroller_activecontrollercount" [] "1 if this broker is the controller.";
        TOPIC_COUNT: Gauge "kafka_controller_kafkacontroller_globaltopiccount" [] "The number of topics in the cluster; 0 if this broker is not the controller.";
        PARTITION_COUNT: Gauge "kafka_controller_kafkacontroller_globalpartitioncount" [] "The number of partitions in the cluster; 0 if this broker is not the controller.";
        OFFLINE_PARTITIONS: Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" [] "The number of partitions without a leader; 0 if this broker is not the controller.";
        PREFERRED_IMBALANCE: Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" [] "The number of partitions whose leader is not the preferred replica; 0 if this broker is not the controller.";
        BROKER_STATE: Gauge "kafka_server_kafkaserver_brokerstate" [] "3 while the broker is running, 6 while it is shutting down.";
        CONNECTIONS: Gauge "kafka_server_socket_server_metrics_connection_count" ["listener"] "The number of open client connections.";
        NETWORK_IDLE: Gauge "kafka_network_socketserver_networkprocessoravgidle_percent" [] "The fraction of the last few seconds, from 0 to 1, in which the network threads were idle.";
        HANDLERS_IDLE: Gauge "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent" [] "The fraction of the last few seconds, from 0 to 1, in which the shard threads were idle.";
        REQUESTS: Counter "kafka_network_requestmetrics_requests" ["request"] "Completed requests.";
        REQUEST_MS: Summary "kafka_network_requestmetrics_totaltimems" ["request"] "Request latency in milliseconds, including the time that a fetch waits for records. Quantiles cover the last minute.";
        GROUP_COUNT: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" [] "The number of consumer groups that this broker coordinates.";
        GROUPS_EMPTY: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupsempty" [] "The number of groups without members.";
        GROUPS_PREPARING: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupspreparingrebalance" [] "The number of rebalancing groups that are waiting for members to join.";
        GROUPS_COMPLETING: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupscompletingrebalance" [] "The number of rebalancing groups that are waiting for their assignment.";
        GROUPS_STABLE: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupsstable" [] "The number of stable groups, whose members all have an assignment.";
    }
    /// Jobs
    jobs {
        JOB_STATE: Gauge "streamgauge_job_state" ["topic", "state"] "1 for the current state of the job, 0 for the other states.";
        JOB_WATERMARK_DELAY: Gauge "streamgauge_job_watermark_delay_seconds" ["topic"] "How far the job's watermark is behind the broker's clock.";
        JOB_LAG: Gauge "streamgauge_job_lag" ["topic"] "The number of source records that the job has not read, or not yet merged.";
        JOB_MISSED: Gauge "streamgauge_job_missed_records" ["topic"] "Source records that were gone before the job read them, until the gap is accepted or the job is reset.";
        JOB_READ: Counter "streamgauge_job_records" ["topic"] "Source records read since the job was last started.";
        JOB_FILTERED: Counter "streamgauge_job_filtered" ["topic"] "Source records filtered out since the job was last started.";
        JOB_LATE: Counter "streamgauge_job_late" ["topic"] "Late records, which arrived after their window had closed.";
        JOB_UNREADABLE: Counter "streamgauge_job_unreadable" ["topic"] "Unreadable records since this broker began to run the job.";
        JOB_BLIND: Gauge "streamgauge_job_blind" ["topic"] "1 while most of the job's recent records are unreadable or late.";
        JOB_WARNINGS: Gauge "streamgauge_job_warnings" ["topic", "kind"] "The number of warnings of the job, such as fields that are missing from all records. `job describe` prints them.";
        JOB_LEFT_OUT: Counter "streamgauge_job_left_out_by_having" ["topic"] "Results filtered out by the having condition since the job was last started.";
        JOB_BAD_VALUES: Counter "streamgauge_job_bad_values" ["topic"] "Values of the wrong type that bad_values replaced with NULL since the job was last started.";
        JOB_LOOKUPS: Counter "streamgauge_job_lookups" ["topic"] "Table lookups since the job was last started.";
        JOB_LOOKUP_MISSES: Counter "streamgauge_job_lookup_misses" ["topic"] "Table lookups that found no row since the job was last started.";
        JOB_RULE_ERRORS: Counter "streamgauge_job_rule_errors" ["topic"] "Results on which an alert rule could not be evaluated since the job was last started.";
        JOB_RESULTS: Counter "streamgauge_job_results" ["topic"] "Results emitted by the job.";
        JOB_RESTARTS: Counter "streamgauge_job_restarts" ["topic"] "Restarts of the job after a failure.";
        JOB_WINDOWS: Gauge "streamgauge_job_open_windows" ["topic"] "The number of open windows.";
        JOB_GROUPS: Gauge "streamgauge_job_groups" ["topic"] "The number of groups with open windows.";
        JOB_STATE_BYTES: Gauge "streamgauge_job_state_bytes" ["topic"] "The memory used by the job's state, including the cache of its state on disk.";
        JOB_STATE_DISK_BYTES: Gauge "streamgauge_job_state_disk_bytes" ["topic"] "The size of the job's state on disk. Each replica's log takes up to four times that.";
        JOB_LIMIT_USAGE: Gauge "streamgauge_job_limit_usage_ratio" ["topic", "limit"] "The highest usage of the limit among the job's partitions, as a fraction. Above 1, the job waits.";
    }
    /// Alert receivers
    receivers {
        RECEIVER_FAILING: Gauge "streamgauge_alert_receiver_failing" ["receiver"] "1 from a failed notification until the receiver works again, and while a firing alert names a receiver that is not configured. `alert list` prints the reason.";
        RECEIVER_FAILURES: Counter "streamgauge_alert_receiver_failures" ["receiver"] "Failed attempts to notify the receiver since this broker began to send the notifications.";
    }
    /// Links
    links {
        LINK_FAILING: Gauge "streamgauge_link_failing" ["link"] "1 while the link has an error on this broker, or a stopped mirror. `link describe` prints the reason.";
        LINK_ERRORS: Counter "streamgauge_link_errors" ["link"] "Errors of the link on this broker. A retry with the same error does not count.";
        LINK_GAPS: Gauge "streamgauge_link_gaps" ["link"] "Ranges of offsets that the link's mirrors and exports have missed, and that nobody has accepted. All brokers report the same number.";
        LINK_MIRROR_LAG: Gauge "streamgauge_link_mirror_lag" ["link", "topic"] "The offsets left to copy in the partitions that this broker leads. Absent while the source does not answer.";
        LINK_EXPORT_LAG: Gauge "streamgauge_link_export_lag" ["link", "topic"] "The offsets left to export. Absent while the export fails.";
    }
    /// Tiered storage
    remote {
        REMOTE_BYTES: Gauge "streamgauge_remote_bytes" ["topic"] "The size of the records in the remote store, of the partitions that this broker leads.";
        REMOTE_UPLOAD_LAG: Gauge "streamgauge_remote_upload_lag_bytes" ["topic"] "The size of the records that are due for upload, partly estimated, of the partitions that this broker leads.";
        REMOTE_SAVED: Gauge "streamgauge_remote_saved_timestamp_seconds" ["topic"] "The time up to which a restore would have all records of the topic; 0 if there is none yet.";
        REMOTE_SAVE_POINT: Gauge "streamgauge_remote_save_point_timestamp_seconds" [] "The time of the last save point, up to which the whole cluster is saved; 0 if there is none.";
        REMOTE_UPLOADED: Counter "streamgauge_remote_uploaded_bytes" [] "Bytes written to the remote store.";
        REMOTE_THROTTLED: Counter "streamgauge_remote_upload_throttle_seconds" [] "The time in which remote.log.manager.copy.max.bytes.per.second has held back an upload.";
        REMOTE_DOWNLOADED: Counter "streamgauge_remote_downloaded_bytes" [] "Bytes read from the remote store.";
        REMOTE_ERRORS: Counter "streamgauge_remote_errors" [] "Failed downloads, and rounds of uploading and deleting that have met a failure.";
        REMOTE_FAILING: Gauge "streamgauge_remote_failing" [] "1 while the remote store fails for a partition or a reader on this broker.";
        REMOTE_CACHE_BYTES: Gauge "streamgauge_remote_cache_bytes" [] "The memory in use of streamgauge.remote.cache.bytes.";
    }
    /// Delivery to share groups
    share_delivery {
        SHARE_ACQUIRED: Counter "streamgauge_share_acquired_records" [] "Deliveries of records to share groups.";
        SHARE_ACKNOWLEDGED: Counter "streamgauge_share_acknowledged_records" ["type"] "Acknowledged records, by type: accept, release, reject, renew or gap.";
        SHARE_EXPIRED: Counter "streamgauge_share_expired_locks" [] "Records that were not acknowledged within share.record.lock.duration.ms.";
        SHARE_EXHAUSTED: Counter "streamgauge_share_exhausted_records" [] "Records that have reached share.delivery.count.limit, and are not delivered again.";
        SHARE_DELETED: Counter "streamgauge_share_deleted_records" [] "Offsets that retention or DeleteRecords removed before a share group had finished them.";
        SHARE_DEAD_LETTERS: Counter "streamgauge_share_dead_letters" [] "Records written to dead-letter topics.";
        SHARE_DROPPED: Counter "streamgauge_share_dropped_dead_letters" [] "Records archived without their dead letter, because its topic is missing, not enabled or refuses it. The broker's log has the reason.";
        SHARE_DEAD_LETTER_ERRORS: Counter "streamgauge_share_dead_letter_errors" [] "Failed attempts to write dead letters. They are repeated.";
        SHARE_STATE_WRITES: Counter "streamgauge_share_state_writes" [] "Committed writes of the state of the share-partitions that this broker leads.";
        SHARE_STATE_ERRORS: Counter "streamgauge_share_state_errors" [] "Loads and writes of that state that have timed out. They are repeated.";
        SHARE_SESSIONS: Gauge "streamgauge_share_sessions" [] "The number of share sessions, of group.share.max.share.sessions.";
        SHARE_PARTITIONS: Gauge "streamgauge_share_partitions" [] "The number of share-partitions that are loaded.";
    }
    /// Broker health
    health {
        BUILD_INFO: Gauge "streamgauge_build_info" ["version"] "Always 1. The label is the version of the broker.";
        REQUEST_SECONDS: Histogram "streamgauge_request_seconds" ["request"] "Request latency, excluding the time that a fetch waits for records.";
        REQUEST_BYTES: Gauge "streamgauge_request_memory_bytes" [] "The memory used by large requests that are being received or processed. Limited by queued.max.request.bytes.";
        WORKING_BYTES: Gauge "streamgauge_working_memory_bytes" [] "The memory reserved for decompressing batches, for large responses to links, for HTTP requests and for queries.";
        WORKING_CACHED_BYTES: Gauge "streamgauge_working_memory_cached_bytes" [] "The further working memory that cached results take. They are evicted when other work needs it.";
        WORKING_BYTES_MAX: Gauge "streamgauge_working_memory_max_bytes" [] "The limit on that memory: streamgauge.working.memory.max.bytes.";
        WORKING_WAITING: Gauge "streamgauge_working_memory_waiting" [] "The number of producers, jobs and other readers that wait for that memory.";
        INGEST_REQUESTS: Counter "streamgauge_ingest_requests" ["api", "status"] "HTTP requests that write records, by status code. The API is `lines`, `rest_proxy`, `otlp_logs`, `otlp_traces`, `otlp_metrics`, one of these three with `_grpc`, or `prometheus`. A gRPC call counts with the status that it would have over HTTP.";
        SHARD_TURN_SECONDS: Histogram "streamgauge_shard_turn_seconds" ["shard"] "The duration of one event loop iteration of a shard, excluding disk syncs.";
        SHARD_QUEUE: Gauge "streamgauge_shard_queue_length" ["shard"] "The number of events queued for a shard.";
        SYNC_SECONDS: Histogram "streamgauge_sync_seconds" ["shard"] "The duration of disk syncs. Writes wait for a sync before they are acknowledged.";
        REPLICA_REPAIRS: Counter "streamgauge_replica_repairs" [] "Replicas that this broker has dropped to copy them again, because they were corrupt or lost with a former disk.";
        COMPACTIONS: Counter "streamgauge_compactions" [] "Log compactions on this broker.";
        COMPACTED_BYTES: Counter "streamgauge_compaction_read_bytes" [] "Bytes in the segments that were compacted.";
        COMPACTED_LEFT_BYTES: Counter "streamgauge_compaction_kept_bytes" [] "Bytes retained from the segments that were compacted.";
        HEAP: Gauge "streamgauge_heap_used_bytes" [] "Heap memory in use, sampled every few seconds. The rest of the private memory is stacks and the allocator's reserve.";
        MEMORY: Gauge "streamgauge_private_memory_bytes" [] "The resident memory of the process, excluding memory-mapped files.";
        DISK_SIZE: Gauge "streamgauge_disk_size_bytes" [] "The size of the file system that holds the data directory.";
        DISK_LOW: Gauge "streamgauge_disk_low" [] "1 while the free space is below the floor, so that this broker refuses producers.";
        DISK_FLOOR: Gauge "streamgauge_disk_floor_bytes" [] "The floor of free space in effect (`streamgauge.disk.free.min.bytes`).";
        DISK_FREE: Gauge "streamgauge_disk_free_bytes" [] "The free space on the file system that holds the data directory.";
        CERTIFICATE_EXPIRY: Gauge "streamgauge_certificate_expiry_timestamp_seconds" ["listener", "store", "subject", "serial"] "When a certificate in use expires, in seconds since the Unix epoch. The store is `keystore` or `truststore`, and the listener between brokers is `peer`. Covers the 16 certificates of each store that expire first.";
        CPU_SECONDS: Counter "process_cpu_seconds" [] "The CPU time used by the process.";
        RESIDENT_BYTES: Gauge "process_resident_memory_bytes" [] "The resident memory of the process, including memory-mapped files.";
        VIRTUAL_BYTES: Gauge "process_virtual_memory_bytes" [] "The virtual memory size of the process.";
        OPEN_FILES: Gauge "process_open_fds" [] "The number of open file descriptors.";
        OPEN_FILES_MAX: Gauge "process_max_fds" [] "The limit on open file descriptors.";
        START_TIME: Gauge "process_start_time_seconds" [] "The start time of the broker, in seconds since the Unix epoch.";
    }
    /// Metrics pushed by clients
    pushed {
        CLIENT_INFO: Gauge "kafka_client_info" ["client_instance_id", "client_id", "client_software_name", "client_software_version", "client_source_address", "group_id", "group_instance_id", "transactional_id", "client_rack"] "1 for each client that pushes its metrics to this broker.";
        CLIENT_VALUES_LEFT_OUT: Counter "streamgauge_client_metrics_left_out" [] "Metric values pushed by clients that were dropped for lack of space.";
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_examples_name_only_metrics_that_are_there() {
        const DASHBOARD: &str = include_str!("../../../../examples/grafana-dashboard.json");
        let is_known = |word: &str| {
            let families = GROUPS.iter().flat_map(|(_, families)| *families);
            families.into_iter().any(|family| match family.kind {
                Kind::Counter => word.strip_suffix("_total") == Some(family.name),
                Kind::Gauge => word == family.name,
                Kind::Histogram => word.strip_suffix("_bucket") == Some(family.name),
                Kind::Summary => word.starts_with(family.name),
            })
        };
        let words = DASHBOARD.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let is_metric = |word: &&str| {
            let prefixes = ["kafka_", "streamgauge_", "process_"];
            prefixes.iter().any(|prefix| word.starts_with(prefix))
        };
        let unknown: BTreeSet<&str> = words
            .filter(is_metric)
            .filter(|word| !is_known(word))
            .collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }

    #[test]
    fn every_metric_has_its_own_name_and_says_what_it_is() {
        let mut names = BTreeSet::new();
        for family in GROUPS.iter().flat_map(|(_, families)| *families) {
            let name = family.name;
            assert!(names.insert(name), "{name} is there twice");
            assert!(family.help.ends_with('.'), "{name}: {}", family.help);
            let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            assert!(name.chars().all(is_plain), "{name}");
            assert!(
                !name.ends_with("_total"),
                "the suffix of {name} is added by itself"
            );
        }
    }
}
