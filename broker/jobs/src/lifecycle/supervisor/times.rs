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
            // Wait for the source job's internal topic. Creating it triggers another
            // reconciliation.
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
        // Until the source job has begun, only the records drive the watermark. Creating its
        // internal topic changes the metadata, which triggers another reconciliation.
        let internal = self.internal_of(source);
        let is_unsorted = |plan: &Plan| plan.is_stateless() || plan.passes_history_unsorted();
        // Results of several tasks that share a partition can be arbitrarily out of order.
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
            // An unsorted source job also forwards records that are behind its watermark.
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
                    // Table rows that are released together after a backlog are not in time order.
                    None if self.plan(source).is_some_and(Plan::holds_back_backlogs) => UNORDERED,
                    _ => disorder_ms.saturating_add(lag_ms.unwrap_or(0)),
                },
            },
            None => TimeSpec::Records,
        })
    }

    /// True if a derived topic's results can be arbitrarily out of order. That holds for a reset's
    /// results, which come after those that they replace, for early results, which follow the
    /// fastest source partition, and for rows held back during a backlog.
    fn is_unordered(&self, topic: &str) -> bool {
        let derived = self.cluster.derived_topic(topic);
        derived.is_some_and(|derived| derived.versions.has_recomputed)
            || (self.plan(topic)).is_some_and(|plan| {
                plan.emission != Emission::OnClose || plan.holds_back_backlogs()
            })
    }

    /// The maximum out-of-orderness of a derived topic's results. `None` if no job writes the
    /// topic.
    fn result_disorder_ms(&self, topic: &str, jobs_left: &mut u32) -> Option<i64> {
        let plan = self.plan(topic)?;
        *jobs_left = jobs_left.checked_sub(1)?;
        let of_sources = plan
            .chained_topics()
            .filter_map(|source| self.result_disorder_ms(source, jobs_left));
        Some(plan.result_disorder_ms(of_sources.max().unwrap_or(0)))
    }
}
