//! The forecasts that anomaly rules have learned for each group. Charts draw them as a band.
//!
//! Only the broker that runs the alert topic's job has them, so other brokers forward requests.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_node::services::Broker;
use streamgauge_physical_plan::alert::Forecast;
use streamgauge_process::clock;

use super::{Answer, ApiRequest, PATIENCE, Problem, Scope, ask_others, json};

/// The maximum number of times in the parameter `at`.
const TIMES_MAX: usize = 4_000;

/// The forecast for one window. If all optional fields are `None`, windows at this point of the
/// season are mostly empty, so no value counts as an anomaly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UsualAt {
    /// The start of the window.
    pub start_ms: i64,
    pub usual: Option<f64>,
    pub lower: Option<f64>,
    pub upper: Option<f64>,
    /// The rule's remaining learning time, before which it has no forecast.
    pub learning_ms: Option<i64>,
}

impl UsualAt {
    fn new(start_ms: i64, usual: Forecast) -> UsualAt {
        let unknown = UsualAt {
            start_ms,
            ..UsualAt::default()
        };
        match usual {
            Forecast::Sparse => unknown,
            Forecast::Learning { left_ms } => UsualAt {
                learning_ms: Some(left_ms),
                ..unknown
            },
            Forecast::Band(band) => UsualAt {
                usual: Some(band.usual),
                lower: Some(band.lower),
                upper: Some(band.upper),
                ..unknown
            },
        }
    }
}

/// `GET /api/jobs/TOPIC/usual?alert=&group=&at=`: an anomaly rule's forecast for a group, which is
/// given as a JSON object of its columns. `at` is a comma-separated list of window starts, and
/// defaults to now.
pub(super) async fn find(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    let alert = request.parameter("alert").unwrap_or_default();
    let group = request.parameter("group").unwrap_or("{}");
    let starts_ms = starts(request.parameter("at"), clock::now_ms())?;
    let known = match request.scope {
        Scope::Broker => here(broker, topic, alert, group, &starts_ms).await,
        Scope::Cluster => usual(broker, topic, alert, group, &starts_ms).await,
    };
    let known = known.ok_or_else(|| {
        Problem::not_found(format!(
            "no job writes topic {topic} with a rule {alert:?} about anomalies that knows \
             the group \
             {group}"
        ))
    });
    json(&known?)
}

/// Fetches a group's forecasts from this broker or else the others. `None` if no broker has them.
pub(super) async fn usual(
    broker: &Arc<Broker>,
    topic: &str,
    alert: &str,
    group: &str,
    starts_ms: &[i64],
) -> Option<Vec<UsualAt>> {
    if let Some(known) = here(broker, topic, alert, group, starts_ms).await {
        return Some(known);
    }
    let starts: Vec<String> = starts_ms.iter().map(i64::to_string).collect();
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("alert", alert)
        .append_pair("group", group)
        .append_pair("at", &starts.join(","))
        .finish();
    // Topic names need no percent-encoding.
    let target = format!("/api/jobs/{topic}/usual?{query}");
    let request = ApiRequest::new("GET", &target, Bytes::new()).ok()?;
    let (answers, _) = ask_others(broker, &request).await;
    let mut known = answers.into_iter().filter_map(|(_, answer)| {
        let known = answer.status.is_success().then_some(answer.body)?;
        serde_json::from_slice(&known).ok()
    });
    known.next()
}

/// Returns a group's forecasts if the job runs on this broker.
async fn here(
    broker: &Broker,
    topic: &str,
    alert: &str,
    group: &str,
    starts_ms: &[i64],
) -> Option<Vec<UsualAt>> {
    let known = broker.jobs.usual(topic, alert, group, starts_ms);
    // Use a timeout, because a job does not respond while it waits for a log.
    let known = tokio::time::timeout(PATIENCE, known).await.ok()??;
    let known = starts_ms.iter().zip(known);
    Some(known.map(|(at, usual)| UsualAt::new(*at, usual)).collect())
}

fn starts(list: Option<&str>, now_ms: i64) -> Result<Vec<i64>, Problem> {
    let Some(list) = list.filter(|list| !list.is_empty()) else {
        return Ok(vec![now_ms]);
    };
    let starts = list.split(',').take(TIMES_MAX + 1).map(|start| {
        start.parse().map_err(|_| {
            Problem::bad_request(format!(
                "at has {start:?}, expected milliseconds since the epoch, with commas between them"
            ))
        })
    });
    let starts: Vec<i64> = starts.collect::<Result<_, Problem>>()?;
    match starts.len() {
        ..=TIMES_MAX => Ok(starts),
        _ => Err(Problem::bad_request(format!(
            "at names more than {TIMES_MAX} times"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_physical_plan::alert::Band;

    use super::*;

    #[test]
    fn times_are_listed_with_commas_and_default_to_now() {
        assert_eq!(starts(None, 7), Ok(vec![7]));
        assert_eq!(starts(Some(""), 7), Ok(vec![7]));
        assert_eq!(starts(Some("60000,-1"), 7), Ok(vec![60_000, -1]));
        assert!(starts(Some("60000,"), 7).is_err());
        let many = "1,".repeat(TIMES_MAX) + "1";
        assert!(starts(Some(&many), 7).is_err());
    }

    #[test]
    fn a_rule_that_still_learns_says_how_long() {
        let learning = UsualAt::new(5, Forecast::Learning { left_ms: 60_000 });
        assert_eq!((learning.learning_ms, learning.usual), (Some(60_000), None));
        let band = Band {
            usual: 10.0,
            lower: 5.5,
            upper: 16.0,
        };
        let known = serde_json::to_string(&UsualAt::new(5, Forecast::Band(band))).unwrap();
        assert_eq!(
            known,
            r#"{"start_ms":5,"usual":10.0,"lower":5.5,"upper":16.0,"learning_ms":null}"#
        );
    }
}
