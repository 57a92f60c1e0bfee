//! Connection quotas (sans-I/O): `max.connections`, `max.connection.creation.rate` and `max.connections.per.ip`.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use ottla_plane::data_plane::SessionId;

const SECOND_MS: i64 = 1000;
/// Maximum number of provisional connections: those accepted above a limit because they may be from other nodes.
const PROVISIONAL_MAX: usize = 128;
/// How long a provisional connection has to prove that it is from a node before a newer connection may evict it.
const PROVISIONAL_MS: i64 = 500;

/// Limits across all listeners of a broker. Changing them does not close open connections.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum number of open connections. At this limit, the broker accepts none until one closes.
    pub connections_max: usize,
    /// Maximum number of new connections per second. At this limit, the broker accepts none until the next second.
    pub connections_per_second_max: usize,
    /// Maximum number of connections per IP address. Further connections are closed immediately.
    pub connections_per_ip_max: usize,
    /// Overrides of the per-IP limit for individual addresses.
    pub per_ip_overrides: HashMap<IpAddr, usize>,
    /// A connection that has been idle for this long is closed. Negative disables the timeout.
    pub idle_ms_max: i64,
    /// Limits by listener name: the maximum number of open connections, and of new connections per second.
    pub per_listener: HashMap<String, (usize, usize)>,
    /// The listener that other nodes use. Above the limits, it still accepts connections provisionally.
    pub node_listener: Option<String>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: usize::MAX,
            connections_per_second_max: usize::MAX,
            connections_per_ip_max: usize::MAX,
            per_ip_overrides: HashMap::new(),
            idle_ms_max: -1,
            per_listener: HashMap::new(),
            node_listener: None,
        }
    }
}

impl Limits {
    /// Returns the limits of one listener.
    #[must_use]
    pub fn of_listener(&self, name: &str) -> Self {
        let own = self.per_listener.get(name).copied();
        let (connections_max, connections_per_second_max) = own.unwrap_or((usize::MAX, usize::MAX));
        Self {
            connections_max,
            connections_per_second_max,
            ..Self::default()
        }
    }
}

/// Connections that were accepted above a limit because they may be from other nodes, and that have not yet proved it.
#[derive(Debug, Default)]
pub struct Provisional(VecDeque<(SessionId, i64)>);

impl Provisional {
    /// Returns when the next provisional connection may be accepted.
    pub fn capacity(&self, now_ms: i64) -> Capacity {
        match self.0.front() {
            Some(&(_, opened_ms)) if self.0.len() >= PROVISIONAL_MAX && now_ms < opened_ms + PROVISIONAL_MS => {
                Capacity::At(opened_ms + PROVISIONAL_MS)
            }
            _ => Capacity::Now,
        }
    }

    /// Adds a connection. If there are then too many, evicts the oldest connection and returns its id.
    pub fn add(&mut self, session_id: SessionId, now_ms: i64) -> Option<SessionId> {
        self.0.push_back((session_id, now_ms));
        let oldest = (self.0.len() > PROVISIONAL_MAX).then(|| self.0.pop_front());
        oldest.flatten().map(|(session_id, _)| session_id)
    }

    /// Removes a connection that has closed or has proved to be from a node. Returns whether it was provisional.
    pub fn remove(&mut self, session_id: SessionId) -> bool {
        let place = self.0.iter().position(|&(id, _)| id == session_id);
        place.and_then(|place| self.0.remove(place)).is_some()
    }
}

/// When the next connection may be accepted. Values are ordered from earliest to latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capacity {
    /// Now.
    Now,
    /// At this time (monotonic ms).
    At(i64),
    /// When another connection closes.
    Full,
}

/// Counts connections.
#[derive(Debug, Default)]
pub struct Admission {
    /// The current limits.
    pub limits: Limits,
    open: usize,
    per_ip: HashMap<IpAddr, usize>,
    second_began_ms: Option<i64>,
    taken_in_second: usize,
}

impl Admission {
    /// Returns when the next connection may be accepted.
    pub fn capacity(&mut self, now_ms: i64) -> Capacity {
        if self.open >= self.limits.connections_max {
            return Capacity::Full;
        }
        let began_ms = match self.second_began_ms {
            Some(began_ms) if now_ms - began_ms < SECOND_MS => began_ms,
            _ => {
                self.taken_in_second = 0;
                *self.second_began_ms.insert(now_ms)
            }
        };
        if self.taken_in_second < self.limits.connections_per_second_max {
            Capacity::Now
        } else {
            Capacity::At(began_ms + SECOND_MS)
        }
    }

    /// Counts a new connection. Returns false if this address is at its limit.
    pub fn take(&mut self, ip: IpAddr) -> bool {
        let max = *self
            .limits
            .per_ip_overrides
            .get(&ip)
            .unwrap_or(&self.limits.connections_per_ip_max);
        let count = self.per_ip.get(&ip).copied().unwrap_or_default();
        if count >= max {
            return false;
        }
        self.per_ip.insert(ip, count + 1);
        self.taken_in_second += 1;
        self.open += 1;
        true
    }

    /// Stops counting a closed connection toward the limits.
    pub fn release(&mut self, ip: IpAddr) {
        self.open -= 1;
        if let Some(count) = self.per_ip.get_mut(&ip) {
            *count -= 1;
            if *count == 0 {
                self.per_ip.remove(&ip);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const THERE: IpAddr = IpAddr::V6(std::net::Ipv6Addr::LOCALHOST);

    #[test]
    fn accepting_pauses_at_the_limit_until_a_connection_closes() {
        let mut admission = Admission::default();
        admission.limits.connections_max = 2;
        for _ in 0..2 {
            assert_eq!(admission.capacity(0), Capacity::Now);
            assert!(admission.take(HERE));
        }
        assert_eq!(admission.capacity(0), Capacity::Full);
        admission.release(HERE);
        assert_eq!(admission.capacity(0), Capacity::Now);
    }

    #[test]
    fn the_connection_rate_is_limited_per_second() {
        let mut admission = Admission::default();
        admission.limits.connections_per_second_max = 1;
        assert_eq!(admission.capacity(500), Capacity::Now);
        assert!(admission.take(HERE));
        assert_eq!(admission.capacity(1499), Capacity::At(1500));
        assert_eq!(admission.capacity(1500), Capacity::Now);
    }

    #[test]
    fn a_provisional_connection_is_evicted_only_after_its_time() {
        let mut provisional = Provisional::default();
        for session_id in 0..PROVISIONAL_MAX as SessionId {
            assert_eq!(provisional.capacity(0), Capacity::Now);
            assert_eq!(provisional.add(session_id, 0), None);
        }
        assert_eq!(provisional.capacity(1), Capacity::At(PROVISIONAL_MS));
        assert!(provisional.remove(0));
        assert_eq!(provisional.add(1000, 1), None);
        assert_eq!(provisional.capacity(PROVISIONAL_MS), Capacity::Now);
        assert_eq!(provisional.add(1001, PROVISIONAL_MS), Some(1));
    }

    #[test]
    fn an_address_has_its_own_limit() {
        let mut admission = Admission::default();
        admission.limits.connections_per_ip_max = 1;
        admission.limits.per_ip_overrides.insert(THERE, 2);
        assert_eq!(
            [HERE, HERE, THERE, THERE, THERE].map(|ip| admission.take(ip)),
            [true, false, true, true, false]
        );
        admission.release(HERE);
        assert!(admission.take(HERE));
    }
}
