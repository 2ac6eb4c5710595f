//! Retries with exponential backoff, under an overall deadline.

use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use tokio::time::{Instant, sleep};

use super::error::ClientError;

/// The retry backoff. Its maximum is Kafka's default `retry.backoff.max.ms`.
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

/// The retry state of one operation.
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

    /// Sleeps before the next attempt. Returns `error` if it is not retriable or time has run out.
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
