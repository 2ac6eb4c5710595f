//! Decides when to try again: the waits double, under one deadline.

use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use tokio::time::{Instant, sleep};

use super::error::ClientError;

/// Up to Kafka's `retry.backoff.max.ms`.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Evaluates `$attempt` until it succeeds. If `$retry` gives up, the enclosing function returns the
/// error. A macro, because the future of an async closure cannot be required to be `Send`.
macro_rules! retrying {
    ($retry:expr, $attempt:expr) => {{
        let mut retry = $retry;
        loop {
            match $attempt {
                Ok(value) => break value,
                Err(error) => retry.after(error).await?,
            }
        }
    }};
}
pub(crate) use retrying;

/// The attempts of one operation.
#[derive(Debug)]
pub struct Retry {
    deadline: Instant,
    backoff: Backoff,
}

impl Retry {
    pub fn within(time: Duration) -> Retry {
        Retry {
            deadline: Instant::now() + time,
            backoff: BACKOFF,
        }
    }

    /// Waits before the next attempt. Returns `error` if a retry would not help or the time is
    /// over.
    pub async fn after(&mut self, error: ClientError) -> Result<(), ClientError> {
        let backoff = self.backoff.next_wait();
        if !error.is_retriable() || Instant::now() + backoff >= self.deadline {
            return Err(error);
        }
        logging::debug!(%error, ?backoff, "trying again");
        sleep(backoff).await;
        Ok(())
    }
}
