//! Bounds the memory of all ingest requests. A request waits if no memory is available. To avoid
//! deadlock, no request waits for a pool from which it already holds memory:
//!
//! No request waits for a pool of which it holds a part:
//! - **Bodies** have a pool for those up to 1 MiB and one for larger ones, so that slow uploads do
//!   not hold up the usual requests. A body of unknown length moves up as it grows. The smallest
//!   ones need no pool, as the number of connections bounds them.
//! - **Conversions** reserve for the decompressed body and its batches. The first attempt reserves
//!   an estimate, and a second one the maximum. What the batches take is held until their commit.
//!   They reserve the same of the broker's working memory, and their body and thread too. They wait
//!   for that last.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::EXPECT;
use hyper::{HeaderMap, StatusCode};
use streamgauge_config::ingest::IngestConfig;
use streamgauge_ingest::otlp::Rejected;
use streamgauge_ingest::prometheus::Accepted;
use streamgauge_ingest::{Batches, EXPANSION_MAX, Error, detect_codec};
use streamgauge_protocol::memory::{BUDGET, Shortage, check_allocatable};
use streamgauge_replica::shard::event::Held;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::super::REQUEST_TIME_MAX;
use super::response::Rejection;

/// The pools count in units of this many bytes.
const UNIT_BYTES: usize = 1024;
/// The time limit for receiving a whole body. No pause in it may exceed [`REQUEST_TIME_MAX`].
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(120);
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);
/// The memory reserved for a conversion thread's stack and codec state.
const THREAD_BYTES: usize = 4 << 20;
/// The lower bound for the estimated size of a decompressed body.
const ESTIMATE_BYTES_MIN: usize = 1 << 20;
const SMALL_BODY_BYTES: usize = 16 << 10;
const MEDIUM_BODY_BYTES: usize = 1 << 20;

pub(super) struct Converted {
    pub batches: Batches,
    /// The hash of the body, set only if an identical body can be assumed to be a retry.
    pub hash: Option<u64>,
    /// The OTLP items or remote write samples that were rejected.
    pub rejected: Option<Rejected>,
    /// The counts of accepted data. Only remote write sets them.
    pub accepted: Accepted,
}

pub(super) struct Memory {
    body_bytes_max: usize,
    decompressed_bytes_max: usize,
    medium_bodies: Arc<Semaphore>,
    large_bodies: Arc<Semaphore>,
    conversions: Arc<Semaphore>,
    /// Limits concurrent conversions. They are CPU-bound, so more threads than cores do not help.
    threads: Arc<Semaphore>,
}

/// A request body that has not been read yet.
pub(super) struct Upload {
    body: Incoming,
    /// Whether the client waits for `100 Continue`, which the first read sends.
    is_withheld: bool,
    /// Bytes that were received with the prefix, but not consumed yet.
    ahead: Bytes,
    /// The length of the rest of the body, as declared by its gRPC prefix.
    length: Option<usize>,
}

pub(super) struct Received {
    pub bytes: Vec<u8>,
    _reserved: Option<OwnedSemaphorePermit>,
}

impl Upload {
    pub fn new(headers: &HeaderMap, body: Incoming) -> Upload {
        let is_withheld = headers.contains_key(EXPECT);
        Upload {
            body,
            is_withheld,
            ahead: Bytes::new(),
            length: None,
        }
    }

    /// Consumes and returns the first `BYTES` bytes, or `None` if the body is shorter.
    pub async fn prefix<const BYTES: usize>(&mut self) -> Result<Option<[u8; BYTES]>, Rejection> {
        let (mut prefix, deadline) = ([0; BYTES], Instant::now() + REQUEST_TIME_MAX);
        for byte in &mut prefix {
            let Some(mut data) = self.next(deadline).await? else {
                return Ok(None);
            };
            *byte = data.get_u8();
            self.ahead = data;
        }
        Ok(Some(prefix))
    }

    /// Requires the rest of the body to have this length.
    pub fn declare_length(&mut self, bytes: usize) {
        self.length = Some(bytes);
    }

    /// Returns the next non-empty chunk of the body, or `None` at its end.
    async fn next(&mut self, deadline: Instant) -> Result<Option<Bytes>, Rejection> {
        self.is_withheld = false;
        let deadline = deadline.min(Instant::now() + REQUEST_TIME_MAX);
        let mut data = std::mem::take(&mut self.ahead);
        while data.is_empty() {
            let frame = timeout_at(deadline, self.body.frame()).await.map_err(|_| {
                let reason = "the body took too long to arrive";
                Rejection::new(StatusCode::REQUEST_TIMEOUT, reason)
            })?;
            let Some(frame) = frame else {
                return Ok(None);
            };
            let frame = frame.map_err(|_| Rejection::invalid("the body is cut off"))?;
            data = frame.into_data().unwrap_or_default();
        }
        Ok(Some(data))
    }

    /// Drains a rejected body, because most clients read no response until they have sent it all.
    pub async fn discard(self) {
        self.discard_within(DISCARD_TIME_MAX).await;
    }

    /// Drains a rejected body. After a 503, the sender gets the full upload time, since it would
    /// otherwise miss the response that makes it retry.
    pub async fn discard_after(self, rejection: &Rejection) {
        match rejection.status {
            StatusCode::SERVICE_UNAVAILABLE => self.discard_within(UPLOAD_TIME_MAX).await,
            _ => self.discard().await,
        }
    }

    async fn discard_within(mut self, time_max: Duration) {
        let reading = async {
            while let Ok(Some(Ok(_))) = timeout(DISCARD_TIME_MAX, self.body.frame()).await {}
        };
        if !self.is_withheld {
            drop(timeout(time_max, reading).await);
        }
    }
}

impl Memory {
    pub fn new(config: &IngestConfig) -> Memory {
        let pool = |bytes| Arc::new(Semaphore::new(units(bytes) as usize));
        let (largest, share) = (config.body_bytes_max, BUDGET.limit() / 16);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Memory {
            body_bytes_max: config.body_bytes_max,
            decompressed_bytes_max: config.decompressed_bytes_max,
            medium_bodies: pool(largest.min(share)),
            large_bodies: pool((2 * share).clamp(largest, 2 * largest)),
            threads: Arc::new(Semaphore::new((cores + 1).min(share / THREAD_BYTES + 1))),
            // Add headroom, so that the largest conversion fits while batches await their commit.
            conversions: pool((EXPANSION_MAX + 2) * config.decompressed_bytes_max),
        }
    }

    pub async fn receive(&self, upload: &mut Upload) -> Result<Received, Rejection> {
        let hinted = usize::try_from(upload.body.size_hint().lower()).unwrap_or(usize::MAX);
        let declared = upload.length.unwrap_or(hinted);
        self.check_size(declared)?;
        let (mut bytes, mut reserved) = (Vec::new(), None);
        let deadline = Instant::now() + UPLOAD_TIME_MAX;
        let mismatch = || {
            let reason =
                format!("the body is not one message of {declared} bytes, as its prefix says");
            Rejection::invalid(reason)
        };
        while let Some(data) = upload.next(deadline).await? {
            let length = bytes.len() + data.len();
            if upload.length.is_some() && length > declared {
                return Err(mismatch());
            }
            self.check_size(length)?;
            if length > bytes.capacity() {
                let (class_bytes, pool) = match length.max(declared) {
                    ..=SMALL_BODY_BYTES => (SMALL_BODY_BYTES, None),
                    size if size <= MEDIUM_BODY_BYTES => {
                        (MEDIUM_BODY_BYTES, Some(&self.medium_bodies))
                    }
                    _ => (usize::MAX, Some(&self.large_bodies)),
                };
                let capacity = match length <= declared {
                    true => declared,
                    false => class_bytes.min(self.body_bytes_max),
                };
                if let Some(pool) = pool {
                    reserved = Some(reserve(pool, capacity).await?);
                }
                let allocated = bytes.try_reserve_exact(capacity - bytes.len());
                allocated.map_err(|_| lacking(Shortage::Exhausted { bytes: capacity }))?;
            }
            bytes.extend_from_slice(&data);
        }
        if upload.length.is_some() && bytes.len() < declared {
            return Err(mismatch());
        }
        Ok(Received {
            bytes,
            _reserved: reserved,
        })
    }

    fn check_size(&self, bytes: usize) -> Result<(), Rejection> {
        if bytes <= self.body_bytes_max {
            return Ok(());
        }
        let reason = format!(
            "the body is larger than streamgauge.ingest.body.max.bytes ({}); split it, or use \
             streamgauge produce",
            self.body_bytes_max
        );
        Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, reason))
    }

    /// Converts a body on a blocking thread. `convert` is passed the size limit for the
    /// decompressed body. Returns the batches and their memory reservation.
    pub async fn convert(
        &self,
        body: &Arc<Received>,
        is_compressed: bool,
        convert: impl Fn(&[u8], usize) -> Result<Converted, Error> + Send + Sync + 'static,
    ) -> Result<(Converted, Held), Rejection> {
        let convert = Arc::new(convert);
        let is_compressed = is_compressed || detect_codec(&body.bytes).is_some();
        let ratio = if is_compressed { 32 } else { 4 };
        let estimate = (ratio * body.bytes.len()).max(ESTIMATE_BYTES_MIN);
        let fixed_bytes = body.bytes.len() + THREAD_BYTES;
        let affordable =
            BUDGET.reservation_bytes_max().saturating_sub(fixed_bytes) / (EXPANSION_MAX + 1);
        let limit_max = self.decompressed_bytes_max.min(affordable);
        let mut limit = estimate.min(limit_max);
        loop {
            let bytes = (EXPANSION_MAX + 1) * limit;
            let reserved = reserve(&self.conversions, bytes).await?;
            // Large conversions take no thread permit: the memory budget already limits their
            // number, and they may wait a long time for it.
            let is_small = bytes + fixed_bytes <= BUDGET.limit() / 8;
            let thread = reserve(&self.threads, usize::from(is_small)).await?;
            let working = timeout(REQUEST_TIME_MAX, BUDGET.reserve(bytes + fixed_bytes)).await;
            let working = working.unwrap_or_else(|_| Err(BUDGET.busy(bytes)));
            let working = working.and_then(|it| check_allocatable(limit).map(|()| it));
            let reserved = (reserved, working.map_err(lacking)?);
            // Move the reservations into the thread, which keeps running if the client disconnects.
            let (body, convert) = (Arc::clone(body), Arc::clone(&convert));
            let converting = spawn_blocking(move || {
                let _thread = thread;
                (convert(&body.bytes, limit), reserved)
            });
            let failed = |_| Rejection::new(StatusCode::INTERNAL_SERVER_ERROR, "internal error");
            let (converted, (mut reserved, mut working)) = converting.await.map_err(failed)?;
            match converted {
                Ok(converted) => {
                    let kept = reserved.split(units(converted.batches.bytes) as usize);
                    working.shrink_to(converted.batches.bytes);
                    let held = Arc::new((kept.unwrap_or(reserved), working));
                    return Ok((converted, held));
                }
                Err(Error::Decompressed { .. } | Error::Expanded { .. })
                    if limit < self.decompressed_bytes_max =>
                {
                    if limit == limit_max {
                        let needed = (EXPANSION_MAX + 1) * self.decompressed_bytes_max;
                        return Err(lacking(BUDGET.too_large(needed)));
                    }
                    limit = limit_max;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

async fn reserve(pool: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, Rejection> {
    let reserving = Arc::clone(pool).acquire_many_owned(units(bytes));
    match timeout(REQUEST_TIME_MAX, reserving).await {
        Ok(Ok(reserved)) => Ok(reserved),
        _ => Err(Rejection::unavailable(
            "other requests that write records hold all memory; nothing was written, so retry",
        )),
    }
}

/// Reports a memory shortage as 503, which senders retry. After 400 or 413 they drop records.
pub(super) fn lacking(shortage: impl std::fmt::Display) -> Rejection {
    Rejection::unavailable(format!("nothing was written: {shortage}"))
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX)
}
