//! Charts that can be read, zoomed and put on a wall (`charts.mjs`).

use streamgauge_tests::broker::{Broker, NO_DISK_ALERT};

use super::{ANY_PORT, browser};

#[test]
fn charts_keep_their_unit_add_up_zoom_and_fit_a_wall() {
    let Some(visit) = browser() else { return };
    let broker = Broker::start_with(
        "page-charts",
        &["num.partitions=1", ANY_PORT, NO_DISK_ALERT],
    );
    visit("charts", broker.http_address());
}
