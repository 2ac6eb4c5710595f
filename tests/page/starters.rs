//! From the empty overview to a dashboard, and from a span to its trace (`starters.mjs`).

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge};
use streamgauge_tests::fetch::{chromium, node_modules};

use super::visit;

#[test]
fn the_empty_overview_applies_a_starter_and_a_cell_leads_to_its_records() {
    if only_streamgauge("the page") {
        return;
    }
    let (Some(browser), Some(modules)) = (chromium(), node_modules()) else {
        return;
    };
    let broker = Broker::start_with(
        "page-starters",
        &["http.listeners=127.0.0.1:0", NO_DISK_ALERT],
    );
    visit(
        "starters",
        &format!("http://{}/", broker.http_address()),
        &browser,
        &modules,
    );
}
