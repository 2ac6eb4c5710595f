//! Declared windowed aggregations as pure state machines: records in, records out.
//!
//! This file lists each released item of the crate in `engine/`. Its other items are internal, even
//! if they are `pub`. An item that moves keeps its path here.

pub mod accumulator {
    pub use streamgauge_engine::accumulator::{
        Accumulator, AggregateFunction, Bivariate, Histograms, LIST_BYTES_MAX, LIST_MAX,
        MultisetFunction, Position, Share, Statistic, TOP_MAX, decode_all, empty_row, encode_all,
    };
    pub mod aggregates {
        pub use streamgauge_engine::accumulator::aggregates::Aggregates;
    }
    pub mod average {
        pub use streamgauge_engine::accumulator::average::Average;
    }
    pub mod combined {
        pub use streamgauge_engine::accumulator::combined::{Combination, Combined};
    }
    pub mod count {
        pub use streamgauge_engine::accumulator::count::Count;
    }
    pub mod counter {
        pub use streamgauge_engine::accumulator::counter::Counter;
    }
    pub mod distinct_sketch {
        pub use streamgauge_engine::accumulator::distinct_sketch::DistinctSketch;
    }
    pub mod exact {
        pub use streamgauge_engine::accumulator::exact::{ExactSum, SCALE_MAX};
    }
    pub mod extreme {
        pub use streamgauge_engine::accumulator::extreme::{Maximum, Minimum};
    }
    pub mod list {
        pub use streamgauge_engine::accumulator::list::{List, Order};
    }
    pub mod pick {
        pub use streamgauge_engine::accumulator::pick::Pick;
    }
    pub mod row {
        pub use streamgauge_engine::accumulator::row::{Place, RowLayout, RowState};
    }
    pub mod spread {
        pub use streamgauge_engine::accumulator::spread::Spread;
    }
    pub mod sum {
        pub use streamgauge_engine::accumulator::sum::Sum;
    }
    pub mod summary {
        pub use streamgauge_engine::accumulator::summary::Summary;
    }
    pub mod tally {
        pub use streamgauge_engine::accumulator::tally::Tally;
    }
}

pub mod adhoc {
    pub use streamgauge_engine::adhoc::{
        AdHoc, DECISIVE_VALUES, DELETED, Detection, Environment, FILE, Field, Fields, FileTables,
        Inspection, ONE_ROW_TOPIC, PAST_PERIOD_RECORDS_MAX, PartitionScan, Row, Run, RunOptions,
        Samples, ScanBounds, Settings, Spawn, SpillStore, SqlType, Step, Tally, TimeField,
        Watermarks,
    };
    pub mod skipping {
        pub use streamgauge_engine::adhoc::skipping::{
            BoundsIndex, Choice, LastKey, Need, Skipping, Stretch, SurveyedField, Surveyor, Verdict,
        };
    }
    pub mod table {
        pub use streamgauge_engine::adhoc::table::{
            COLUMNS_MAX, Cells, DELIMITERS, cells, has_word, is_header, is_name, is_total,
            is_typed, names_code,
        };
    }
}

pub mod alert {
    pub use streamgauge_engine::alert::{
        AlertState, Band, BatchTimes, Coverage, Judge, Limit, PastResult, Patience, Phase, Rule,
        Rules, Said, Usual, Verdict, backtest, backtest_within, check_alone, rule_title,
    };
    pub mod bounds {
        pub use streamgauge_engine::alert::bounds::{
            ANNOTATION_BYTES_MAX, ANNOTATIONS_BYTES_MAX, LABEL_BYTES_MAX, annotation_bytes_max,
            label, truncated,
        };
    }
    pub mod change {
        pub use streamgauge_engine::alert::change::{
            ALERT, ALERT_NAME, AlertId, Change, NULL, NULL_COLUMNS, State, Time, digest,
            rounded_for, rounded_text, text,
        };
    }
}

pub mod binding {
    pub use streamgauge_engine::binding::{
        appended_table, bind, bound, discover, has_patterns, has_tables, pattern_warnings, rebind,
        unmatched_pattern, unread_topics, with_bindings_of, with_default_lateness, with_retention,
    };
}

pub mod change {
    pub use streamgauge_engine::change::{Change, check_change};
}

pub mod changelog {
    pub use streamgauge_engine::changelog::{
        Changelog, UpsertKey, Upserts, source_warnings, upserts_of,
    };
}

pub mod check {
    pub use streamgauge_engine::check::{
        CHAIN_JOBS_MAX, CompileFailure, SourceTopic, as_written, check_aggregation, check_handover,
        check_partition_growth, check_rules_among, compile, compile_over, compile_rules,
        compile_skipping_rules, parse, parts_for_new_version, plan_over, remove_misfits,
        remove_misfits_over, reset_clears, rules_plan, series_plan, source_topic, source_warnings,
        state_warnings, text_to_store,
    };
}

pub mod codec {
    pub use streamgauge_engine::codec::{
        CodecError, Prefix, Reader, put_bool, put_bytes, put_optional_bytes, put_signed,
        put_unsigned, put_wide, put_written,
    };
}

pub mod combine {
    pub use streamgauge_engine::combine::{
        Added, BAD_REASONS_MAX, BAD_VALUE_BYTES_MAX, BadRecord, BadRecords, BlindGroup,
        CombineError, Combiner, CombinerConfig, CombinerCounters, LostGroup, Observed, Sample,
        SourceCover,
    };
    pub mod ahead {
        pub use streamgauge_engine::combine::ahead::{DigestAhead, DigesterAhead};
    }
    pub mod broadcast {
        pub use streamgauge_engine::combine::broadcast::{
            Fallback, TableExtent, TableLoader, TableSummary, Tables,
        };
    }
    pub mod digest {
        pub use streamgauge_engine::combine::digest::{Digest, DigestStart, Digester};
    }
    pub mod due {
        pub use streamgauge_engine::combine::due::Due;
    }
    pub mod partitioner {
        pub use streamgauge_engine::combine::partitioner::partition_for_key;
    }
    pub mod pending {
        pub use streamgauge_engine::combine::pending::{PendingRows, RowIndex};
    }
    pub mod survey {
        pub use streamgauge_engine::combine::survey::{Stretch, Survey};
    }
    pub mod tally {
        pub use streamgauge_engine::combine::tally::{
            Cause, Disorder, Missed, RecordAhead, Tallies, Tally,
        };
    }
}

pub mod cycle {
    pub use streamgauge_engine::cycle::{check_cycles, fed_by};
}

pub mod decimal {
    pub use streamgauge_engine::decimal::{DECIMAL_DIGITS_MAX, Decimal, DecimalError};
}

pub mod declaration {
    pub use streamgauge_engine::declaration::{
        AfterMatch, Anomaly, BadValues, CHARTS_MAX, COLUMNS_MAX, ChartReduce, ChartSize, ChartType,
        ChartUnit, ChartView, Clock, Column, Csv, CsvType, DECLARATION_BYTES_MAX, Dashboard,
        DashboardChart, DashboardRange, DashboardView, Declaration, Direction, Documents,
        FORGET_AFTER_MS, Format, IDLE_TIMEOUT_MS, INPUTS_MAX, JOB_BYTES_MAX, JOINS_MAX, Join,
        JoinKind, JoinTime, Limits, LineFormat, MAX_AHEAD_MS, NoData, PARALLELISM_MAX,
        PARTIAL_MATCHES_MAX, Pattern, Plain, PlainTopic, Quantifier, RANK_MAX, RULES_MAX,
        ResultFormat, ResultKey, Rule, STEPS_MAX, SideTopic, Source, Start, Step, Text, Time,
        UNNEST_STEPS_MAX, Unit, Window, WindowKind, Within, dashboard_json_schema, json_schema,
        plain_topic_json_schema,
    };
    pub mod bindings {
        pub use streamgauge_engine::declaration::bindings::unbound;
    }
    pub mod legacy {
        pub use streamgauge_engine::declaration::legacy::{is_marked, marked, unmarked};
    }
    pub mod planner {
        pub use streamgauge_engine::declaration::planner::{
            for_level, is_legacy, like, loaded, marked, stored, unmarked,
        };
        pub mod as_stored {
            pub use streamgauge_engine::declaration::planner::as_stored::{deserialize, serialize};
        }
        pub mod if_any_as_stored {
            pub use streamgauge_engine::declaration::planner::if_any_as_stored::{
                deserialize, serialize,
            };
        }
    }
    pub mod yaml {
        pub use streamgauge_engine::declaration::yaml::{
            Document, Kind, Node, YamlError, config_documents, documents,
        };
    }
}

pub mod decode {
    pub use streamgauge_engine::decode::{
        DecodeError, Decoder, Field, JSON_DEPTH_MAX, PathStep, Projection, RecordInput, Row,
        Schemas, WriterSchema, path_text, split_avro, split_schema_id,
    };
    pub mod columns {
        pub use streamgauge_engine::decode::columns::{ColumnDecoder, Columns, Wanted};
    }
}

pub mod diagnostic {
    pub use streamgauge_engine::diagnostic::{Diagnostic, did_you_mean};
}

pub mod encode {
    pub use streamgauge_engine::encode::{AvroResults, ColumnType};
}

pub mod explain {
    pub use streamgauge_engine::explain::explain;
}

pub mod export {
    pub use streamgauge_engine::export::{Export, ExportOptions, SchemaFile, to_flink};
}

pub mod expression {
    pub use streamgauge_engine::expression::{
        AggregateCall, CompileError, EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX,
        EXPRESSION_TOKENS_MAX, EvaluationError, Expression, FunctionReference, InnerAggregates,
        ResultName, Signature, StaticType, aggregate_functions, check_condition, compile,
        compile_aggregate, compile_over_columns, compile_over_results, function_synonyms,
        is_aggregate, is_aggregate_call, result_type, scalar_function_reference, scalar_functions,
    };
}

pub mod flow {
    pub use streamgauge_engine::flow::{Flow, Input, Written, source_id, split_source};
}

pub mod health {
    pub use streamgauge_engine::health::{
        Conditions, Counts, Fates, Progress, Recent, SampledFields, Sight, VanishedFields, Warning,
        WarningKind, aggregates_window_bounds, count_text, failing_rules, has_conditional_values,
        of_change_faults, of_counts, of_failures, of_inaccuracies, of_mixed_series, of_records,
        of_results, of_skipped_rules, on_late_records, on_no_results, rows_in, rule_error_summary,
    };
}

pub mod in_place {
    pub use streamgauge_engine::in_place::{
        changed_text, continuing, describe, earlier_plan, is_changed, obstacle, shortens_ttl,
    };
}

pub mod incomplete {
    pub use streamgauge_engine::incomplete::{Incomplete, Loss, LostRange};
}

pub mod job {
    pub use streamgauge_engine::job::{Emission, Job, Reading, ResultText, Split};
}

pub mod layout {
    pub use streamgauge_engine::layout::Layout;
}

pub mod levels {
    pub use streamgauge_engine::levels::{Format, LevelError, Levels, check};
}

pub mod merge {
    pub use streamgauge_engine::merge::{
        ChangeFaults, ClosedState, DeadLetterRecord, Dropped, ExchangeBatch, Failures, LateRecord,
        Lookahead, MergeError, MergeObserved, Merger, MergerConfig, MergerCounters, Outputs,
        RESULT_TOO_LARGE, Refusal, RefusalReason, ResultRecord, is_exchange_record,
    };
    pub mod operator {
        pub use streamgauge_engine::merge::operator::{
            Added, Due, Extent, Operator, Report, Reported, Reporter, StateSize,
        };
    }
}

pub mod parallelism {
    pub use streamgauge_engine::parallelism::{
        lay_out, lay_out_in_order, lay_out_on, lay_out_over, layout_of, with_layout_of,
    };
}

pub mod partial {
    pub use streamgauge_engine::partial::{
        Cover, DeadLetter, Event, Events, LateCandidate, LossMark, Partial, PartialBatch,
        PartialBatchBuilder, PartialHeader, RowBytes, RowTime, Rows, SourceRecord, Straggler,
        decode_header, decode_partial, encode_dead_letter, encode_late_candidate,
    };
}

pub mod plan {
    pub use streamgauge_engine::plan::{
        Aggregate, EventTime, Finality, Fold, GroupColumn, Latest, Measures, Plan,
        RECOMPUTED_HEADER, Recipe, RecipePart, ResultColumn, ResultColumns, ResultReader,
        ResultSource, StoredKey, StoredResult, TimeReading, group_text, read_timestamp,
        timestamp_text,
    };
}

pub mod regexp {
    pub use streamgauge_engine::regexp::{RegexBudget, from_go};
}

pub mod remedy {
    pub use streamgauge_engine::remedy::{cause, remedy, remedy_for};
}

pub mod runs {
    pub use streamgauge_engine::runs::{
        Compaction, CompactionScope, MemoryRuns, RUN_CHUNK_BYTES, RunChunk, RunError, RunId,
        RunInfo, RunSource, StateBytes,
    };
}

pub mod schema {
    pub use streamgauge_engine::schema::{Reference, SchemaError, SchemaText, SchemaType};
    pub mod avro {
        pub use streamgauge_engine::schema::avro::{
            Field, Logical, Name, Schema, TimeUnit, Type, TypeId,
        };
    }
    pub mod protobuf {
        pub use streamgauge_engine::schema::protobuf::{parse, parse_unresolved};
    }
}

pub mod snapshot {
    pub use streamgauge_engine::snapshot::{
        SNAPSHOT_CHUNK_BYTES_MAX, SnapshotChunk, SnapshotError,
    };
}

pub mod source_query {
    pub use streamgauge_engine::source_query::{SourceQuery, source_queries};
}

pub mod tree {
    pub use streamgauge_engine::tree::{Stages, Tree};
}

pub mod trial {
    pub use streamgauge_engine::trial::{Outcome, Trial, Unreadable};
}

pub mod value {
    pub use streamgauge_engine::value::{
        Value, ValueCodecError, json_string_bytes, read_number, write_json_string,
    };
}

pub mod version {
    pub use streamgauge_engine::version::{
        Begin, Bounds, Cut, Duty, Gate, Migration, Offsets, Position, Revisions, Scope, Standing,
        Step, VERSIONS_MAX, Version, Versions, cut, flow_reach_ms, is_cut_by_time,
    };
}

pub mod watermark {
    pub use streamgauge_engine::watermark::{
        SourceWatermark, UNORDERED, WATERMARK_MIN, job_watermark, least_active,
    };
}

pub mod window {
    pub use streamgauge_engine::window::{
        CalendarWindows, CumulativeWindows, HoppingWindows, Length, Pane, SessionWindows, Window,
        WindowAssigner, time_zone_name, time_zone_names,
    };
}
