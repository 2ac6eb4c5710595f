//! Batches are decompressed through `Pieces`, which draws on the working memory budget.

use crate::{files, read, root};

/// The files that decompress by themselves, each with what bounds their memory.
const EXCEPTIONS: [(&str, &str); 16] = [
    ("aggregator/batch/src/adhoc/scan.rs", "uncompressed"),
    (
        "aggregator/formats/src/decode/columns.rs",
        "the jobs' chunks",
    ),
    (
        "aggregator/stream/src/combine/mod.rs",
        "8 MiB for each thread",
    ),
    (
        "aggregator/stream/src/combine/pre_aggregate.rs",
        "uncompressed",
    ),
    ("aggregator/stream/src/merge/budget.rs", "an internal topic"),
    (
        "aggregator/stream/src/merge/exchange/mod.rs",
        "an internal topic",
    ),
    (
        "aggregator/stream/src/merge/lookahead.rs",
        "an internal topic",
    ),
    ("aggregator/stream/src/merge/mod.rs", "an internal topic"),
    (
        "broker/cluster/src/controller/applier/read.rs",
        "the metadata log",
    ),
    (
        "broker/coordinators/src/coordinator/batch.rs",
        "an internal topic",
    ),
    ("broker/files/src/rows/avro.rs", "256 MiB, only in commands"),
    ("broker/ingest/src/lib.rs", "the caller reserves"),
    ("broker/jobs/src/state/internal.rs", "an internal topic"),
    ("broker/links/src/alert.rs", "an internal topic"),
    ("broker/server/src/api/telemetry.rs", "telemetry.max.bytes"),
    ("broker/src/recover/metadata.rs", "the metadata log"),
];

#[test]
fn nothing_else_decompresses_outside_the_budget() {
    let mut found = Vec::new();
    for folder in ["aggregator", "broker", "storage/src"] {
        for file in files(&root().join(folder), "rs") {
            let name = file.strip_prefix(root()).unwrap().display().to_string();
            let source = read(&file);
            let code = source.split("mod tests {").next().unwrap_or_default();
            let calls = ["BatchRecords::open(", " decompress(", "::decompress("];
            if !name.contains("test") && calls.iter().any(|call| code.contains(call)) {
                found.push(name);
            }
        }
    }
    found.sort();
    assert_eq!(found, EXCEPTIONS.map(|(file, _)| file), "use batch::Pieces");
}
