//! The static files of the web UI. They are embedded in the binary: nothing is loaded from
//! elsewhere, and there is no build step.

use std::sync::LazyLock;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};

use super::{Body, from_answer, respond_with};
use crate::monitoring::Problem;

struct Asset {
    path: &'static str,
    content: &'static [u8],
}

macro_rules! assets {
    ($($path:literal),* $(,)?) => {
        &[$(Asset {
            path: $path,
            content: include_bytes!(concat!("page/", $path)),
        }),*]
    };
}

/// Every file in the folder `page`. A test checks that the list is complete.
static ASSETS: &[Asset] = assets![
    "alerts.css",
    "app.js",
    "board.css",
    "chart.js",
    "colours.js",
    "csv.js",
    "dialog.js",
    "dom.js",
    "editor.js",
    "exact.js",
    "finder.js",
    "format.js",
    "gestures.js",
    "health.js",
    "index.html",
    "live.js",
    "losses.js",
    "mark.svg",
    "part.js",
    "request.js",
    "session.js",
    "spark.js",
    "sql.js",
    "stack.js",
    "state.js",
    "style.css",
    "times.js",
    "units.js",
    "vendor/uPlot.LICENSE.txt",
    "vendor/uPlot.esm.js",
    "vendor/uPlot.min.css",
    "views/alert-details.js",
    "views/alert-lanes.js",
    "views/alert-rule.js",
    "views/alerts.js",
    "views/apply.js",
    "views/board-editor.js",
    "views/board-text.js",
    "views/brokers.js",
    "views/chart-form.js",
    "views/charts.js",
    "views/dashboard.js",
    "views/declaration.js",
    "views/fields.js",
    "views/formats.js",
    "views/grid.js",
    "views/groups.js",
    "views/import.js",
    "views/jobs.js",
    "views/lines.js",
    "views/links.js",
    "views/list.js",
    "views/offsets.js",
    "views/outcome.js",
    "views/outside.js",
    "views/overview.js",
    "views/panel-csv.js",
    "views/panel.js",
    "views/plot.js",
    "views/query.js",
    "views/range-form.js",
    "views/record-tools.js",
    "views/records.js",
    "views/rows.js",
    "views/rule.js",
    "views/save.js",
    "views/silence-form.js",
    "views/silences.js",
    "views/source-query.js",
    "views/starters.js",
    "views/topic-partitions.js",
    "views/topic-settings.js",
    "views/topic-tools.js",
    "views/topics.js",
    "views/values.js",
    "views/variables.js",
    "views/window.js",
];

/// The `ETag` shared by all assets. Browsers revalidate a file on each use, and download it again
/// only after a broker upgrade.
static TAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = crc32fast::Hasher::new();
    for asset in ASSETS {
        hasher.update(asset.content);
    }
    format!("\"{:08x}\"", hasher.finalize())
});

pub(super) fn exists(path: &str) -> bool {
    find(path).is_some()
}

fn find(path: &str) -> Option<&'static Asset> {
    let name = match path.trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    // Vendored files are also served without their folder.
    let is_named =
        |asset: &&Asset| asset.path == name || asset.path.strip_prefix("vendor/") == Some(name);
    ASSETS.iter().find(is_named)
}

pub(super) fn respond(path: &str, headers: &HeaderMap) -> Response<Body> {
    let Some(asset) = find(path) else {
        return from_answer(Problem::not_found(format!("there is no page {path}")).into());
    };
    let known = headers.get(header::IF_NONE_MATCH);
    let is_known = known.is_some_and(|known| known.as_bytes() == TAG.as_bytes());
    let (status, content) = match is_known {
        true => (StatusCode::NOT_MODIFIED, Bytes::new()),
        false => (StatusCode::OK, Bytes::from_static(asset.content)),
    };
    let body = Full::new(content).boxed_unsync();
    let mut response = respond_with(status, content_type(asset.path), body);
    if let Ok(tag) = HeaderValue::from_str(&TAG) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, extension)| extension) {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        Some("json" | "webmanifest") => "application/json",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn files(directory: &Path, prefix: &str, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = format!("{prefix}{}", path.file_name().unwrap().to_str().unwrap());
            match path.is_dir() {
                true => files(&path, &format!("{name}/"), found),
                false => drop(found.insert(name)),
            }
        }
    }

    #[test]
    fn every_file_of_the_page_is_served_with_its_type() {
        let mut found = BTreeSet::new();
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http/page");
        files(&page, "", &mut found);
        let served: BTreeSet<String> = ASSETS.iter().map(|asset| asset.path.to_owned()).collect();
        assert_eq!(served, found);
        for name in served {
            assert_ne!(content_type(&name), "application/octet-stream", "{name}");
        }
    }
}
