//! What the shops have sent, what the receiver has heard, and whether the two agree.
//!
//! - Each job pages each incident within [`PAGE_MS_MAX`] of its acknowledgement.
//! - Nothing else pages, except the alerts that the fault explains.
//! - No partition is idle while its leader has unread records.
//!
//! Times are by the world's clock.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_alerting::state::Reported;
use streamgauge_jobs::status::{JobState, JobStatus};

use super::pipeline::{JOBS, SHOPS, SILENT, SPIKE};
use crate::alerts::note;
use crate::tally::Tally;

/// The window and its bound, a failover, the wait for idle partitions after it, and `group_wait`.
const PAGE_MS_MAX: i64 = 25_000;
/// A job learns of a record within this time.
const UNREAD_MS_MAX: i64 = 3_000;
/// The alert of a shop's incident has resolved before its next one.
const INCIDENT_GAP_MS: i64 = 9_000;
/// An incident that is this old has been evaluated once its job no longer waits.
const EVALUATED_WITHIN_MS: i64 = 3_000;

#[derive(Debug)]
struct Incident {
    job: &'static str,
    shop: &'static str,
    time_ms: i64,
    acknowledged_ms: Option<i64>,
}

#[derive(Debug, Default)]
struct Shop {
    /// When its last incident was caused, and whether that has yet to be sent.
    incident: (i64, bool),
    is_closed: bool,
    /// When each offset was acknowledged.
    acknowledged_ms: BTreeMap<i64, i64>,
}

#[derive(Debug, Default)]
pub struct Model {
    shops: [Shop; SHOPS.len()],
    /// The event times of all sales.
    sent_ms: Vec<i64>,
    unpaged: Vec<Incident>,
    /// The shops and times of all incidents.
    incidents: Vec<(&'static str, i64)>,
    /// By job or shop: [`PAGE_MS_MAX`] counts from this time at the earliest.
    excused_to_ms: BTreeMap<&'static str, i64>,
    explained: BTreeSet<&'static str>,
    /// The names of the alerts that the receiver takes for firing, with their labels.
    firing: BTreeSet<(String, BTreeMap<String, String>)>,
    violation: Option<String>,
    pub tally: Tally,
}

impl Model {
    pub fn cause_incident(&mut self, shop: usize, now_ms: i64) {
        let incident = &mut self.shops[shop].incident;
        if now_ms >= incident.0 + INCIDENT_GAP_MS {
            *incident = (now_ms, true);
        }
    }

    /// A closed shop sends nothing, so that [`SILENT`] may page for it.
    pub fn close(&mut self, shop: usize) {
        self.shops[shop].is_closed = true;
    }

    /// The fault explains the alerts of these names.
    pub fn explain(&mut self, alerts: &[&'static str]) {
        self.explained.extend(alerts);
    }

    /// The fault may hold back the pages of a job, or those about a shop, until then.
    pub fn excuse(&mut self, name: &'static str, to_ms: i64) {
        self.excused_to_ms.insert(name, to_ms);
    }

    /// The value of a shop's sale at this time, if it has one.
    pub fn next_value(&mut self, index: usize, time_ms: i64) -> Option<i64> {
        let (shop, (caused_ms, is_due)) = (SHOPS[index], self.shops[index].incident);
        if self.shops[index].is_closed {
            return None;
        }
        self.sent_ms.push(time_ms);
        if !is_due || time_ms < caused_ms {
            return Some(1);
        }
        self.shops[index].incident.1 = false;
        self.incidents.push((shop, time_ms));
        self.unpaged.extend(JOBS.map(|job| Incident {
            job,
            shop,
            time_ms,
            acknowledged_ms: None,
        }));
        Some(9)
    }

    /// `sales` has event times and values.
    pub fn acknowledged(
        &mut self,
        shop: usize,
        offset: Option<i64>,
        sales: &[(i64, i64)],
        now_ms: i64,
    ) {
        let acknowledged_ms = &mut self.shops[shop].acknowledged_ms;
        acknowledged_ms.extend(offset.map(|offset| (offset, now_ms)));
        for incident in &mut self.unpaged {
            if incident.shop == SHOPS[shop] && sales.contains(&(incident.time_ms, 9)) {
                incident.acknowledged_ms = Some(now_ms);
            }
        }
    }

    pub fn hear(&mut self, reported: &Reported, now_ms: i64) {
        let (change, is_firing) = (&reported.change, reported.is_firing);
        let (name, labels) = (change.alert.as_str(), &change.labels);
        note(format_args!(
            "heard {name} {labels:?}, firing: {is_firing}: {}",
            change.summary()
        ));
        let label = |name: &str| labels.get(name).map_or("", String::as_str);
        let began_ms = change.began_at().milliseconds();
        let is_true = match name {
            SPIKE => {
                // Incidents that are released together are reported as one: the longest of them.
                let end_ms = change.window_end.milliseconds();
                let to_ms = match !is_firing && now_ms - end_ms > INCIDENT_GAP_MS {
                    true => now_ms - EVALUATED_WITHIN_MS,
                    false => end_ms,
                };
                let is_its = |it: &Incident| (it.job, it.shop) == (label("job"), label("shop"));
                self.unpaged.retain(|it| !is_its(it) || it.time_ms >= to_ms);
                self.tally.alerts += 1;
                let mut incidents = self.incidents.iter();
                incidents.any(|it| it.0 == label("shop") && it.1.abs_diff(began_ms) <= 2_000)
            }
            SILENT => (SHOPS.iter().zip(&self.shops))
                .any(|(name, shop)| *name == label("shop") && shop.is_closed),
            _ => self.explained.contains(name),
        };
        if !is_true {
            let violation = format!("a false page at {now_ms}: {change:?}");
            self.violation.get_or_insert(violation);
        }
        match is_firing {
            true => self.firing.insert((name.to_owned(), labels.clone())),
            false => self.firing.remove(&(name.to_owned(), labels.clone())),
        };
    }

    /// The number of alerts of this name that the receiver takes for firing.
    pub fn firing(&self, name: &str) -> usize {
        self.firing.iter().filter(|it| it.0 == name).count()
    }

    pub fn is_all_paged(&self) -> bool {
        self.unpaged.is_empty()
    }

    pub fn sent_before(&self, time_ms: i64) -> usize {
        self.sent_ms.iter().filter(|it| **it < time_ms).count()
    }

    pub fn check(&self, jobs: &[JobStatus], now_ms: i64) -> Result<(), String> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        for incident in &self.unpaged {
            let excused_to_ms = [incident.job, incident.shop].map(|it| self.excused_to_ms.get(it));
            let excused_to_ms = excused_to_ms.into_iter().flatten().max().copied();
            let since_ms = (incident.acknowledged_ms).map(|it| it.max(excused_to_ms.unwrap_or(it)));
            if since_ms.is_some_and(|it| now_ms.saturating_sub(it) > PAGE_MS_MAX) {
                return Err(format!("no page in time for {incident:?}"));
            }
        }
        let running = jobs.iter().filter(|job| job.state == JobState::Running);
        for job in running.filter(|job| JOBS.contains(&job.name.as_str())) {
            for (shop, (partition, source)) in self.shops.iter().zip(&job.sources) {
                let unread = shop.acknowledged_ms.range(source.next_offset..).next();
                if source.idle && unread.is_some_and(|(_, at_ms)| now_ms - at_ms > UNREAD_MS_MAX) {
                    return Err(format!(
                        "job {} takes partition {partition} for idle, with unread records",
                        job.name
                    ));
                }
            }
        }
        Ok(())
    }
}
