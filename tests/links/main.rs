//! Links to another cluster: mirrors, jobs on them, export and migration.
//!
//! The scenarios that need Apache Kafka share two of its brokers and one JVM with its clients. They
//! mostly wait, so one test runs them concurrently. `LINKS_SCENARIO` selects them by a part of
//! their name, such as `outage`, or by several with commas between them.

mod configs;
mod divergence;
mod export;
mod faults;
mod gaps;
mod guide;
mod idle;
mod lag;
mod login;
mod malformed;
mod memory;
mod migration;
mod missed;
mod oauth;
mod old_fetches;
mod old_results;
mod outage;
mod plain_clients;
mod promotion;
mod quota;
mod records;
mod schemas;
mod start_offset;
mod way_back;

mod kafka;

mod driver;
mod local;
mod writer;

mod wait;

use std::thread;
use std::time::Instant;

use kafka::Kafka;

type Scenario = (&'static str, fn(&Kafka));

macro_rules! scenarios {
    ($($function:path,)*) => { &[$((stringify!($function), $function)),*] };
}

/// Each has topics and groups of its own.
const CONCURRENT: &[Scenario] = scenarios![
    configs::a_mirror_follows_what_neither_link_nor_operator_sets,
    divergence::a_recreated_topic_stops_its_mirror,
    export::batches_shrink_to_the_limit_of_the_target,
    export::a_busy_partition_does_not_starve_the_next,
    export::a_new_target_has_the_retention_of_the_topic,
    export::a_refused_timestamp_names_the_config_of_the_target,
    guide::every_step_works,
    lag::lookups_wait_and_latest_is_the_end_of_the_source,
    login::a_corrected_password_is_reloaded_and_never_shown,
    migration::a_group_moves_without_a_gap_or_a_repeat,
    old_results::an_export_warns_until_its_target_keeps_them,
    migration::a_promotion_waits_for_offsets_that_still_move,
    oauth::commands_take_the_settings_of_java_and_librdkafka,
    oauth::a_link_outlasts_its_tokens_and_an_outage_of_the_endpoint,
    outage::jobs_wait_for_a_cut_link,
    promotion::a_prefix_separates_two_sources,
    promotion::a_rewound_group_is_rewound_here_too,
    promotion::configs_are_taken_or_named,
    promotion::groups_that_cannot_move_stop_it,
    promotion::missing_records_stop_it_unless_they_are_meant,
    promotion::three_brokers_take_the_replication_factor,
    quota::an_export_commits_and_aborts_nothing,
    quota::a_throttled_mirror_is_running,
    records::codecs_and_append_times_are_kept,
    records::only_committed_records_are_copied,
    records::compacted_and_trimmed_logs_keep_their_offsets,
    records::from_latest_skips_only_what_existed_before,
    records::producers_are_refused,
    way_back::a_forced_promotion_with_a_prefix_goes_back_to_its_source_topic,
    way_back::only_records_after_the_promotion_go_back,
];

/// These kill Kafka's brokers, so they run after the others, one at a time.
const DISRUPTIVE: &[Scenario] = scenarios![
    faults::mirrors_and_exports_survive_kills,
    divergence::a_log_that_is_cut_inside_an_aborted_transaction_stops_its_mirror,
];

#[test]
fn beside_apache_kafka() {
    let Some(kafka) = Kafka::start() else { return };
    let rounds = [CONCURRENT].into_iter().chain(DISRUPTIVE.chunks(1));
    let failed = Vec::from_iter(rounds.flat_map(|scenarios| run(scenarios, &kafka)));
    assert!(failed.is_empty(), "failed scenarios: {failed:#?}");
}

/// Runs the selected scenarios concurrently, and returns the names of those that failed.
fn run(scenarios: &[Scenario], kafka: &Kafka) -> Vec<&'static str> {
    let filter = std::env::var("LINKS_SCENARIO").unwrap_or_default();
    let begun = Instant::now();
    thread::scope(|scope| {
        let mut running = Vec::new();
        for &(name, scenario) in scenarios
            .iter()
            .filter(|(name, _)| filter.split(',').any(|part| name.contains(part)))
        {
            let thread = thread::Builder::new().name(name.to_owned());
            let thread = thread.spawn_scoped(scope, move || {
                scenario(kafka);
                println!("{name} passed in {:.0?}", begun.elapsed());
            });
            running.push((name, thread.expect("a thread starts")));
        }
        running
            .into_iter()
            .filter_map(|(name, thread)| thread.join().is_err().then_some(name))
            .collect()
    })
}
