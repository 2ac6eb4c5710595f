//! Public paths that exist only as re-exports, because their items have moved. Programs written
//! against a release use them. The compiler is the check: this file builds only while they resolve.

#![allow(unused_imports)]

mod broker {
    use streamgauge::group::topics::{ImageLookup, TopicLookup};
    use streamgauge::group::{coordinator as _, service};
    use streamgauge::jobs::{
        Clock, JobsConfig, cluster as _, declared, limits, log, overview, partition_request,
        reader, schemas, source_ends,
    };
    use streamgauge::notifier::alert::{ALERT, ALERT_NAME, Change, State, Time, text};
    #[expect(deprecated)]
    use streamgauge::tls::web::open;
    use streamgauge::{
        admission, api, cleaner, client, clock, cluster, config, controller, coordinator, fatal,
        heap, http, ids, login, meters, metrics, monitoring, peers, registry, replication, results,
        security, server, services, shard, telemetry, tls, topics, transaction,
    };
}

mod aggregator {
    use streamgauge_aggregator::changelog::{UpsertKey, Upserts};
    use streamgauge_aggregator::check::compile_rules;
    use streamgauge_aggregator::combine::{Observed, Sample, partitioner};
    use streamgauge_aggregator::declaration::{
        BadValues, Csv, CsvType, Declaration, Documents, Format, LineFormat, Plain, ResultFormat,
        Source, Start, Unit, yaml,
    };
    use streamgauge_aggregator::job::{Emission, Reading, Split};
    use streamgauge_aggregator::plan::{EventTime, TimeReading, read_timestamp, timestamp_text};
    use streamgauge_aggregator::{
        accumulator, alert, change, codec, decimal, decode, diagnostic, encode, explain, export,
        expression, flow, health, levels, merge, partial, remedy, schema, snapshot, trial, value,
        version, watermark, window,
    };
}

mod protocol {
    use streamgauge_protocol::ErrorCode;
}
