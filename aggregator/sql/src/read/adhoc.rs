//! Builds the declaration of the job that runs an ad hoc query, from its lowered statement.

use std::sync::Arc;

use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::wording::{Form, Wording};
use streamgauge_logical_plan::declaration::{StoredJob, Text, Within};

use super::{File, Mapping, Query, Reader, documents, rules};
use crate::sql::AdHocStatement;

/// An ad hoc query, and the settings of its sources.
#[derive(Debug)]
pub struct AdHocJob {
    pub statement: Arc<AdHocStatement>,
    pub file: &'static str,
    pub topic: String,
    /// Pairs of a source topic and its `format`, as the user wrote it.
    pub formats: Vec<(String, String)>,
    /// The source topics whose keys are decoded with the same format as their values.
    pub decoded_keys: Vec<String>,
    /// The source topics in which each record is a list of rows.
    pub lists: Vec<String>,
    /// Source definitions whose `unnest` and `key_format` are copied to the query's sources.
    pub job_sources: Vec<Source>,
    pub max_out_of_orderness: Option<&'static str>,
}

impl AdHocJob {
    pub fn written(&self) -> &Text {
        &self.statement.written
    }

    /// Builds the query's declaration, with the bindings of `job`. Errors in the source settings
    /// are reported at line 0.
    pub fn read(&self, job: &StoredJob) -> File {
        let (mut reader, nowhere) = (Reader::new(self.file), Text::default());
        reader.bindings = job.bindings.clone();
        let no_fields = Mapping {
            place: &nowhere,
            path: String::new(),
            entries: &[],
        };
        let lowered = self.statement.lowered.clone();
        let mut query = lowered
            .map(|it| reader.lowered(&no_fields, self.written(), it))
            .unwrap_or_default();
        let first = reader.diagnostics.len();
        self.apply_settings(&mut query, &mut reader);
        for error in &mut reader.diagnostics[first..] {
            (error.line, error.column) = (0, 0);
        }
        let head = rules::Head {
            topic: Some(self.topic.clone()),
            description: None,
            partitions: None,
            text: job.text.to_string(),
        };
        let wording = Wording {
            form: if self.statement.is_script {
                Form::ScriptQuery
            } else {
                Form::Query
            },
            has_bound_field: self.max_out_of_orderness.is_some(),
            ..Wording::default()
        };
        let job = reader.job(
            no_fields,
            head,
            Some(self.written().clone()),
            query,
            wording,
        );
        reader.into_file(Vec::from_iter(job), Vec::new())
    }

    fn apply_settings(&self, query: &mut Query, reader: &mut Reader<'_>) {
        let nowhere = Text::default();
        for (topic, format) in &self.formats {
            let format = documents(format)
                .map_err(|error| reader.error(&nowhere, "from.format", error.reason, None));
            let format = format
                .ok()
                .and_then(|mut it| reader.format_in(&it.pop()?.root, "from.format".to_owned()));
            let is_list = self.lists.contains(topic);
            let apply = |source: &mut Source| {
                if source.topic == *topic {
                    source.format = format.clone().unwrap_or_default();
                    source.key_format =
                        format.clone().filter(|_| self.decoded_keys.contains(topic));
                    source.unnest = Vec::from_iter(is_list.then(|| "value".to_owned()));
                }
            };
            query.from.iter_mut().for_each(apply);
            for join in &mut query.join {
                apply(&mut join.source);
                if is_list && join.source.topic == *topic && join.within == Within::Table {
                    let reason = "cannot be used with a table, which has one row for each key";
                    reader.error(&nowhere, "join.unnest", reason, None);
                }
            }
            if let Some(plan) = &mut query.plan {
                plan.root
                    .visit_scans(&mut |scan, _| scan.sources.iter_mut().for_each(apply));
            }
        }
        for own in &self.job_sources {
            let apply = |source: &mut Source| {
                if source.topic == own.topic {
                    source.unnest.clone_from(&own.unnest);
                    source.key_format.clone_from(&own.key_format);
                }
            };
            query.from.iter_mut().for_each(apply);
            if let Some(plan) = &mut query.plan {
                plan.root
                    .visit_scans(&mut |scan, _| scan.sources.iter_mut().for_each(apply));
            }
        }
        if let Some((time, bound)) = query.time.as_mut().zip(self.max_out_of_orderness) {
            let bound = nowhere.with_text(bound.to_owned());
            time.max_out_of_orderness_ms = reader
                .duration_in(&bound, "time.max_out_of_orderness", "")
                .unwrap_or(0);
        }
    }
}
