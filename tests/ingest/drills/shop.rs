//! A shop that stops after a week of trade, and comes back with failing payments.

use serde_json::json;
use streamgauge_tests::broker::only_streamgauge;

use super::*;

const ORDERS_PER_MINUTE: i64 = 12;

#[test]
fn a_silent_shop_missing_orders_and_failed_payments_alert_and_its_nights_do_not() {
    if only_streamgauge("jobs") {
        return;
    }
    let mut drill = Drill::start("shop");
    let address = drill.broker.http_address();
    let send = |topic: &str, records: String| {
        let (status, answer) = post(address, &format!("/topics/{topic}"), &[], records);
        assert_eq!(status, 200, "{answer:?}");
    };
    let last = steady_times().last().unwrap().as_second() / 60;
    let mut count = 0;
    for day in (0..9).rev() {
        // Each night lasts from twelve to six hours before the present time of day.
        let ages = (0..1440).rev().filter(|age| !(360..720).contains(age));
        let orders = ages.flat_map(|age| (0..ORDERS_PER_MINUTE).map(move |it| (age, it)));
        let orders = orders.map(|(age, second)| {
            let time = (last - day * 1440 - age) * 60 + second;
            let time = jiff::Timestamp::from_second(time).unwrap();
            count += 1;
            format!(
                r#"{{"time":"{time}","id":"{count}","country":"DE","amount":2,"status":"paid"}}"#
            ) + "\n"
        });
        send("orders", orders.collect());
    }
    let view = |time| format!(r#"{{"time":"{time}","visitor":"v1","page":"/"}}"#) + "\n";
    send("views", steady_times().map(view).collect());
    let firing =
        |topic: &str| format!("SELECT count(*) AS n FROM \"{topic}\" WHERE state = 'firing'");
    drill.await_rows(&firing("shop-activity-alerts"), |it| it[0]["n"] != 0);

    let run_sender = |drill: &Drill, changes: &[(&str, &str)]| {
        let mut command = Command::new("sh");
        command.args([
            "-c",
            &drill.settings("send.sh", changes),
            "send.sh",
            &address.to_string(),
        ]);
        run(command, TIME_MAX).expect_success("send.sh");
    };
    run_sender(&drill, &[]);
    drill.broker.kill();
    drill.broker.restart();
    // At least half of them are in one minute.
    let failed = [("paid", "failed"), ("A-$now", "A-$$"), ("NL", "BE")];
    (0..10).for_each(|_| run_sender(&drill, &failed));

    drill.expect_rows(
        "SELECT country, sum(orders) AS orders, sum(failed) AS failed, sum(revenue) AS revenue \
         FROM \"shop-sales\" GROUP BY country ORDER BY country",
        &json!([
            { "country": "BE", "orders": 0, "failed": 10, "revenue": null },
            { "country": "DE", "orders": count, "failed": 0, "revenue": 2 * count },
            { "country": "NL", "orders": 1, "failed": 0, "revenue": 19.9 },
        ]),
    );
    drill.expect_alerts(&["ShopSilent", "FewerOrdersThanUsual", "PaymentsFail"]);
    drill.expect_rows(
        "SELECT count(DISTINCT fired_at) AS n FROM \"shop-sales-alerts\" \
         WHERE alert = 'FewerOrdersThanUsual'",
        &json!([{ "n": 1 }]),
    );
}
