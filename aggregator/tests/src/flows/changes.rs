//! Changes to a running flow. Refused declarations are in `testdata/flows/errors.txt`.

use streamgauge_catalog::change::{Change, check_change};
use streamgauge_catalog::check::compile;

#[test]
fn a_running_flow_keeps_its_meaning() {
    let text = "topic: t\nfrom: { topic: s }\njoin: [{ topic: o, on: k = o.k, within: 1m }]\nwhere: n > 1\n\
                pattern: { by: [k], sequence: [a: x], within: 2m }\nselect: [v]";
    let change = |old: &str, new: &str| {
        check_change(
            &compile("t", text).unwrap(),
            &compile("t", text.replace(old, new)).unwrap(),
        )
    };
    assert_eq!(change("n > 1", "n>1"), Change::None);
    for (old, new, part) in [
        ("1m", "3m", "join"),
        ("o.k", "o.j", "join"),
        ("> 1", "> 2", "where"),
        ("a:", "a+:", "pattern"),
        ("[v]", "[w]", "select"),
    ] {
        assert_eq!(
            change(old, new),
            Change::NeedsFreshState(vec![part.to_owned()])
        );
    }
}
