//! Charges every API request to the working memory budget: its text, its processing and its
//! response. Queries and cached results reserve more as they grow.
//!
//! A request may wait for more memory while it holds these estimated reservations. They therefore
//! come from pools that cannot fill the budget, and every such wait has a timeout.

use std::sync::LazyLock;
use std::time::Duration;

use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage, attach};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Answer, ApiRequest, Problem};

/// Sizes up to this need no reservation, since the connection limit bounds their total.
const FREE_BYTES: usize = 64 << 10;
const WAIT_MAX: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The number of bytes that one permit of a pool represents.
const UNIT_BYTES: usize = 1 << 10;
/// The maximum ratio of a parsed JSON, YAML or SQL tree's size to that of its text.
const PARSED_PER_BYTE: usize = 200;
/// The estimated memory of an array or object in a parsed tree, excluding its values.
const CONTAINER_BYTES: usize = 640;
const VALUE_BYTES: usize = 80;
const PARAMETER_BYTES: usize = 128;
/// The most memory that a counted repetition in a regex, such as `a{9999}`, can compile to.
const REPETITION_BYTES: usize = 1 << 20;
/// A request with more counted repetitions than this waits until the process has memory to spare.
const UNCHECKED_REPETITIONS_MAX: usize = 8;
/// The free memory that compiling large regexes requires, on top of the usual headroom.
const REGEX_SPARE_BYTES: usize = 16 << 20;
const REQUEST_BYTES_MAX: usize = 128 << 20;

static TEXTS: LazyLock<Pool> = LazyLock::new(|| Pool::new(BUDGET.limit() / 16));
static READS: LazyLock<Pool> = LazyLock::new(|| Pool::new(BUDGET.limit() / 8));
/// The pool for large documents. Pools are FIFO, so in `READS` these would block the charts.
static DOCUMENTS: LazyLock<Pool> = LazyLock::new(|| Pool::new(BUDGET.limit() / DOCUMENTS_DIVISOR));
const DOCUMENTS_DIVISOR: usize = 4;
/// The pool for posted alerts, which must not queue behind reads or documents.
static ALERTS: LazyLock<Pool> = LazyLock::new(|| Pool::new(BUDGET.limit() / 16));
/// The copies of a body of posted alerts to reserve for: it is parsed, forwarded and logged.
const ALERT_COPIES: usize = 4;

struct Pool {
    units_max: u32,
    units: Semaphore,
}

pub(crate) struct Admitted {
    _units: Option<SemaphorePermit<'static>>,
    memory: Reservation,
}

impl Pool {
    fn new(bytes: usize) -> Pool {
        let units_max = u32::try_from(bytes / UNIT_BYTES)
            .unwrap_or(u32::MAX)
            .min(1 << 28);
        Pool {
            units_max,
            units: Semaphore::new(units_max as usize),
        }
    }

    /// Waits until `bytes` are reserved. A request that is larger than the pool runs alone, and
    /// reserves at most twice the pool's size.
    async fn admit(&'static self, bytes: usize) -> Result<Admitted, Problem> {
        if bytes <= FREE_BYTES {
            return Ok(Admitted {
                _units: None,
                memory: BUDGET.nothing(),
            });
        }
        let bytes = bytes
            .min(REQUEST_BYTES_MAX)
            .min(2 * UNIT_BYTES * self.units_max as usize);
        let units = ((bytes / UNIT_BYTES) as u32).min(self.units_max);
        let admitting = async {
            let _units = self.units.acquire_many(units).await.ok();
            let memory = BUDGET.reserve(bytes).await?;
            Ok(Admitted { _units, memory })
        };
        let admitted = timeout(WAIT_MAX, admitting).await;
        let admitted = admitted.unwrap_or_else(|_| Err(BUDGET.busy(bytes)));
        admitted.map_err(|shortage| Problem::unavailable(shortage.to_string()))
    }
}

/// Reserves memory for a request's body and parameters, before they are read.
pub(crate) async fn admit_text(bytes: usize, parameters: usize) -> Result<Admitted, Problem> {
    TEXTS.admit(text_bytes(bytes, parameters)).await
}

pub(crate) fn text_bytes(bytes: usize, parameters: usize) -> usize {
    2 * bytes + PARAMETER_BYTES * parameters
}

/// Estimates the size of a body's parsed tree. Fails if that exceeds the `DOCUMENTS` pool, since
/// the request would not fit even if it ran alone.
fn tree_bytes(body: &[u8]) -> Result<usize, Shortage> {
    let sizes = body.iter().map(|byte| match byte {
        b'[' | b'{' => CONTAINER_BYTES,
        b',' | b':' => VALUE_BYTES,
        _ => 0,
    });
    let (bytes, limit) = (sizes.sum::<usize>() * DOCUMENTS_DIVISOR, BUDGET.limit());
    match bytes > limit {
        true => Err(Shortage::TooLarge { bytes, limit }),
        false => Ok(bytes / DOCUMENTS_DIVISOR),
    }
}

/// Reserves the estimated memory for parsing and handling a request, waiting if necessary.
pub(crate) async fn admit(request: &ApiRequest) -> Result<Admitted, Problem> {
    let body = if request.is_upload() {
        &[]
    } else {
        &request.body[..]
    };
    let tree = tree_bytes(body).map_err(|it| Problem::unavailable(it.to_string()))?;
    if request.posts_alerts() {
        return ALERTS.admit(tree + ALERT_COPIES * body.len()).await;
    }
    let values = request.parameters.iter().map(|(_, value)| value.as_bytes());
    let texts = values.chain([body]);
    let pairs = texts.clone().flat_map(|text| text.windows(2));
    let repetitions = pairs.filter(|it| matches!(it, [b'{', b'0'..=b'9'])).count();
    let text_bytes: usize = texts.map(<[u8]>::len).sum();
    let parsed = text_bytes * PARSED_PER_BYTE + repetitions * REPETITION_BYTES;
    let path = Vec::from_iter(request.path.iter().map(String::as_str));
    let of_route = match path.as_slice() {
        // A page of results takes up to 8 MiB, and is copied into the response.
        ["api", "topics", _, "results"] | ["schemas"] | ["api", "v1", "rules"] => 12 << 20,
        ["api", "topics", _, "fields" | "configs" | "schema"] => 0,
        // These routes read logs or sort groups on separate threads.
        ["api", "topics", _, _, ..]
        | ["api", "dashboards" | "jobs", _, "variables" | "usual"]
        | ["api", "alerts" | "silences"]
        | ["api", "v1", "alerts"]
        | ["api", "v2", "alerts" | "silences" | "silence", ..]
        | ["api", "alerts", "history"] => 4 << 20,
        _ => 0,
    };
    let pool = if parsed > REPETITION_BYTES {
        &DOCUMENTS
    } else {
        &READS
    };
    let admitted = pool.admit(parsed + of_route).await?;
    if repetitions > UNCHECKED_REPETITIONS_MAX {
        wait_for_spare(REGEX_SPARE_BYTES).await?;
    }
    Ok(admitted)
}

/// Waits until the process really has `bytes` to spare. The budget grants a lone reservation even
/// close to the process's limit, and compiling a regex cannot fail for lack of memory: it aborts.
/// Idle threads return their freed memory within `WAIT_MAX`.
async fn wait_for_spare(bytes: usize) -> Result<(), Problem> {
    let waiting = async {
        while BUDGET.effective_limit() < bytes {
            sleep(RETRY_BACKOFF).await;
        }
    };
    let exhausted = |_| Problem::unavailable(Shortage::Exhausted { bytes }.to_string());
    timeout(WAIT_MAX, waiting).await.map_err(exhausted)
}

impl Admitted {
    /// Attaches the reservation to the response, so that it lasts until the client has read it. If
    /// memory is short, it fails, except for the response to a change that was already made.
    pub fn hold(mut self, mut answer: Answer, is_change: bool) -> Result<Answer, Problem> {
        if answer.body.len() > FREE_BYTES {
            // Reserve twice the length, because a buffer that has grown can be half empty.
            if let (Err(shortage), false) =
                (self.memory.try_resize(2 * answer.body.len()), is_change)
            {
                return Err(Problem::unavailable(shortage.to_string()));
            }
            answer.body = attach(answer.body, self.memory);
        }
        Ok(answer)
    }
}

/// Retries `attempt` after retriable errors, for up to `time_max`. A query that holds working
/// memory must not wait for more, so it fails, frees its memory and starts again. Retrying queries
/// run one at a time, or they could make each other fail for ever.
pub(super) async fn retry_in_turn<T, E, F: Future<Output = Result<T, E>>>(
    time_max: Duration,
    attempt: impl Fn() -> F,
    is_retriable: impl Fn(&E) -> bool,
) -> Result<T, E> {
    static TURN: Mutex<()> = Mutex::const_new(());
    let (deadline, mut turn) = (Instant::now() + time_max, None);
    loop {
        let failure = match attempt().await {
            Err(failure) if is_retriable(&failure) => failure,
            outcome => return outcome,
        };
        if turn.is_none() {
            turn = timeout_at(deadline, TURN.lock()).await.ok();
        }
        sleep(RETRY_BACKOFF).await;
        if Instant::now() >= deadline || !is_retriable(&failure) {
            return Err(failure);
        }
    }
}
