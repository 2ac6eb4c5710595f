//! Collects audit events: logins, authentication and authorization failures, and changes.
//! `services::audit` writes them to a topic. Failures are also logged, a few per second.
//!
//! No request waits for the audit. If events arrive faster than they can be written, some are
//! dropped and counted. Logins and failures are rate-limited per caller, and changes have extra
//! buffer space, so a flood hides neither changes nor other callers.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use streamgauge_process::clock;
use streamgauge_process::logging;
use tokio::sync::Notify;

use super::quota::Rate;
use super::throttle::Throttles;
use super::{Caller, Operation, Principal};

/// The buffer size for events that wait to be written. Changes may fill it to twice this size.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// Client-supplied strings are truncated to this length.
const TEXT_BYTES_MAX: usize = 512;
/// The rate limit for events: over all callers in the log, and per caller and kind in the audit.
const EVENTS_PER_SECOND: f64 = 5.0;
/// The burst size of the rate limit, as this many seconds' worth of events.
const WINDOW_SECONDS: f64 = 200.0;

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event<'a> {
    Admitted {
        listener: &'a str,
        mechanism: &'a str,
    },
    /// Authentication failed.
    Refused {
        listener: &'a str,
        reason: String,
    },
    /// Authorization failed.
    Denied {
        request: &'a str,
        operation: Operation,
        resource: String,
    },
    Changed {
        change: serde_json::Value,
    },
    /// This many events were dropped, because of the rate limit or a full buffer.
    Dropped {
        count: u64,
    },
}

#[derive(Serialize)]
struct Line<'a> {
    time_ms: i64,
    broker: i32,
    principal: &'a Principal,
    host: IpAddr,
    #[serde(flatten)]
    event: Event<'a>,
}

pub struct Audit {
    broker: i32,
    is_kept: bool,
    waiting: Mutex<Waiting>,
    news: Notify,
    throttles: Throttles,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    dropped: u64,
}

impl Audit {
    /// Creates an audit that collects events only if `is_kept` is true.
    pub fn new(broker: i32, is_kept: bool) -> Self {
        Self {
            broker,
            is_kept,
            waiting: Mutex::default(),
            news: Notify::new(),
            throttles: Throttles::new(WINDOW_SECONDS),
        }
    }

    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    pub fn note(&self, caller: &Caller, mut event: Event<'_>) {
        if let Event::Refused { reason: text, .. } | Event::Denied { resource: text, .. } =
            &mut event
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            self.log(caller, &event);
        }
        if !self.is_kept {
            return;
        }
        let bytes_max = match event {
            Event::Changed { .. } => 2 * WAITING_BYTES_MAX,
            _ if self.has_room((
                &caller.principal,
                caller.host,
                std::mem::discriminant(&event),
            )) =>
            {
                WAITING_BYTES_MAX
            }
            _ => {
                self.waiting().dropped += 1;
                return;
            }
        };
        let line = self.line(caller, event);
        let mut waiting = self.waiting();
        if waiting.bytes + line.len() > bytes_max {
            waiting.dropped += 1;
        } else {
            waiting.bytes += line.len();
            waiting.lines.push(line);
        }
        self.news.notify_one();
    }

    /// Waits until there may be events to take.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Removes and returns the buffered events, each as JSON.
    pub fn take(&self) -> Vec<Vec<u8>> {
        let (mut lines, count) = {
            let mut waiting = self.waiting();
            waiting.bytes = 0;
            (
                std::mem::take(&mut waiting.lines),
                std::mem::take(&mut waiting.dropped),
            )
        };
        if count > 0 {
            logging::warn!(
                count,
                "events came too fast for the audit, and are missing in it"
            );
            lines.push(self.line(&Caller::broker(), Event::Dropped { count }));
        }
        lines
    }

    fn has_room(&self, name: impl std::hash::Hash) -> bool {
        let limit = Rate::new(EVENTS_PER_SECOND).map(|rate| self.throttles.limit(name, rate));
        limit
            .and_then(|limit| {
                self.throttles
                    .admit(limit, Duration::ZERO, clock::steady_ms())
            })
            .is_some()
    }

    fn log(&self, caller: &Caller, event: &Event<'_>) {
        if !self.has_room("log") {
            return;
        }
        let (principal, host) = (caller.principal.to_string(), caller.host);
        match event {
            Event::Refused { listener, reason } => {
                logging::info!(%host, listener, reason, "a client is refused");
            }
            Event::Denied {
                request,
                operation,
                resource,
            } => {
                logging::info!(principal, %host, request, ?operation, resource, "access denied");
            }
            _ => {}
        }
    }

    fn line(&self, caller: &Caller, event: Event<'_>) -> Vec<u8> {
        let line = Line {
            time_ms: clock::now_ms(),
            broker: self.broker,
            principal: &caller.principal,
            host: caller.host,
            event,
        };
        // Strings and numbers cannot fail to serialise.
        serde_json::to_vec(&line).unwrap_or_default()
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
