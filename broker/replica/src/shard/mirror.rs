//! The parts of a mirror that the rest of the broker sees. The crate `links` fills mirrors.

use tokio::time::Instant;

/// The end of a mirrored partition on its source cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceEnd {
    /// The source's high watermark.
    pub offset: i64,
    /// All records that the source had acknowledged at this time are below `offset`.
    pub at: Instant,
}

/// The error message for a write to a mirror.
pub fn read_only(topic: &str, link: &str) -> String {
    format!(
        "topic '{topic}' is a read-only mirror of link '{link}'; use the source cluster, or run: \
         streamgauge link promote {topic}"
    )
}
