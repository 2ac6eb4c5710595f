//! Warns if the target of an export deletes results early: Kafka counts retention from a record's
//! timestamp, which is long past for the results of old windows.

use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_client::admin::ConfigEntry;
use streamgauge_config::{CleanupPolicy, RETENTION_CLOCK, TopicConfig};
use tokio::time::Instant;

/// How often the target's configs are read: normally, and while there is a warning.
const READ_INTERVAL: Duration = Duration::from_secs(60);
const WARNED_READ_INTERVAL: Duration = Duration::from_secs(2);
/// The retention assumed for a target whose configs cannot be read: Kafka's default.
const ASSUMED_RETENTION_MS: i64 = 7 * DAY_MS;
const DAY_MS: i64 = 86_400_000;
/// No warning is given for an age of up to a tenth of the retention time, since every result is
/// slightly old when it is exported.
const TOLERATED_PART: i64 = 10;

/// The greatest age that a record had when it was exported, and the time of that export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Oldest {
    pub age_ms: i64,
    pub exported_ms: i64,
}

/// When the target deletes a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Expiry {
    #[default]
    Unknown,
    AfterTimestamp(i64),
    /// The target never deletes records by age, or counts retention from the time of the write.
    Independent,
}

impl Expiry {
    fn of(configs: &[ConfigEntry]) -> Expiry {
        let value = |name: &str| {
            let entry = configs.iter().find(|it| it.name == name)?;
            entry.value.as_deref().map(str::trim)
        };
        let is_independent = matches!(value(RETENTION_CLOCK), Some("write" | "newest"))
            || value("message.timestamp.type") == Some("LogAppendTime")
            || value("cleanup.policy").is_some_and(|it| !CleanupPolicy::parse(it).delete);
        match value("retention.ms").and_then(|it| it.parse().ok()) {
            _ if is_independent => Expiry::Independent,
            Some(..0) => Expiry::Independent,
            Some(retention_ms) => Expiry::AfterTimestamp(retention_ms),
            None => Expiry::Unknown,
        }
    }

    fn retention_ms(self) -> Option<i64> {
        match self {
            Expiry::Unknown => Some(ASSUMED_RETENTION_MS),
            Expiry::AfterTimestamp(retention_ms) => Some(retention_ms),
            Expiry::Independent => None,
        }
    }
}

/// Tracks the retention of an export's target topic, and the warning that follows from it.
#[derive(Default)]
pub struct EarlyExpiry {
    expiry: Expiry,
    read_at: Option<Instant>,
    pub warning: Option<String>,
}

impl EarlyExpiry {
    /// Reads the target's configs if that is due.
    pub async fn refresh(&mut self, source: &mut Client, target: &str) {
        let interval = match self.warning.is_some() && self.expiry != Expiry::Unknown {
            true => WARNED_READ_INTERVAL,
            false => READ_INTERVAL,
        };
        if self.read_at.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        // Ignore errors, since an export does not require the DescribeConfigs permission.
        if let Ok(configs) = source.describe_topic_configs(target).await {
            self.expiry = Expiry::of(&configs);
        }
        self.read_at = Some(Instant::now());
    }

    /// Updates the warning. Forgets `oldest` once it would have expired by its write time too.
    pub fn update(
        &mut self,
        (topic, config): (&str, &TopicConfig),
        oldest: &mut Option<Oldest>,
        now_ms: i64,
    ) {
        self.warning = None;
        let Some(there_ms) = self.expiry.retention_ms() else {
            return;
        };
        oldest.take_if(|it| now_ms.saturating_sub(it.exported_ms) > there_ms.max(DAY_MS));
        let is_early = |it: &Oldest| {
            let kept_ms = there_ms.saturating_sub(it.age_ms);
            it.age_ms > there_ms / TOLERATED_PART && !(0..=kept_ms).contains(&config.retention_ms)
        };
        let Some(oldest) = oldest.filter(is_early) else {
            return;
        };
        let retention = match self.expiry {
            Expiry::Unknown => "7 days are assumed, since the link's user lacks DescribeConfigs",
            _ => &format!("retention.ms={there_ms}"),
        };
        let when = match oldest.age_ms >= there_ms {
            true => "at its next retention check",
            false => "early",
        };
        self.warning = Some(format!(
            "topic '{topic}': the source deletes old results {when}, because it counts retention \
             from their timestamps ({retention}). On the source's topic, set retention.ms=-1, or \
             message.timestamp.type=LogAppendTime for later records, or on Streamgauge \
             {RETENTION_CLOCK}=write. To export all results again, delete that topic and create it \
             with such a config"
        ));
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_config::ConfigLoader;

    use super::*;

    /// The local topic keeps 7 days.
    fn warning(configs: &str, age_days: i64, days_later: i64) -> Option<String> {
        let entry = |(name, value): (&str, &str)| ConfigEntry {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            is_own: true,
        };
        let pairs = configs.split(' ').filter_map(|it| it.split_once('='));
        let mut check = EarlyExpiry {
            expiry: Expiry::of(&Vec::from_iter(pairs.map(entry))),
            ..EarlyExpiry::default()
        };
        let local = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        let mut oldest = Some(Oldest {
            age_ms: age_days * DAY_MS,
            exported_ms: 0,
        });
        check.update(("t", &local), &mut oldest, days_later * DAY_MS);
        check.warning
    }

    #[test]
    fn a_target_that_counts_from_old_timestamps_is_named() {
        let week = "retention.ms=604800000 cleanup.policy=compact,delete";
        assert!(warning(week, 8, 0).unwrap().contains("at its next"));
        assert!(warning(week, 3, 7).unwrap().contains("early"));
        assert!(warning("", 8, 0).unwrap().contains("DescribeConfigs"));
        assert_eq!(warning(week, 0, 0), None);
        assert_eq!(warning(week, 8, 8), None);
    }

    #[test]
    fn each_remedy_ends_the_warning() {
        for configs in [
            "retention.ms=-1",
            "retention.ms=1296000000",
            "retention.ms=5 retention.clock=write",
            "retention.ms=5 message.timestamp.type=LogAppendTime",
            "retention.ms=5 cleanup.policy=compact",
        ] {
            assert_eq!(warning(configs, 8, 0), None, "{configs}");
        }
    }
}
