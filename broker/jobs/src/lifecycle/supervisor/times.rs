//! Decides what moves the watermark of each input: its records, a clock, or the job that writes it.

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::watermark::UNORDERED;
use streamgauge_catalog::check::CHAIN_JOBS_MAX;
use streamgauge_cluster::cluster::append_times::{of_mirror, without_append_times};
use streamgauge_physical_plan::plan::{EventTime, Plan};

use super::Supervisor;
use crate::lifecycle::prepare::NotYet;
use crate::spec::TimeSpec;

impl Supervisor {
    pub(super) fn time_spec(
        &self,
        plan: &Plan,
        source: &str,
        time: Option<&EventTime>,
    ) -> Result<TimeSpec, NotYet> {
        let Some(time) = time else {
            return Ok(TimeSpec::Records);
        };
        if plan.rules.as_ref().is_some_and(|it| !it.follow_clock()) {
            // Its internal topic is a change of the metadata, after which this is looked at again.
            let internal = self.internal_of(source);
            let internal = internal.ok_or_else(|| {
                let reason = format!("the job that writes topic '{source}' has not begun");
                NotYet::Waiting(reason)
            })?;
            return Ok(TimeSpec::Reports { internal });
        }
        match time {
            EventTime::Processing => return Ok(TimeSpec::Processing),
            EventTime::Append => {
                let is_lacking =
                    self.cluster.topic(source).is_some() && !self.cluster.has_append_times(source);
                return match is_lacking {
                    true if self.cluster.mirror_link(source).is_some() => {
                        Err(NotYet::Waiting(of_mirror(source)))
                    }
                    true => Err(NotYet::Waiting(without_append_times(source))),
                    false => Ok(TimeSpec::Append),
                };
            }
            EventTime::Record | EventTime::Field { .. } => {}
        }
        let lag_ms = plan
            .latest
            .as_ref()
            .and_then(|latest| latest.upserts.lag_ms);
        let disorder_ms = match time.is_end_of_result() || lag_ms.is_some() {
            true => self.result_disorder_ms(source, &mut (CHAIN_JOBS_MAX + 1)),
            false => None,
        };
        // Until the other job has begun, the records alone tell. Its internal topic is a change of
        // the metadata, after which this is looked at again.
        let internal = self.internal_of(source);
        let is_unsorted = |plan: &Plan| plan.is_stateless() || plan.passes_history_unsorted();
        // Tasks that write to the same partition may be any length of time apart.
        let derived = self.cluster.derived_topic(source);
        let was_shared = derived.is_some_and(|it| it.versions.had_several_writers());
        let shared = self.plan(source);
        let shared = shared.filter(|it| was_shared || it.shares_derived_partitions());
        if let (None, Some(made_by), Some(internal)) = (disorder_ms, shared, internal)
            && !made_by.writes_rows()
        {
            let slack_ms = plan.max_out_of_orderness_ms;
            return Ok(TimeSpec::Interleaved { internal, slack_ms });
        }
        Ok(match disorder_ms.zip(internal) {
            // Such a job also passes on the records that are behind its watermark.
            Some((_, internal)) if self.plan(source).is_some_and(is_unsorted) => {
                TimeSpec::Results {
                    internal,
                    disorder_ms: UNORDERED,
                    slack_ms: plan.max_out_of_orderness_ms,
                }
            }
            Some((disorder_ms, internal)) => TimeSpec::Results {
                slack_ms: lag_ms.unwrap_or(0),
                internal,
                disorder_ms: match lag_ms {
                    _ if shared.is_some() => UNORDERED,
                    Some(_) if !plan.writes_records() && self.is_unordered(source) => UNORDERED,
                    None if plan.reads_as_changelog(source) && self.is_unordered(source) => {
                        UNORDERED
                    }
                    // The rows of a table that are written together are in no order of time.
                    None if self.plan(source).is_some_and(Plan::holds_back_backlogs) => UNORDERED,
                    _ => disorder_ms.saturating_add(lag_ms.unwrap_or(0)),
                },
            },
            None => TimeSpec::Records,
        })
    }

    /// The results of a reset follow those that they replace, however old these are. Early results
    /// follow the fastest source partition, however far that is ahead of the watermark. The rows
    /// that a backlog has held back have any of its times.
    fn is_unordered(&self, topic: &str) -> bool {
        let derived = self.cluster.derived_topic(topic);
        derived.is_some_and(|derived| derived.versions.has_recomputed)
            || (self.plan(topic)).is_some_and(|plan| {
                plan.emission != Emission::OnClose || plan.holds_back_backlogs()
            })
    }

    /// How far the results in a derived topic lie behind earlier ones, at most. `None` if no job
    /// makes the topic.
    fn result_disorder_ms(&self, topic: &str, jobs_left: &mut u32) -> Option<i64> {
        let plan = self.plan(topic)?;
        *jobs_left = jobs_left.checked_sub(1)?;
        let of_sources = plan
            .chained_topics()
            .filter_map(|source| self.result_disorder_ms(source, jobs_left));
        Some(plan.result_disorder_ms(of_sources.max().unwrap_or(0)))
    }
}
