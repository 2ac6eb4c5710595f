//! Prometheus' remote write 1.0 and 2.0, as one record per sample in the shape of an OTLP point.
//!
//! The diagram shows the protobuf field numbers. In 2.0, each string is an index into the request's
//! symbol table.
//!
//! ```text
//! 1.0 request  1 series… │ 3 metadata…
//!       series 1 Label… │ 2 Sample… │ 3 Exemplar… │ 4 Histogram…
//! 2.0 request  4 symbol… │ 5 series…
//!       series 1 label refs │ 2 Sample… │ 3 Histogram… │ 4 Exemplar… │ 5 Metadata │ 6 start time
//! ```
//!
//! An invalid sample is rejected alone, and invalid labels reject the samples of their series. The
//! whole request fails only if it is not protobuf, or exceeds a limit of requests. Exemplars and
//! the metadata of 1.0, which arrives apart from the samples, are accepted and not stored.

mod histogram;
mod series;
mod writer;

#[cfg(test)]
mod tests;

use crate::batches::Batcher;
use crate::error::{Error, Fault};
use crate::otlp::Rejected;
use crate::otlp::wire::{Fields, Malformed, Value};
use series::Series;
use writer::Writer;

/// The version of the protocol, which the request's `Content-Type` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// `prometheus.WriteRequest`
    V1,
    /// `io.prometheus.write.v2.Request`
    V2,
}

/// The parts of a request that were accepted, for the `X-Prometheus-Remote-Write-*-Written`
/// response headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accepted {
    pub samples: usize,
    pub histograms: usize,
    pub exemplars: usize,
}

const SYMBOL: u32 = 4;

impl Version {
    /// The number of the request's series field. The other version does not use that number.
    fn series_field(self) -> u32 {
        match self {
            Version::V1 => 1,
            Version::V2 => 5,
        }
    }
}

/// Adds a record for each valid sample of a decompressed request.
pub(crate) fn read(
    request: &[u8],
    version: Version,
    batcher: &mut Batcher<'_>,
) -> Result<(Accepted, Option<Rejected>), Error> {
    read_series(request, version, batcher).map_err(|fault| match fault {
        Fault::Item(error) | Fault::Request(error) => error,
        Fault::Malformed => {
            Error::Invalid("the body is not a remote write request in protobuf".to_owned())
        }
    })
}

fn read_series(
    request: &[u8],
    version: Version,
    batcher: &mut Batcher<'_>,
) -> Result<(Accepted, Option<Rejected>), Fault> {
    let symbols = match version {
        Version::V1 => Vec::new(),
        Version::V2 => symbols(request, batcher)?,
    };
    let (mut series, mut writer) = (Series::new(version), Writer::new(batcher));
    for field in Fields(request) {
        let (number, value) = field?;
        if number == version.series_field() {
            series.read(bytes(value)?, &symbols)?;
            writer.series(&mut series)?;
        } else if [Version::V1, Version::V2]
            .map(Version::series_field)
            .contains(&number)
        {
            return Err(Fault::Request(Error::Invalid(
                "the body has the other version of remote write; name its message in the \
                 parameter proto of Content-Type"
                    .to_owned(),
            )));
        }
    }
    Ok(writer.finish())
}

/// Reads the symbol table of a 2.0 request. The table takes up to eight times the bytes of its
/// symbols, so it counts towards the request's size limit.
fn symbols<'b>(request: &'b [u8], batcher: &mut Batcher<'_>) -> Result<Vec<&'b [u8]>, Fault> {
    let fields = || Fields(request).flatten().filter(|field| field.0 == SYMBOL);
    let count = fields().count();
    batcher.count_memory(count * size_of::<&[u8]>())?;
    let mut symbols = Vec::with_capacity(count);
    for (_, value) in fields() {
        symbols.push(bytes(value)?);
    }
    Ok(symbols)
}

fn bytes(value: Value<'_>) -> Result<&[u8], Malformed> {
    match value {
        Value::Bytes(bytes) => Ok(bytes),
        Value::Number(_) => Err(Malformed),
    }
}

fn number(value: Value<'_>) -> Result<u64, Malformed> {
    match value {
        Value::Number(number) => Ok(number),
        Value::Bytes(_) => Err(Malformed),
    }
}
