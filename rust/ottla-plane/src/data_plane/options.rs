//! Limits of the data plane, under Kafka's configuration keys.

use ottla_log::error::{Error, Result};

use super::threads::THREADS_MAX;

/// Limits of the data plane. The defaults are the broker's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// `node.id`: the id of this broker, as used in leader hints.
    pub broker_id: i32,
    /// `socket.request.max.bytes`: larger frames close the connection.
    pub request_max_bytes: usize,
    /// `queued.max.request.bytes`: limit of the requests that are arriving or have not started, on all connections.
    pub queued_max_bytes: usize,
    /// `sasl.server.max.receive.size`: the frame size limit before authentication.
    pub sasl_max_bytes: usize,
    /// `fetch.max.bytes`: maximum size of the records in a fetch response.
    pub fetch_max_bytes: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub fetch_session_slots: usize,
    /// `ottla.log.dir.tail.max.bytes`: limit of unwritten appends per log directory. Above it, producers wait.
    pub tail_max_bytes: u64,
    /// `replica.lag.time.max.ms`: a follower that has not caught up within this time leaves the ISR.
    pub replica_lag_time_max_ms: i64,
    /// `replica.fetch.wait.max.ms`: maximum time that a follower's fetch waits on this broker.
    pub replica_fetch_wait_max_ms: i64,
    /// `broker.session.timeout.ms`: a follower whose next fetch is overdue by this time is considered unreachable.
    pub broker_session_timeout_ms: i64,
    /// `num.network.threads`: the number of I/O threads.
    pub network_threads: usize,
    /// Seed for fetch session ids.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            broker_id: -1,
            request_max_bytes: 100 * 1024 * 1024,
            queued_max_bytes: 256 * 1024 * 1024,
            sasl_max_bytes: 512 * 1024,
            fetch_max_bytes: 55 * 1024 * 1024,
            fetch_session_slots: 1000,
            tail_max_bytes: 64 * 1024 * 1024,
            replica_lag_time_max_ms: 30_000,
            replica_fetch_wait_max_ms: 500,
            broker_session_timeout_ms: 9_000,
            network_threads: 1,
            seed: 0,
        }
    }
}

impl Options {
    /// Applies one broker setting, given as text. Returns `false` if the key is not one of these options.
    ///
    /// # Errors
    /// `InvalidConfig`.
    pub fn set(&mut self, key: &str, value: &str) -> Result<bool> {
        let number = |min: i64| {
            let parsed = value.trim().parse::<i64>().ok().filter(|number| *number >= min);
            parsed
                .and_then(|number| usize::try_from(number).ok())
                .ok_or_else(|| Error::InvalidConfig {
                    key: key.to_owned(),
                    value: value.to_owned(),
                    reason: format!("expected a number of at least {min}"),
                })
        };
        match key {
            "socket.request.max.bytes" => self.request_max_bytes = number(1)?,
            // As in Kafka, a value below 1 disables the limit.
            "queued.max.request.bytes" if value.trim().parse::<i64>().is_ok_and(|bytes| bytes < 1) => {
                self.queued_max_bytes = usize::MAX;
            }
            "queued.max.request.bytes" => self.queued_max_bytes = number(1)?,
            "sasl.server.max.receive.size" => self.sasl_max_bytes = number(1)?,
            "num.network.threads" => self.network_threads = number(1)?.min(THREADS_MAX),
            "fetch.max.bytes" => self.fetch_max_bytes = number(1024)?,
            "max.incremental.fetch.session.cache.slots" => self.fetch_session_slots = number(0)?,
            "replica.lag.time.max.ms" => self.replica_lag_time_max_ms = number(1)? as i64,
            "replica.fetch.wait.max.ms" => self.replica_fetch_wait_max_ms = number(0)? as i64,
            "broker.session.timeout.ms" => self.broker_session_timeout_ms = number(1)? as i64,
            "ottla.log.dir.tail.max.bytes" => self.tail_max_bytes = number(1)? as u64,
            _ => return Ok(false),
        }
        Ok(true)
    }
}
