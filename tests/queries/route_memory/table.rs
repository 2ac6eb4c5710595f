//! Reads the routes from the `match` arms of the routers, so that a new one cannot be forgotten.

const API: &str = include_str!("../../../broker/web/src/monitoring/mod.rs");
const WORKBENCH: &str = include_str!("../../../broker/web/src/monitoring/workbench/mod.rs");
const PROMETHEUS: &str = include_str!("../../../broker/web/src/monitoring/prometheus/mod.rs");
const ALERTMANAGER: &str = include_str!("../../../broker/web/src/monitoring/alertmanager/mod.rs");
const REGISTRY: &str = include_str!("../../../broker/registry/src/api/mod.rs");
const FIXED_PATHS: [&str; 3] = [
    include_str!("../../../broker/web/src/http/mod.rs"),
    include_str!("../../../broker/web/src/http/connection.rs"),
    include_str!("../../../broker/web/src/http/ingest/route.rs"),
];
/// These are recognized by code other than an arm. `*` is any method, or any one segment.
const OTHERS: [&str; 7] = [
    "GET /",
    "GET /api/topics/*/results/stream",
    "POST /topics/*",
    "POST /topics/*/partitions/*",
    "GRPC /opentelemetry.proto.collector.logs.v1.LogsService/Export",
    "GRPC /opentelemetry.proto.collector.trace.v1.TraceService/Export",
    "GRPC /opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
];

pub fn routes() -> Vec<String> {
    let of_subject = REGISTRY
        .find("(\"POST\", []) =>")
        .expect("the routes of a subject");
    let (registry, subject) = REGISTRY.split_at(of_subject);
    let mut routes = Vec::from(OTHERS.map(str::to_owned));
    for (source, prefix) in [
        (API, ""),
        (WORKBENCH, "/api"),
        (PROMETHEUS, "/api/v1"),
        (ALERTMANAGER, "/api/v2"),
        (registry, ""),
        (subject, "/subjects/*"),
    ] {
        let found = Vec::from_iter(patterns(source).flat_map(|it| of_slices(it, prefix)));
        assert!(
            found.len() > 5,
            "the router of {prefix:?} has changed its form"
        );
        routes.extend(found);
    }
    for source in FIXED_PATHS {
        let texts = patterns(source).flat_map(|it| it.split('"').skip(1).step_by(2));
        let paths =
            texts.filter(|it| (it.starts_with('/') || it.contains("v1/")) && !it.ends_with('/'));
        let found = Vec::from_iter(paths.map(|it| format!("* /{}", it.trim_start_matches('/'))));
        assert!(!found.is_empty(), "a router has changed its form");
        routes.extend(found);
    }
    routes
}

fn patterns(source: &str) -> impl Iterator<Item = &str> {
    source
        .lines()
        .filter_map(|line| Some(line.trim().split_once(" =>")?.0))
}

/// The routes of a pattern such as `("GET", ["mode"] | ["mode", _])`.
fn of_slices(pattern: &str, prefix: &str) -> Vec<String> {
    let method = match pattern.split('"').collect::<Vec<_>>()[..] {
        // The arm leads to another router.
        _ if pattern.contains("..") => return Vec::new(),
        ["(", method, ..] => method,
        ["[", _, ..] => "*",
        _ => return Vec::new(),
    };
    let slices = pattern
        .split('[')
        .skip(1)
        .filter_map(|it| it.split(']').next());
    let route = |slice: &str| {
        let segments = slice
            .split_terminator(", ")
            .map(|segment| match segment.starts_with('"') {
                true => format!("/{}", segment.trim_matches('"')),
                false => "/*".to_owned(),
            });
        format!("{method} {prefix}{}", String::from_iter(segments))
    };
    slices.map(route).collect()
}

/// `request` is a method and a target.
pub fn is_of(request: &str, route: &str) -> bool {
    let [request, route] =
        [request.split('?').next().unwrap(), route].map(|it| Vec::from_iter(it.split([' ', '/'])));
    request.len() == route.len()
        && request
            .iter()
            .zip(route)
            .all(|(it, wanted)| wanted == "*" || *it == wanted)
}
