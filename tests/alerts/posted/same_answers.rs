//! A broker and a real Alertmanager have the same file, and get the same requests.

use jiff::{SignedDuration, Timestamp};

use super::*;
use crate::alertmanager::Alertmanager;

const FILTERS: [&str; 12] = [
    "",
    "active=false",
    "silenced=false",
    "inhibited=false&unprocessed=false",
    "receiver=d.",
    "receiver=o",
    "receiver=(",
    "filter=alertname%3DSlow",
    "filter=shop%3D~%22a.*%22&filter=team!%3Ddb",
    "filter=team%3D%22%22",
    "filter=alert%3Dother",
    "filter=shop",
];

struct Side {
    address: SocketAddr,
    /// The ids of its silences, in the order of their creation.
    ids: Vec<Value>,
}

impl Side {
    /// In a request and its answer, `#0` stands for the id of the first silence.
    fn ask(&mut self, request: &str, body: &Value) -> (u16, Value) {
        let [request, body] = [request.to_owned(), body.to_string()].map(|text| {
            let ids = self.ids.iter().flat_map(Value::as_str).enumerate();
            ids.fold(text, |text, (at, id)| text.replace(&format!("#{at}"), id))
        });
        let (status, mut answer) = call(self.address, &request, &body.parse().unwrap());
        if status != 200 || !request.starts_with("GET") {
            let id = answer.get("silenceID").cloned();
            self.ids
                .extend(id.clone().filter(|id| !self.ids.contains(id)));
            answer = id.unwrap_or_default();
        }
        self.normalize(&mut answer);
        // The API promises no order of groups.
        if let Some(groups) = answer
            .as_array_mut()
            .filter(|_| request.contains("/groups"))
        {
            groups.sort_by_key(|group| group["labels"].to_string());
        }
        (status, answer)
    }

    fn normalize(&self, value: &mut Value) {
        if let Some(at) = self.ids.iter().position(|id| id == value) {
            *value = format!("#{at}").into();
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(|it| self.normalize(it)),
            Value::Object(members) => {
                // Alertmanager has this from 0.28 on.
                members.remove("mutedBy");
                members.values_mut().for_each(|it| self.normalize(it));
                if let Some(Value::Array(alerts)) = members.get_mut("alerts") {
                    alerts.sort_by_key(|it| it["fingerprint"].to_string());
                }
            }
            Value::String(text) => {
                if let Ok(time) = text.parse::<Timestamp>() {
                    *value = (time.duration_since(Timestamp::now()).as_hours() != 0)
                        .then_some(time.as_millisecond())
                        .map_or(json!("about now"), Value::from);
                }
            }
            _ => {}
        }
    }
}

/// Returns the answer of both. Alertmanager groups and inhibits in the background.
#[track_caller]
fn compare(sides: &mut [Side; 2], request: &str, body: Value) -> (u16, Value) {
    let mut answers = <[(u16, Value); 2]>::default();
    poll(TIME_MAX, || {
        answers = sides.each_mut().map(|side| side.ask(request, &body));
        (answers[0] == answers[1] || !request.starts_with("GET")).then_some(())
    });
    let [ours, theirs] = answers;
    assert!(
        ours == theirs,
        "{request} {body}\n{} {}\n{} {}",
        ours.0,
        ours.1,
        theirs.0,
        theirs.1
    );
    ours
}

fn in_hours(hours: i64) -> String {
    let time = Timestamp::now() + SignedDuration::from_hours(hours);
    time.strftime("%FT%T.5Z").to_string()
}

#[rustfmt::skip]
fn post_alerts(sides: &mut [Side; 2]) {
    let slow = |shop| json!({ "alertname": "Slow", "shop": shop, "severity": "ticket" });
    let year_1 = "0001-01-01T00:00:00Z";
    for (status, alerts) in [
        (200, json!([])),
        (200, json!([
            { "labels": slow("amber"), "startsAt": "2024-01-01T12:00:00.123456789+02:00" },
            { "labels": slow("elm"), "startsAt": year_1, "endsAt": year_1, "annotations": null },
            { "labels": slow("fir"), "startsAt": in_hours(-5), "endsAt": in_hours(5) },
            { "labels": slow("oak"), "endsAt": in_hours(-2) },
            { "labels": { "alertname": "Down", "shop": "amber", "severity": "page", "team": "" } },
            { "labels": { "alertname": "Full", "team": "db" }, "annotations": { "a": "ü\n\"" } },
            { "labels": { "alertname": "Hot", "team": "lab", "alert": "other" },
              "generatorURL": "http://a.example/?b=(c)", "more": 1,
              "startsAt": in_hours(-9), "endsAt": in_hours(9) },
        ])),
        (200, json!([{ "labels": slow("amber"), "annotations": { "summary": "newer" } }])),
        (200, json!([{ "labels": slow("fir"), "endsAt": in_hours(-2) }])),
        (200, json!([{ "labels": { "alertname": "Hot", "team": "lab", "alert": "other" },
                       "generatorURL": "http://b.example/?b=(c)" }])),
        (400, json!([{ "labels": {} }, { "labels": slow("ash") }])),
        (400, json!([{ "labels": slow("yew"), "startsAt": in_hours(3), "endsAt": in_hours(2) }])),
        (400, json!([{ "labels": slow("yew"), "startsAt": "soon" }])),
        (400, json!([{ "labels": { "shop": 1 } }])),
        (400, json!({ "labels": slow("yew") })),
    ] {
        assert_eq!(compare(sides, "POST /api/v2/alerts", alerts).0, status);
    }
}

fn post_silences(sides: &mut [Side; 2]) {
    let foreign = "7d8eb77e-00f9-4e0e-9f20-047695569296";
    for (id, (name, operator, value), from, until, status) in [
        ("", ("shop", "=~", "e.+"), -2, 3, 200),
        ("", ("alertname", "=", "Slow"), 4, 5, 200),
        ("#1", ("alertname", "=", "Slow"), 5, 6, 200),
        ("#0", ("shop", "=~", r#"elm|\d"{1,2}"#), 0, 7, 200),
        ("", ("team", "!=", "db"), 2, 8, 200),
        ("", ("alert", "=", "other"), 0, 9, 200),
        (foreign, ("shop", "=", "a"), 0, 2, 404),
        ("", ("shop", "=~", ".*"), 0, 2, 400),
        ("", ("shop", "=~", "("), 0, 2, 400),
        ("", ("", "=", "a"), 0, 2, 400),
        ("", ("shop", "=", "a"), 3, 2, 400),
        ("", ("shop", "=", "a"), -3, -2, 400),
    ] {
        let (is_regex, is_equal) = (operator.ends_with('~'), operator.starts_with('='));
        let matcher =
            json!({ "name": name, "value": value, "isRegex": is_regex, "isEqual": is_equal });
        let silence = json!({
            "id": id, "startsAt": in_hours(from), "endsAt": in_hours(until),
            "matchers": [matcher],
            "createdBy": "mara", "comment": "moving",
        });
        assert_eq!(compare(sides, "POST /api/v2/silences", silence).0, status);
    }
    for id in ["#0", "#3"] {
        for method in ["DELETE", "GET"] {
            let request = format!("{method} /api/v2/silence/{id}");
            assert_eq!(compare(sides, &request, Value::Null).0, 200);
        }
    }
    assert_eq!(
        compare(
            sides,
            &format!("GET /api/v2/silence/{foreign}"),
            Value::Null
        )
        .0,
        404
    );
}

#[test]
fn a_broker_answers_as_an_alertmanager_does() {
    let (Some(setup), Some(package)) = (Setup::new("30m"), Alertmanager::fetch()) else {
        return;
    };
    let Some(alertmanager) = package.start(&setup.config) else {
        return;
    };
    let broker = setup.broker("alerts-same-answers");
    poll(TIME_MAX, || {
        alertmanager.call("GET", "/-/ready", &Value::Null)
    })
    .expect("it starts");
    let addresses = [
        broker.http_address(),
        ([127, 0, 0, 1], alertmanager.port).into(),
    ];
    let mut sides = addresses.map(|address| Side {
        address,
        ids: Vec::new(),
    });
    post_alerts(&mut sides);
    post_silences(&mut sides);
    for (route, count) in [
        ("alerts", 6),
        ("alerts/groups", 6),
        ("silences", 5),
        ("receivers", 3),
    ] {
        let answers = FILTERS.map(|filter| match (route, filter) {
            // Alertmanager 0.25 ignores this.
            ("silences", "active=false") => Value::Null,
            _ => {
                compare(
                    &mut sides,
                    &format!("GET /api/v2/{route}?{filter}"),
                    Value::Null,
                )
                .1
            }
        });
        assert_eq!(answers[0].as_array().map(Vec::len), Some(count), "{route}");
    }
    let amtool = |line| addresses.map(|address| amtool(&package.program, address, line));
    assert_eq!(amtool("config routes test team=db"), ["db,nobody"; 2]);
    let [shown, _] = amtool("config show");
    assert!(
        shown.contains("nobody") && !shown.contains("hush"),
        "{shown}"
    );
}
