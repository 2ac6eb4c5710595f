//! Explains unreadable records: their share, their cause, and a remedy that fits the evidence.

mod advice;

use serde_json::Value;
use streamgauge_common::diagnostic::shortened;
use streamgauge_common::fault::{Fault, Reason};
use streamgauge_common::message::{grouped, with_help};
use streamgauge_common::share::Share;
use streamgauge_diagnostics::sole_field_of;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::{Form, Plan};

pub(crate) use advice::ORDER_BY_TIME;
use advice::{advice, concerns_all_records};

/// The records that a job or a query could not read for one reason.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'e> {
    pub plan: &'e Plan,
    pub reason: &'e str,
    pub count: u64,
    /// The number of records read in the same period. `filtered` of them were filtered out.
    pub read: u64,
    pub filtered: u64,
    /// The source id of an example record. `example` has the beginning of its value.
    pub source: i32,
    pub example: Option<&'e [u8]>,
}

impl Evidence<'_> {
    /// The full text of the warning. `offset` is the offset of the example record.
    pub fn warning(&self, offset: i64) -> String {
        let (count, help) = (grouped(self.count), self.help());
        let cause = cause(self.reason, "");
        let Some(share) = Share::new(self.count, self.read.max(self.count)).filter(|_| offset >= 0)
        else {
            return with_help(format!("skipped {count} of the results: {cause}"), help);
        };
        let whole = self
            .example
            .map(|it| String::from_utf8_lossy(it).into_owned());
        let example = self.value().map(|it| it.to_string()).or(whole);
        let example = example.map_or(String::new(), |it| format!("`{}` at ", shortened(&it)));
        let text = format!(
            "skipped {count} of {} records ({share}): {cause}, such as {example}offset \
             {offset} of {}-{}",
            grouped(share.records),
            self.topic(),
            split_source(self.source).1
        );
        with_help(text, help)
    }

    /// The hint for fixing these records. Empty if the evidence supports none.
    pub fn help(&self) -> String {
        let Some(fault) = Reason::parse(self.reason).fault else {
            return String::new();
        };
        let (form, kept) = (
            self.plan.wording.form,
            self.read.saturating_sub(self.filtered),
        );
        // A filtered record proves that the format is right, but not that other fields are
        // readable. So leave those records out of the total if a field has failed.
        let records = if self.field().is_some() {
            kept
        } else {
            self.read
        };
        let is_most = self.count.saturating_mul(2) >= records;
        let is_minor = Share::new(self.count, records).is_some_and(Share::is_minor);
        let value = self.value();
        // Kafka Connect writes a decimal as Base64.
        let is_base64 = |it: &str| it.len().is_multiple_of(4) && it.ends_with('=');
        let has_unit = |it: &str| {
            it.trim_matches(|c: char| !c.is_ascii_digit())
                .parse::<f64>()
                .is_ok()
                && !it.starts_with(char::is_alphabetic)
        };
        let help = match fault {
            _ if concerns_all_records(fault) && is_minor => "",
            _ if concerns_all_records(fault) && !is_most => {
                "most records are readable, so correct the producer of these"
            }
            Fault::NotANumber
                if value
                    .as_ref()
                    .and_then(Value::as_str)
                    .is_some_and(is_base64) =>
            {
                "read Debezium's decimals with the format connect_json"
            }
            Fault::NotANumber if value.as_ref().and_then(Value::as_str).is_some_and(has_unit) => {
                advice(Fault::DigitsWithUnit, form)
            }
            Fault::NotANumber if self.count > 1 && self.count >= kept - kept / 20 => {
                "`FIELD` is text; choose a field with numbers"
            }
            Fault::TextWithNumber if !is_most => advice(Fault::NotANumber, form),
            _ => advice(fault, form),
        };
        self.with_names(help)
    }

    fn with_names(&self, help: &str) -> String {
        match help.contains("TOPIC") {
            true => help.replace("TOPIC", self.topic()),
            false => help.replace("FIELD", self.field().as_deref().unwrap_or("field")),
        }
    }

    fn topic(&self) -> &str {
        let topics = self.plan.source_topics();
        topics
            .get(split_source(self.source).0)
            .copied()
            .unwrap_or_default()
    }

    /// The field that failed, if the query part named in the reason reads only one field.
    fn field(&self) -> Option<String> {
        sole_field_of(self.plan, Reason::parse(self.reason).part?)
    }

    /// The value of the failed field in the example record.
    fn value(&self) -> Option<Value> {
        let record: Value = serde_json::from_slice(self.example?).ok()?;
        self.field()?
            .split('.')
            .try_fold(&record, |it, name| it.get(name))
            .cloned()
    }
}

/// Like [`remedy`], but worded for the YAML, SQL or command that the plan was compiled from.
pub fn remedy_for(plan: &Plan, reason: &str) -> String {
    let evidence = Evidence {
        plan,
        reason,
        count: 1,
        read: 1,
        filtered: 0,
        source: 0,
        example: None,
    };
    evidence.help()
}

/// True if `reason` says that only the record's event time is unreadable.
pub fn is_of_event_time(reason: &str) -> bool {
    Reason::parse(reason).is_of_event_time()
}

pub fn is_missing_time(reason: &str) -> bool {
    Reason::parse(reason).fault == Some(Fault::TimeMissing)
}

/// Strips the built-in advice from `reason`, unless `remedy` also refers to a `time.` setting.
pub fn cause<'r>(reason: &'r str, remedy: &str) -> &'r str {
    match remedy.contains("time.") {
        true => reason,
        false => Reason::parse(reason).without_advice,
    }
}

/// The remedy for records that cannot be read for this reason. Empty if there is none.
pub fn remedy(reason: &str) -> &'static str {
    Reason::parse(reason)
        .fault
        .map_or("", |fault| advice(fault, Form::Yaml))
}

#[cfg(test)]
mod tests;
