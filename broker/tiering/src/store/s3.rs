//! Connects `object_store` to S3, with the broker's own TLS and its cryptography library.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, RetryConfig};
use ring::{digest, hmac};
use streamgauge_config::remote::{Credentials, S3Config};
use streamgauge_config::security::{Store, Stores};
use streamgauge_transport::tls::Trust;
use streamgauge_transport::tls::http::{Client, Proxy};

use super::credentials::{Variables, with_credentials};
use super::http::Pool;
use super::{REQUEST_TIME_MAX, describe, describe_get, within};

pub async fn builder(config: &S3Config, variables: &Variables) -> Result<AmazonS3Builder, String> {
    let trust = match config.trust_store.clone() {
        None => Trust::System,
        Some(file) => {
            let stores = Stores {
                trusted: Some(Store::File(file)),
                ..Stores::default()
            };
            super::blocking(move || Trust::of(&stores)).await??
        }
    };
    let is_plain = (config.endpoint.as_ref()).is_some_and(|url| url.starts_with("http://"));
    let proxy = Proxy::None;
    let asks_sts = matches!(config.credentials, Credentials::WebIdentity);
    let client = Client { trust, proxy }
        .pooled(!is_plain || asks_sts)
        .await?;
    // Retry only briefly, since the callers retry too, and report the failure in the meantime.
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&config.bucket)
        .with_region(&config.region)
        .with_allow_http(is_plain)
        .with_virtual_hosted_style_request(config.is_virtual_hosted)
        .with_retry(retry)
        .with_crypto_provider(Arc::new(Ring))
        .with_http_connector(Pool(client));
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(match config.is_virtual_hosted {
            true => endpoint.replacen("://", &format!("://{}.", config.bucket), 1),
            false => endpoint.clone(),
        });
    }
    if let Some(key_id) = &config.kms_key_id {
        builder = builder.with_sse_kms_encryption(key_id);
    }
    if !config.signs_payload {
        // Send a CRC instead of signing the payload: SHA-256 takes far more CPU, here and on the
        // server.
        builder = builder
            .with_unsigned_payload(true)
            .with_checksum_algorithm(Checksum::CRC64NVME);
    }
    with_credentials(builder, &config.credentials, variables)
}

/// See [`super::Store::get_run`].
pub async fn get_run(
    store: &dyn ObjectStore,
    name: &str,
    ranges: &[Range<u64>],
) -> Result<Vec<Bytes>, String> {
    let Some((first, last)) = ranges.first().zip(ranges.last()) else {
        return Ok(Vec::new());
    };
    let options = GetOptions::new().with_range(Some(first.start..last.end));
    let response = within(REQUEST_TIME_MAX, store.get_opts(&Path::from(name), options)).await?;
    let body = response
        .map_err(|error| describe_get(name, error))?
        .into_stream();
    split(body, ranges).await
}

/// Splits a response body into one buffer per range, copying each byte once. If the body ends
/// early, the last buffers are too short.
async fn split(
    body: BoxStream<'static, Result<Bytes, Error>>,
    ranges: &[Range<u64>],
) -> Result<Vec<Bytes>, String> {
    let mut body = body.fuse();
    let (mut parts, mut unread) = (Vec::with_capacity(ranges.len()), Bytes::new());
    for range in ranges {
        let size = (range.end - range.start) as usize;
        let mut part = Vec::with_capacity(size);
        while part.len() < size {
            if unread.is_empty() {
                let Some(next) = within(REQUEST_TIME_MAX, body.next()).await? else {
                    break;
                };
                unread = next.map_err(describe)?;
            }
            let count = unread.len().min(size - part.len());
            part.extend_from_slice(&unread.split_to(count));
        }
        parts.push(Bytes::from(part));
    }
    // Read the body to its end, or the connection is not returned to the pool.
    drop(within(REQUEST_TIME_MAX, body.next()).await);
    Ok(parts)
}

#[derive(Debug)]
struct Ring;

/// A running digest or HMAC, and its result.
struct Sum<C>(C, Vec<u8>);

impl CryptoProvider for Ring {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>, Error> {
        check_sha256(&algorithm)?;
        let context = digest::Context::new(&digest::SHA256);
        Ok(Box::new(Sum(context, Vec::new())))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, key: &[u8]) -> Result<Box<dyn HmacContext>, Error> {
        check_sha256(&algorithm)?;
        let context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        Ok(Box::new(Sum(context, Vec::new())))
    }

    fn sign(&self, algorithm: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>, Error> {
        let source = format!("S3 needs no signatures with {algorithm:?}").into();
        Err(Error::NotSupported { source })
    }
}

fn check_sha256(algorithm: &DigestAlgorithm) -> Result<(), Error> {
    match algorithm {
        DigestAlgorithm::Sha256 => Ok(()),
        other => Err(Error::NotSupported {
            source: format!("the digest {other:?}").into(),
        }),
    }
}

impl DigestContext for Sum<digest::Context> {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(&mut self) -> Result<&[u8], Error> {
        self.1 = self.0.clone().finish().as_ref().to_vec();
        Ok(&self.1)
    }
}

impl HmacContext for Sum<hmac::Context> {
    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }

    fn finish(&mut self) -> Result<&[u8], Error> {
        self.1 = self.0.clone().sign().as_ref().to_vec();
        Ok(&self.1)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn a_body_is_split_at_the_ranges_however_it_arrives() {
        let content = b"0123456789";
        for size in 1..=content.len() {
            let pieces = content.chunks(size).map(Bytes::copy_from_slice);
            let pieces = Vec::from_iter(pieces.map(Ok::<_, Error>));
            let body = stream::iter(pieces).boxed();
            let parts = split(body, &[5..8, 8..9, 9..13, 13..20, 20..21]).await;
            assert_eq!(parts.unwrap(), ["012", "3", "4567", "89", ""]);
        }
    }
}
