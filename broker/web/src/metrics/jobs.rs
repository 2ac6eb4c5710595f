//! Metrics of the jobs that this broker runs.

use streamgauge_diagnostics::WarningKind;
use streamgauge_jobs::limits::usages;
use streamgauge_jobs::status::progress::unreadable_here;
use streamgauge_jobs::status::{JobState, JobStatus, MergeStatus};

use super::families as f;
use super::families::Family;
use super::text::{Text, Value};

/// The states that a job can have on the broker that runs it.
const STATES: [(JobState, &str); 5] = [
    (JobState::Running, "running"),
    (JobState::Restarting, "restarting"),
    (JobState::Waiting, "waiting"),
    (JobState::Failed, "failed"),
    (JobState::Paused, "paused"),
];

/// Extracts a metric's value from a job's status. `None` omits the series.
type Read = fn(&JobStatus) -> Option<Value>;

/// Writes the metrics of the jobs on this broker. Watermark delays are measured against `now_ms`.
pub fn write(text: &mut Text<'_>, mut jobs: Vec<JobStatus>, now_ms: i64) {
    jobs.retain(|job| job.state != JobState::Elsewhere);
    for job in &mut jobs {
        job.reported_at_ms = now_ms;
    }
    text.family(&f::JOB_STATE);
    for job in &jobs {
        for (state, name) in STATES {
            text.value(&[(&*job.name).into(), name.into()], job.state == state);
        }
    }
    let families: [(&'static Family, Read); 19] = [
        (&f::JOB_WATERMARK_DELAY, |job| {
            let delay_ms = job.delay_ms(job.combine.watermark_ms)?;
            Some(Value::from(delay_ms as f64 / 1_000.0))
        }),
        (&f::JOB_LAG, |job| {
            // The lag is unknown until the job has started to read its source.
            let is_known = !job.sources.is_empty();
            is_known.then(|| job.summary().lag.into())
        }),
        (&f::JOB_MISSED, |job| Some(job.missed_records.into())),
        (&f::JOB_READ, |job| Some(job.combine.records_in.into())),
        (&f::JOB_FILTERED, |job| Some(job.combine.filtered.into())),
        (&f::JOB_LATE, |job| sum(job, |merge| merge.late)),
        (&f::JOB_UNREADABLE, |job| Some(unreadable_here(job).into())),
        (&f::JOB_BLIND, |job| Some(job.blindness.is_some().into())),
        (&f::JOB_LEFT_OUT, |job| {
            sum(job, |merge| merge.observed.left_out_by_having)
        }),
        (&f::JOB_BAD_VALUES, |job| {
            Some(job.counts().bad_values.into())
        }),
        (&f::JOB_LOOKUPS, |job| {
            sum(job, |merge| merge.observed.lookups)
        }),
        (&f::JOB_LOOKUP_MISSES, |job| {
            sum(job, |merge| merge.observed.lookup_misses)
        }),
        (&f::JOB_RULE_ERRORS, |job| {
            sum(job, |merge| merge.observed.rule_errors)
        }),
        (&f::JOB_RESULTS, |job| sum(job, |merge| merge.results)),
        (&f::JOB_RESTARTS, |job| Some(job.restarts.into())),
        (&f::JOB_WINDOWS, |job| {
            sum(job, |merge| merge.windows_open as u64)
        }),
        (&f::JOB_GROUPS, |job| sum(job, |merge| merge.groups as u64)),
        (&f::JOB_STATE_BYTES, |job| {
            sum(job, |merge| merge.memory_bytes() as u64)
        }),
        (&f::JOB_STATE_DISK_BYTES, |job| {
            sum(job, |merge| merge.disk_bytes() as u64)
        }),
    ];
    for (family, read) in families {
        text.family(family);
        for job in &jobs {
            if let Some(value) = read(job) {
                text.value(&[(&*job.name).into()], value);
            }
        }
    }
    text.family(&f::JOB_WARNINGS);
    for job in &jobs {
        for (kind, name) in WarningKind::SERIOUS {
            let warnings = job.warnings.iter().filter(|warning| warning.kind == kind);
            text.value(&[(&*job.name).into(), name.into()], warnings.count() as u64);
        }
    }
    text.family(&f::JOB_LIMIT_USAGE);
    for job in &jobs {
        for usage in usages(job) {
            text.value(&[(&*job.name).into(), usage.name.into()], usage.share());
        }
    }
}

/// Sums a count over a job's merge tasks. Returns `None` until the first one has started, so that
/// counters do not drop back to 0.
fn sum(job: &JobStatus, count: fn(&MergeStatus) -> u64) -> Option<Value> {
    let merges = job.merges.values();
    (!job.merges.is_empty()).then(|| Value::from(merges.map(count).sum::<u64>()))
}
