//! The functions that keep or reverse the order of times, so that queries can skip records.

use super::calendar::TimePart;
use super::time_format::TimeFormat;
use super::{Call, Constant, Parameter, TimeUnit};

impl Call {
    /// True if the result is monotone in this argument, except near a change of the zone's offset.
    pub(crate) fn is_monotone_in(&self, argument: usize) -> bool {
        let has = |is_meant: &dyn Fn(&Constant) -> bool| self.constants.iter().any(is_meant);
        let mut parameters = self.function.parameters.iter();
        let takes_time = parameters.any(|it| matches!(it, Parameter::Time));
        // Month arithmetic is not monotone: noon on 30 January plus a month is later than the
        // morning of 31 January plus a month.
        let is_in_months = has(&|it| matches!(it, Constant::Unit(TimeUnit::Months(_))));
        match (self.function.name(), argument) {
            ("CAST" | "floor" | "ceil" | "to_timestamp" | "to_date" | "unix_timestamp", 0) => {
                takes_time
            }
            ("date_trunc" | "time_bucket" | "year" | "epoch_ms", 0)
            | ("AT TIME ZONE" | "with_time_zone", 0) => true,
            ("to_timestamp_ltz", 0) => !has(&|it| matches!(it, Constant::InputFormat(_))),
            ("extract" | "date_part", 0) => {
                has(&|it| matches!(it, Constant::Part(TimePart::Epoch | TimePart::Year)))
            }
            ("from_unixtime" | "date_format", 0) => ["yyyy-MM-dd HH:mm:ss", "yyyy-MM-dd"]
                .into_iter()
                .flat_map(TimeFormat::parse)
                .any(|format| self.constants.contains(&Constant::OutputFormat(format))),
            ("INTERVAL" | "timestampadd" | "dateadd", 1)
            | ("timestampdiff" | "date_diff" | "time_difference", _) => !is_in_months,
            _ => false,
        }
    }
}
