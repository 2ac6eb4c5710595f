//! Turns what an operator reports into numbered outputs.

use bytes::Bytes;

use super::operator::{Operator, Report, Reported, Reporter};
use super::{DeadLetterRecord, Merger, MergerCounters, Outputs, ResultRecord};
use crate::combine::partitioner::partition_for_key;
use crate::flow::Written;
use crate::job::Job;
use crate::partial::{DeadLetter, SourceRecord};
use crate::version::Scope;
use crate::window::Window;

/// Results without a key change their partition after so many, which keeps batches large.
const KEYLESS_RUN: u64 = 256;

/// See the top of this file.
pub(super) struct Results<'a, J> {
    job: &'a J,
    scope: &'a Scope,
    outputs: &'a mut Outputs,
    counters: &'a mut MergerCounters,
    sequences: &'a mut [u64],
    results_max: usize,
}

impl<J: Job> Merger<J> {
    /// The operator, and a reporter for it that fills `outputs`.
    pub(super) fn reporting<'a>(
        &'a mut self,
        outputs: &'a mut Outputs,
    ) -> (&'a mut dyn Operator, Results<'a, J>) {
        let results = Results {
            job: &*self.job,
            scope: &self.scope,
            outputs,
            counters: &mut self.counters,
            sequences: &mut self.sequences,
            results_max: self.config.results_max,
        };
        (&mut *self.operator, results)
    }
}

impl<J: Job> Results<'_, J> {
    fn write(&mut self, group_key: &[u8], window: Window, value: Option<Vec<u8>>) {
        let (target, sequence) = self.number(Some(group_key));
        self.outputs.bytes += value.as_ref().map_or(0, Vec::len);
        self.outputs.results.push(ResultRecord {
            key: Some(self.job.result_key(group_key.to_vec(), window).into()),
            value: value.map(Bytes::from),
            headers: Vec::new(),
            timestamp: window.max_timestamp(),
            target,
            sequence,
        });
    }

    /// Chooses the target of the next result, and its sequence number there.
    fn number(&mut self, key: Option<&[u8]>) -> (usize, u64) {
        let target = match (self.sequences.len(), key) {
            (1, _) => 0,
            (targets, Some(key)) => partition_for_key(key, targets as i32) as usize,
            (targets, None) => (self.counters.results / KEYLESS_RUN % targets as u64) as usize,
        };
        self.counters.results += 1;
        self.sequences[target] += 1;
        (target, self.sequences[target] - 1)
    }
}

impl<J: Job> Reporter for Results<'_, J> {
    fn group_key(&self, group: &[u8]) -> Vec<u8> {
        self.job.group_key(group)
    }

    fn is_full(&self, reports: usize) -> bool {
        reports >= self.results_max || self.outputs.is_full(self.results_max)
    }

    fn keeps_latest_only(&self) -> bool {
        self.job.keeps_latest_only()
    }

    fn report(&mut self, report: Report<'_>) -> Reported {
        let Report {
            group,
            window,
            before,
            accumulators,
            ..
        } = report;
        if !self.scope.times.contains(&self.job.shown_start(window)) {
            return before;
        }
        let value = self
            .job
            .result_value(group, window, before.results, accumulators);
        if value.is_none() && !before.is_shown {
            return before;
        }
        let reported = Reported {
            results: before.results.saturating_add(1),
            is_shown: value.is_some(),
        };
        self.write(report.group_key, window, value);
        reported
    }

    fn retract(&mut self, group_key: &[u8], window: Window) {
        self.write(group_key, window, None);
    }

    fn write_record(&mut self, key: Vec<u8>, window: Window, value: Vec<u8>) {
        self.write_single(Written {
            key: Some(key),
            value,
            headers: Vec::new(),
            timestamp: window.max_timestamp(),
        });
    }

    fn write_single(&mut self, written: Written) {
        if !self.scope.times.contains(&written.timestamp) {
            return;
        }
        let (target, sequence) = self.number(written.key.as_deref());
        self.outputs.bytes += written.value.len() + written.key.as_ref().map_or(0, Vec::len);
        self.outputs.results.push(ResultRecord {
            key: written.key.map(Bytes::from),
            value: Some(written.value.into()),
            headers: written.headers,
            timestamp: written.timestamp,
            target,
            sequence,
        });
    }

    fn unreadable(&mut self, reason: String, record: SourceRecord) {
        if !self
            .scope
            .answers_for_unreadable(record.source_partition, record.offset)
        {
            return;
        }
        self.outputs.bytes += record.value.as_ref().map_or(0, Bytes::len);
        self.outputs.dead_letters.push(DeadLetterRecord {
            letter: DeadLetter { reason, record },
            is_from_merge: true,
            sequence: self.counters.dead_letters,
        });
        self.counters.dead_letters += 1;
    }
}
