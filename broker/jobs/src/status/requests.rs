//! Requests that reach the tasks of jobs through the status registry.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use streamgauge_physical_plan::alert::Forecast;
use tokio::sync::{mpsc, oneshot};

/// The status byte that starts a response to another broker.
pub const DONE: u8 = 0;
const FAILED: u8 = 1;

/// A request for an anomaly rule's forecasts for a group; see `Merger::forecast_at`.
pub struct ForecastRequest {
    pub group: Vec<u8>,
    pub alert: String,
    pub starts_ms: Vec<i64>,
    pub reply: oneshot::Sender<Option<Vec<Forecast>>>,
}

type Letter = (Bytes, oneshot::Sender<Result<Vec<u8>, String>>);

/// Passes requests from connection threads to job threads.
#[derive(Debug, Default)]
pub struct Inbox(Mutex<Option<mpsc::Sender<Letter>>>);

impl Inbox {
    /// Creates the request queue. All later requests go to the returned receiver.
    pub(crate) fn open(&self, queued_max: usize) -> mpsc::Receiver<Letter> {
        let (sender, letters) = mpsc::channel(queued_max);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        letters
    }

    pub async fn serve(&self, request: Bytes) -> Bytes {
        let letters = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let answering = async {
            let (reply, answer) = oneshot::channel();
            letters?.send((request, reply)).await.ok()?;
            answer.await.ok()
        };
        match answering
            .await
            .unwrap_or_else(|| Err("the broker runs no jobs now".to_owned()))
        {
            Ok(answer) => [&[DONE], &answer[..]].concat().into(),
            Err(reason) => [&[FAILED], reason.as_bytes()].concat().into(),
        }
    }
}
