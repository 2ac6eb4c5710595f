//! The in-flight requests of a connection, in the order in which they must be answered.
//!
//! There are few, so each wake-up polls them all. `FuturesOrdered` would instead wake the task once
//! more for each request, and for that tokio wakes another thread.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use futures_util::future::{MaybeDone, maybe_done};
use streamgauge_process::meters::Requests;
use tokio::time::Instant;

use crate::api::{Answer, RequestError, RequestFuture};

#[derive(Default)]
pub struct InFlight(VecDeque<Request>);

struct Request {
    api_key: i16,
    begun: Instant,
    answer: MaybeDone<RequestFuture>,
}

impl InFlight {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn push(&mut self, api_key: i16, begun: Instant, answer: RequestFuture) {
        self.0.push_back(Request {
            api_key,
            begun,
            answer: maybe_done(answer),
        });
    }

    /// Waits for the response to the oldest request. Later responses that are ready are appended to
    /// it, so that one write sends them all. Safe to cancel.
    pub async fn next(&mut self, meters: &Requests) -> Result<Answer, RequestError> {
        poll_fn(|context| {
            for request in &mut self.0 {
                _ = Pin::new(&mut request.answer).poll(context);
            }
            self.take(meters).map_or(Poll::Pending, Poll::Ready)
        })
        .await
        .map(|first| self.join_to(first, meters))
    }

    fn join_to(&mut self, mut answer: Answer, meters: &Requests) -> Answer {
        // Stop at a failed request: it closes the connection, so earlier responses must be written
        // first.
        let is_answered = |request: &Request| matches!(request.answer, MaybeDone::Done(Ok(_)));
        while !answer.close_after
            && self.0.front().is_some_and(is_answered)
            && let Some(Ok(next)) = self.take(meters)
        {
            answer.pieces.extend(next.pieces);
            answer.pause = answer.pause.max(next.pause);
            answer.close_after = next.close_after;
        }
        answer
    }

    fn take(&mut self, meters: &Requests) -> Option<Result<Answer, RequestError>> {
        let outcome = Pin::new(&mut self.0.front_mut()?.answer).take_output()?;
        let request = self.0.pop_front()?;
        if let Ok(answer) = &outcome {
            meters.record(request.api_key, request.begun.elapsed(), answer.waited);
        }
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    type Outcome = Result<Answer, RequestError>;

    fn requests<const COUNT: usize>() -> (InFlight, [oneshot::Sender<Outcome>; COUNT]) {
        let mut in_flight = InFlight::default();
        let senders = [(); COUNT].map(|()| {
            let (sender, receiver) = oneshot::channel();
            in_flight.push(0, Instant::now(), Box::pin(receiver.map(Result::unwrap)));
            sender
        });
        (in_flight, senders)
    }

    fn answer(request: oneshot::Sender<Outcome>, text: &'static str) {
        drop(request.send(Ok(Answer {
            pieces: vec![Bytes::from(text)],
            close_after: text == "!",
            ..Answer::default()
        })));
    }

    fn next(in_flight: &mut InFlight) -> String {
        match in_flight.next(&Requests::default()).now_or_never() {
            None => "waits".to_owned(),
            Some(Err(_)) => "fails".to_owned(),
            Some(Ok(answer)) => String::from_utf8(answer.pieces.concat()).unwrap(),
        }
    }

    #[test]
    fn answers_that_are_ready_go_together_and_in_order() {
        let (mut in_flight, [a, b, _c, d]) = requests();
        answer(b, "b");
        answer(d, "d");
        assert_eq!(next(&mut in_flight), "waits");
        answer(a, "a");
        assert_eq!(next(&mut in_flight), "ab");
        assert_eq!(in_flight.len(), 2);
    }

    #[test]
    fn nothing_is_joined_across_the_end_of_the_connection() {
        let (mut in_flight, [a, closing, b, failing]) = requests();
        answer(a, "a");
        answer(closing, "!");
        answer(b, "b");
        let (name, version) = ("Produce", 0);
        drop(failing.send(Err(RequestError::Unsupported { name, version })));
        assert_eq!([(); 3].map(|()| next(&mut in_flight)), ["a!", "b", "fails"]);
    }
}
