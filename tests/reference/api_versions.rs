//! The table of `kafka-compatibility.md`, from the protocol's API table.

use streamgauge_protocol::versions::{APIS, Api};

use crate::markdown::table;
use crate::page;

#[test]
fn the_page_matches_the_api_table() {
    let rows = APIS.iter().filter(|api| api.is_advertised).map(row);
    let apis = table(["Key", "API", "Versions"], rows);
    page::check("kafka-compatibility.md", &[("api-versions", apis)]);
}

fn row(api: &Api) -> [String; 3] {
    let mut versions = match api.min == api.max {
        true => api.min.to_string(),
        false => format!("{} to {}", api.min, api.max),
    };
    if api.advertised_min != api.min {
        versions += &format!(" (advertised from {})", api.advertised_min);
    }
    [api.key.to_string(), api.name.to_owned(), versions]
}
