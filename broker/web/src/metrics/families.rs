//! Every metric that `/metrics` has. A test compares `docs/reference/metrics.md` with this table.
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
    /// Names of kafka_exporter
    exporter {
        BROKERS: Gauge "kafka_brokers" [] "Brokers that are alive. Only the controller has this.";
        BROKER_INFO: Gauge "kafka_broker_info" ["id", "address"] "1 for each broker that is alive. Only the controller has this.";
        TOPIC_PARTITIONS: Gauge "kafka_topic_partitions" ["topic"] "Partitions of the topic. The leader of its first partition has this.";
        CURRENT_OFFSET: Gauge "kafka_topic_partition_current_offset" ["topic", "partition"] "The offset after the last committed record.";
        OLDEST_OFFSET: Gauge "kafka_topic_partition_oldest_offset" ["topic", "partition"] "The offset of the oldest record.";
        LEADER: Gauge "kafka_topic_partition_leader" ["topic", "partition"] "The id of the broker that leads the partition.";
        LEADER_IS_PREFERRED: Gauge "kafka_topic_partition_leader_is_preferred" ["topic", "partition"] "1 if the partition's first replica leads.";
        REPLICAS: Gauge "kafka_topic_partition_replicas" ["topic", "partition"] "Replicas of the partition.";
        IN_SYNC_REPLICAS: Gauge "kafka_topic_partition_in_sync_replica" ["topic", "partition"] "Replicas that are in sync.";
        UNDER_REPLICATED: Gauge "kafka_topic_partition_under_replicated_partition" ["topic", "partition"] "1 if not all replicas are in sync.";
        GROUP_OFFSET: Gauge "kafka_consumergroup_current_offset" ["consumergroup", "topic", "partition"] "The offset that the group has committed.";
        GROUP_OFFSET_SUM: Gauge "kafka_consumergroup_current_offset_sum" ["consumergroup", "topic"] "The sum of the group's committed offsets.";
        GROUP_LAG: Gauge "kafka_consumergroup_lag" ["consumergroup", "topic", "partition"] "Records that the group has not read.";
        GROUP_LAG_SUM: Gauge "kafka_consumergroup_lag_sum" ["consumergroup", "topic"] "Records of the topic that the group has not read.";
        GROUP_LAG_SECONDS: Gauge "kafka_consumergroup_lag_seconds" ["consumergroup", "topic", "partition"] "Age of the first record that the group has not read, by the record's timestamp. kafka_exporter does not have this.";
        GROUP_LAG_SECONDS_MAX: Gauge "kafka_consumergroup_lag_seconds_max" ["consumergroup", "topic"] "The largest kafka_consumergroup_lag_seconds of the topic's partitions.";
        GROUP_MEMBERS: Gauge "kafka_consumergroup_members" ["consumergroup"] "Members of the group.";
    }
    /// Names of the JMX exporter
    jmx {
        RECORDS_IN: Counter "kafka_server_brokertopicmetrics_messagesin" ["topic"] "Records that were appended. The series without a topic is their sum.";
        BYTES_IN: Counter "kafka_server_brokertopicmetrics_bytesin" ["topic"] "Bytes of records that were appended, as they are in the log. The series without a topic is their sum.";
        BYTES_OUT: Counter "kafka_server_brokertopicmetrics_bytesout" ["topic"] "Bytes of records that consumers got. The series without a topic is their sum.";
        PRODUCED: Counter "kafka_server_brokertopicmetrics_totalproducerequests" ["topic"] "Partitions in produce requests. The series without a topic is their sum.";
        PRODUCE_FAILURES: Counter "kafka_server_brokertopicmetrics_failedproducerequests" ["topic"] "Partitions in produce requests that were refused or failed, but for those sent to the wrong broker. The series without a topic is their sum.";
        FETCHED: Counter "kafka_server_brokertopicmetrics_totalfetchrequests" ["topic"] "Partitions in fetch requests. The series without a topic is their sum.";
        FETCH_FAILURES: Counter "kafka_server_brokertopicmetrics_failedfetchrequests" ["topic"] "Partitions in fetch requests that could not be read, but for those sent to the wrong broker. The series without a topic is their sum.";
        LOG_SIZE: Gauge "kafka_log_log_size" ["topic", "partition"] "Bytes of a replica's log on this broker. Each replica counts, so the sum is what the disks hold.";
        LOG_START: Gauge "kafka_log_log_logstartoffset" ["topic", "partition"] "The first offset of a replica's log on this broker.";
        LOG_END: Gauge "kafka_log_log_logendoffset" ["topic", "partition"] "The offset after the last record of a replica's log on this broker, committed or not.";
        CLEANER_DIRTY: Gauge "kafka_log_logcleanermanager_max_dirty_percent" [] "How much of the dirtiest compacted log is not compacted yet, in percent.";
        CLEANER_LOOKED: Gauge "kafka_log_logcleanermanager_time_since_last_run_ms" [] "Milliseconds since it was last looked for a log to compact.";
        CLEANER_GIVEN_UP: Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" [] "Logs that could not be compacted and grow. The broker's log says why.";
        CLEANER_RECOPIED: Gauge "kafka_log_logcleaner_cleaner_recopy_percent" [] "How much the last compaction left of the log, in percent.";
        CLEANER_RUN_SECONDS: Gauge "kafka_log_logcleaner_max_clean_time_secs" [] "Seconds that the last compaction of a log took.";
        CLEANER_MEMORY: Gauge "kafka_log_logcleaner_max_buffer_utilization_percent" [] "How much of the memory for keys the last compaction used, in percent.";
        PARTITION_UNDER_REPLICATED: Gauge "kafka_cluster_partition_underreplicated" ["topic", "partition"] "1 if not all replicas are in sync.";
        PARTITION_UNDER_MIN_ISR: Gauge "kafka_cluster_partition_underminisr" ["topic", "partition"] "1 if fewer replicas are in sync than min.insync.replicas asks for, so that acks=all is refused.";
        PARTITION_AT_MIN_ISR: Gauge "kafka_cluster_partition_atminisr" ["topic", "partition"] "1 if exactly as many replicas are in sync as min.insync.replicas asks for.";
        REPLICA_COUNT: Gauge "kafka_server_replicamanager_partitioncount" [] "Replicas on this broker.";
        LEADER_COUNT: Gauge "kafka_server_replicamanager_leadercount" [] "Partitions that this broker leads.";
        UNDER_REPLICATED_COUNT: Gauge "kafka_server_replicamanager_underreplicatedpartitions" [] "Partitions led here of which not all replicas are in sync.";
        UNDER_MIN_ISR_COUNT: Gauge "kafka_server_replicamanager_underminisrpartitioncount" [] "Partitions led here with fewer replicas in sync than min.insync.replicas asks for.";
        AT_MIN_ISR_COUNT: Gauge "kafka_server_replicamanager_atminisrpartitioncount" [] "Partitions led here with exactly as many replicas in sync as min.insync.replicas asks for.";
        OFFLINE_REPLICA_COUNT: Gauge "kafka_server_replicamanager_offlinereplicacount" [] "Replicas that belong on this broker and are not open.";
        IN_SYNC_SHRINKS: Counter "kafka_server_replicamanager_isrshrinks" [] "How often a partition led here has lost a replica in sync.";
        IN_SYNC_EXPANDS: Counter "kafka_server_replicamanager_isrexpands" [] "How often a partition led here has got a replica in sync.";
        ACTIVE_CONTROLLER: Gauge "kafka_controller_kafkacontroller_activecontrollercount" [] "1 if this broker is the controller.";
        TOPIC_COUNT: Gauge "kafka_controller_kafkacontroller_globaltopiccount" [] "Topics of the cluster; 0 if this broker is not the controller.";
        PARTITION_COUNT: Gauge "kafka_controller_kafkacontroller_globalpartitioncount" [] "Partitions of the cluster; 0 if this broker is not the controller.";
        OFFLINE_PARTITIONS: Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" [] "Partitions without a leader; 0 if this broker is not the controller.";
        PREFERRED_IMBALANCE: Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" [] "Partitions that another replica leads than the first; 0 if this broker is not the controller.";
        BROKER_STATE: Gauge "kafka_server_kafkaserver_brokerstate" [] "3 while the broker runs, 6 while it stops.";
        CONNECTIONS: Gauge "kafka_server_socket_server_metrics_connection_count" ["listener"] "Open connections of clients.";
        NETWORK_IDLE: Gauge "kafka_network_socketserver_networkprocessoravgidle_percent" [] "The share of time in which the threads for connections were idle, from 0 to 1, over the last seconds.";
        HANDLERS_IDLE: Gauge "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent" [] "The share of time in which the threads that own partitions were idle, from 0 to 1, over the last seconds.";
        REQUESTS: Counter "kafka_network_requestmetrics_requests" ["request"] "Requests that were answered.";
        REQUEST_MS: Summary "kafka_network_requestmetrics_totaltimems" ["request"] "Milliseconds from a request to its answer, with the time for which a fetch waits for records. Quantiles are over the last minute.";
        GROUP_COUNT: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" [] "Consumer groups that this broker coordinates.";
        GROUPS_EMPTY: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupsempty" [] "Groups without members.";
        GROUPS_PREPARING: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupspreparingrebalance" [] "Groups that wait for members to join.";
        GROUPS_COMPLETING: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupscompletingrebalance" [] "Groups that wait for their assignment.";
        GROUPS_STABLE: Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupsstable" [] "Groups whose members all have an assignment.";
    }
    /// Aggregations
    jobs {
        JOB_STATE: Gauge "streamgauge_job_state" ["topic", "state"] "1 for the state that the job is in, 0 for the others.";
        JOB_WATERMARK_DELAY: Gauge "streamgauge_job_watermark_delay_seconds" ["topic"] "How far the job's event time is behind the clock.";
        JOB_LAG: Gauge "streamgauge_job_lag" ["topic"] "Source records that the job has not read.";
        JOB_READ: Counter "streamgauge_job_records" ["topic"] "Source records that the job has read since it was last started.";
        JOB_FILTERED: Counter "streamgauge_job_filtered" ["topic"] "Source records that the declaration leaves out, since the job was last started.";
        JOB_LATE: Counter "streamgauge_job_late" ["topic"] "Records that came after their window had closed.";
        JOB_UNREADABLE: Counter "streamgauge_job_unreadable" ["topic"] "Records that could not be read since this broker began to run the job.";
        JOB_BLIND: Gauge "streamgauge_job_blind" ["topic"] "1 while most of the job's recent records are unreadable or late.";
        JOB_WARNINGS: Gauge "streamgauge_job_warnings" ["topic", "kind"] "Warnings of the job, such as fields that no record has. `job describe` prints them.";
        JOB_LEFT_OUT: Counter "streamgauge_job_left_out_by_having" ["topic"] "Results that having left out, since the job was last started.";
        JOB_BAD_VALUES: Counter "streamgauge_job_bad_values" ["topic"] "Values that bad_values made NULL, since the job was last started.";
        JOB_LOOKUPS: Counter "streamgauge_job_lookups" ["topic"] "Lookups in tables, since the job was last started.";
        JOB_LOOKUP_MISSES: Counter "streamgauge_job_lookup_misses" ["topic"] "Lookups in tables that found no row, since the job was last started.";
        JOB_RULE_ERRORS: Counter "streamgauge_job_rule_errors" ["topic"] "Results on which a rule could not be evaluated, since the job was last started.";
        JOB_RESULTS: Counter "streamgauge_job_results" ["topic"] "Results that the job has written.";
        JOB_RESTARTS: Counter "streamgauge_job_restarts" ["topic"] "How often the job was restarted after a failure.";
        JOB_WINDOWS: Gauge "streamgauge_job_open_windows" ["topic"] "Windows that are open.";
        JOB_GROUPS: Gauge "streamgauge_job_groups" ["topic"] "Groups that have open windows.";
        JOB_STATE_BYTES: Gauge "streamgauge_job_state_bytes" ["topic"] "Memory of the open windows.";
        JOB_LIMIT_USAGE: Gauge "streamgauge_job_limit_usage_ratio" ["topic", "limit"] "Share of a limit that the fullest partition takes. Above 1, the job waits.";
    }
    /// The broker's own health
    health {
        BUILD_INFO: Gauge "streamgauge_build_info" ["version"] "1 for the version that runs.";
        REQUEST_SECONDS: Histogram "streamgauge_request_seconds" ["request"] "From a request to its answer, without the time for which a fetch waits for records.";
        REQUEST_BYTES: Gauge "streamgauge_request_memory_bytes" [] "Memory of large requests that are being received or handled. queued.max.request.bytes is the limit.";
        SHARD_TURN_SECONDS: Histogram "streamgauge_shard_turn_seconds" ["shard"] "How long a thread that owns partitions takes to handle what has arrived, without syncs.";
        SHARD_QUEUE: Gauge "streamgauge_shard_queue_length" ["shard"] "Events that wait for a thread that owns partitions.";
        SYNC_SECONDS: Histogram "streamgauge_sync_seconds" ["shard"] "How long syncs to disk take. Acknowledged writes wait for one.";
        COMPACTIONS: Counter "streamgauge_compactions" [] "Compactions of logs on this broker.";
        COMPACTED_BYTES: Counter "streamgauge_compaction_read_bytes" [] "Bytes of the segments that were compacted.";
        COMPACTED_LEFT_BYTES: Counter "streamgauge_compaction_kept_bytes" [] "Bytes that compaction has left of them.";
        HEAP: Gauge "streamgauge_heap_used_bytes" [] "Memory that the broker's objects take, some seconds ago. The rest of its private memory is the allocator's reserve, and stacks.";
        MEMORY: Gauge "streamgauge_private_memory_bytes" [] "Memory of the process without the files that it reads.";
        DISK_SIZE: Gauge "streamgauge_disk_size_bytes" [] "Size of the disk with the data directory.";
        DISK_FREE: Gauge "streamgauge_disk_free_bytes" [] "Free space on the disk with the data directory.";
        CPU_SECONDS: Counter "process_cpu_seconds" [] "Processor time of the process.";
        RESIDENT_BYTES: Gauge "process_resident_memory_bytes" [] "Memory of the process, with the files that it reads.";
        VIRTUAL_BYTES: Gauge "process_virtual_memory_bytes" [] "Address space of the process.";
        OPEN_FILES: Gauge "process_open_fds" [] "Open files of the process.";
        OPEN_FILES_MAX: Gauge "process_max_fds" [] "Files that the process may open.";
        START_TIME: Gauge "process_start_time_seconds" [] "When the broker started, in seconds since 1970.";
    }
    /// Metrics that clients push
    pushed {
        CLIENT_INFO: Gauge "kafka_client_info" ["client_instance_id", "client_id", "client_software_name", "client_software_version", "client_source_address", "group_id", "group_instance_id", "transactional_id", "client_rack"] "1 for each client that pushes its metrics to this broker.";
        CLIENT_VALUES_LEFT_OUT: Counter "streamgauge_client_metrics_left_out" [] "Values that clients have pushed and for which there was no room.";
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write;

    use super::*;

    const DOCUMENTATION: &str = include_str!("../../../../docs/reference/metrics.md");

    /// The tables as they have to stand in the documentation.
    fn tables() -> String {
        let mut text = String::new();
        for (group, families) in GROUPS {
            let group = group.trim();
            write!(
                text,
                "### {group}\n\n| metric | type | labels | |\n|---|---|---|---|\n"
            )
            .unwrap();
            for family in *families {
                let suffix = if family.kind == Kind::Counter {
                    "_total"
                } else {
                    ""
                };
                let labels: Vec<String> = family
                    .labels
                    .iter()
                    .map(|label| format!("`{label}`"))
                    .collect();
                writeln!(
                    text,
                    "| `{}{suffix}` | {} | {} | {} |",
                    family.name,
                    family.kind.name(),
                    labels.join(", "),
                    family.help
                )
                .unwrap();
            }
            text.push('\n');
        }
        text
    }

    #[test]
    fn the_documentation_has_every_metric() {
        let tables = tables();
        assert!(
            DOCUMENTATION.contains(tables.trim_end()),
            "docs/reference/metrics.md should have these tables:\n\n{tables}"
        );
    }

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
