//! Authorization of Produce and Fetch requests.
//!
//! Python evaluates the ACLs, and its decisions are cached here until an ACL changes. On a cache miss, the client's
//! request is suspended and Python gets an internal `AUTHORIZATION_QUERY` request. Python passes its decisions to
//! `permit`, which resumes the client's request. The cache's size is bounded.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::BytesMut;

use super::{DataPlane, Now, SessionId};
use crate::partition_table::TopicKey;
use crate::session::admission::{Admission, PrincipalId};
use crate::session::fetch::FetchRequest;
use crate::session::fetch_session::{SessionRequest, View};
use crate::session::header::{FETCH, PRODUCE};
use crate::session::pipeline::{ControlRequest, NativeRequest, Session};
use crate::session::produce::ProduceRequest;
use crate::session::waiting::FetchLimits;

/// `TOPIC_AUTHORIZATION_FAILED`.
pub const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// Pseudo API key of an authorization query to Python. It has no response on the wire.
pub const AUTHORIZATION_QUERY: i16 = -2;

/// Pseudo API key of a query for the size of job queues. The body has the names of the topics, separated by commas.
pub const QUEUE_SIZE_QUERY: i16 = -3;

/// Size limit of all principals' decisions together. Clients can send arbitrary resource names, from many addresses.
/// Above the limit, the principals with the most decisions are evicted until half of it is free.
const DECISIONS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Approximate size of a cached decision in bytes, excluding the resource name.
const DECISION_BYTES: usize = 64;

/// The action that an authorization query checks. Python uses the same numeric values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// WRITE on a topic.
    Write = 0,
    /// READ on a topic.
    Read = 1,
    /// WRITE on a transactional id.
    WriteTransactions = 2,
    /// `CLUSTER_ACTION` on the cluster: fetching as a follower.
    Follow = 3,
    /// Not a permission: queries the quotas that apply to a client id (`charge_to`).
    Count = 4,
    /// Not a permission: queries the connection's principal (`admit`).
    Identify = 5,
}

impl Action {
    /// Returns the action with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        [
            Self::Write,
            Self::Read,
            Self::WriteTransactions,
            Self::Follow,
            Self::Count,
            Self::Identify,
        ]
        .get(usize::from(number))
        .copied()
    }
}

/// The first `GRANTED` variants of `Action` are permissions. The remaining variants query other data.
const GRANTED: usize = 4;

#[derive(Debug, Default)]
struct Decisions {
    by_action: [HashMap<Arc<str>, bool>; GRANTED],
    size_bytes: usize,
    /// See `Permissions::version`.
    version: u64,
}

/// The cache of Python's authorization decisions.
#[derive(Debug, Default)]
pub struct Permissions {
    decided: HashMap<PrincipalId, Decisions>,
    size_bytes: usize,
    last_version: u64,
}

impl Permissions {
    /// Returns a number that changes whenever a decision about the principal is evicted or reversed.
    pub(super) fn version(&self, principal: Option<PrincipalId>) -> u64 {
        let decisions = principal.and_then(|principal| self.decided.get(&principal));
        decisions.map_or(0, |decisions| decisions.version)
    }

    fn find(&self, principal: PrincipalId, action: Action, name: &str) -> Option<bool> {
        let decisions = self.decided.get(&principal)?;
        decisions.by_action[action as usize].get(name).copied()
    }

    fn keep(&mut self, principal: PrincipalId, decided: Vec<(Action, String, bool)>) {
        let decisions = self.decided.entry(principal).or_default();
        let mut is_new = decisions.version == 0;
        for (action, name, is_allowed) in decided.into_iter().filter(|(action, ..)| (*action as usize) < GRANTED) {
            let size_bytes = DECISION_BYTES + name.len();
            if let Some(before) = decisions.by_action[action as usize].insert(Arc::from(name), is_allowed) {
                is_new |= before != is_allowed;
            } else {
                decisions.size_bytes += size_bytes;
                self.size_bytes += size_bytes;
            }
        }
        if is_new {
            self.last_version += 1;
            decisions.version = self.last_version;
        }
    }

    fn evict(&mut self, principal: PrincipalId) {
        self.size_bytes -= self.decided.remove(&principal).map_or(0, |kept| kept.size_bytes);
    }

    fn trim(&mut self) {
        if self.size_bytes <= DECISIONS_BYTES_MAX {
            return;
        }
        let mut by_size: Vec<_> = self.decided.iter().map(|(id, kept)| (kept.size_bytes, *id)).collect();
        by_size.sort_unstable();
        while self.size_bytes > DECISIONS_BYTES_MAX / 2
            && let Some((_, largest)) = by_size.pop()
        {
            self.evict(largest);
        }
    }
}

/// An encoded query for Python. Each entry is an action (one byte), a name length (four bytes) and the name.
#[derive(Debug, Default)]
struct AuthorizationQuery {
    body: BytesMut,
    last: Option<(Action, Arc<str>)>,
}

impl AuthorizationQuery {
    fn finish(self) -> Option<BytesMut> {
        (!self.body.is_empty()).then_some(self.body)
    }

    fn add(&mut self, action: Action, name: &str) {
        if self
            .last
            .as_ref()
            .is_some_and(|(last, of)| *last == action && **of == *name)
        {
            return;
        }
        self.last = Some((action, Arc::from(name)));
        self.body.extend_from_slice(&[action as u8]);
        self.body.extend_from_slice(&(name.len() as u32).to_be_bytes());
        self.body.extend_from_slice(name.as_bytes());
    }
}

impl DataPlane {
    /// Sets a connection's authentication state and the matching frame size limit.
    pub fn admit(&mut self, session_id: SessionId, admission: Admission) {
        let request_max_bytes = self.options.request_max_bytes;
        let max_bytes = if admission.is_admitted() {
            request_max_bytes
        } else {
            self.options.sasl_max_bytes.min(request_max_bytes)
        };
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.admission = admission;
            if admission.is_admitted() {
                session.principal = admission.principal();
            }
            session.frames().limit(max_bytes);
        }
    }

    /// Clears all cached decisions after an ACL change.
    pub fn clear_permissions(&mut self) {
        self.permissions.decided = HashMap::new();
        self.permissions.size_bytes = 0;
    }

    /// Evicts the decisions and the fetch sessions of a principal that has no connections left.
    pub fn remove_principal(&mut self, principal: PrincipalId, now: Now) {
        self.permissions.evict(principal);
        self.fetch_sessions.close_all_of(principal);
        self.apply_activations(now);
    }

    /// Caches Python's authorization decisions and resumes the request that was waiting for them.
    pub fn permit(&mut self, session_id: SessionId, decided: Vec<(Action, String, bool)>, now: Now) {
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return;
        };
        let Some(request) = session.take_held() else {
            return;
        };
        let principal = session.principal;
        if decided.iter().any(|(action, ..)| *action == Action::Count) && !self.is_charged(session_id) {
            self.charge_to(session_id, 0, 0);
        }
        if let Some(principal) = principal {
            self.permissions.keep(principal, decided);
        }
        if request.api_key == PRODUCE {
            self.on_produce(session_id, request, now);
        } else {
            self.on_fetch(session_id, request, now);
        }
        // Trim the cache only after serving the request. If the request's own decisions were evicted first, it would
        // repeat its query forever.
        self.permissions.trim();
        self.touch(session_id);
    }

    /// Returns the principal to authorize for a session, or `None` if everything is allowed.
    pub(super) fn principal(&self, session_id: SessionId) -> Option<PrincipalId> {
        self.sessions.get(&session_id)?.principal
    }

    /// Returns `false` if the action was denied. A request starts only after all its resources have a decision.
    pub(super) fn may(&self, principal: Option<PrincipalId>, action: Action, name: &str) -> bool {
        principal.is_none_or(|principal| self.permissions.find(principal, action, name) != Some(false))
    }

    /// Returns `false` if the action was denied on a topic. An unknown topic id passes, and fails to resolve later.
    pub(super) fn may_use(&self, principal: Option<PrincipalId>, action: Action, topic: &TopicKey) -> bool {
        principal.is_none()
            || self
                .table
                .name(topic)
                .is_none_or(|name| self.may(principal, action, name))
    }

    /// Returns whether the principal may fetch as a follower.
    pub(super) fn may_follow(&self, principal: Option<PrincipalId>) -> bool {
        self.may(principal, Action::Follow, CLUSTER_NAME)
    }

    /// Returns whether a fetch may read a topic. Consumers are authorized on the topic, followers on the cluster.
    pub(super) fn may_fetch(&self, limits: &FetchLimits, topic: &TopicKey) -> bool {
        if limits.replica_id >= 0 {
            return self.may_follow(limits.principal);
        }
        self.may_use(limits.principal, Action::Read, topic)
    }

    /// Like `may_fetch`, for a fetch that had to wait. A decision that was evicted during the wait counts as a denial.
    pub(super) fn is_fetch_granted(&self, limits: &FetchLimits, topic: &TopicKey) -> bool {
        let Some(principal) = limits.principal else {
            return true;
        };
        let (action, name) = if limits.replica_id >= 0 {
            (Action::Follow, Some(CLUSTER_NAME))
        } else {
            (Action::Read, self.table.name(topic))
        };
        name.and_then(|name| self.permissions.find(principal, action, name)) == Some(true)
    }

    /// Returns the query that Python must resolve before a Produce request is served, if any.
    pub(super) fn query_for_produce(
        &self,
        session_id: SessionId,
        request: &ProduceRequest<'_>,
        version: i16,
    ) -> Option<BytesMut> {
        let mut query = self.query_for_client(session_id);
        let Some(principal) = self.principal(session_id) else {
            return query.finish();
        };
        if let Some(transactional_id) = request.transactional_id {
            self.add_unless_decided(&mut query, principal, Action::WriteTransactions, transactional_id);
        }
        for topic in &request.topics {
            let key = self.topic_key(topic.name, topic.topic_id, version);
            if let Some(name) = self.table.name(&key) {
                self.add_unless_decided(&mut query, principal, Action::Write, name);
            }
        }
        query.finish()
    }

    /// Returns the query that Python must resolve before a Fetch request is served, if any. It also covers the
    /// partitions of the fetch session that the request will read.
    pub(super) fn query_for_fetch(
        &self,
        session_id: SessionId,
        request: &FetchRequest<'_>,
        session_request: SessionRequest,
        view: View,
    ) -> Option<BytesMut> {
        let mut query = self.query_for_client(session_id);
        let Some(principal) = self.principal(session_id) else {
            return query.finish();
        };
        if request.replica_id >= 0 {
            self.add_unless_decided(&mut query, principal, Action::Follow, CLUSTER_NAME);
            return query.finish();
        }
        let mut last: Option<&TopicKey> = None;
        for topic in self.fetch_sessions.topics(session_request, view) {
            if last.replace(topic) != Some(topic)
                && let Some(name) = self.table.name(topic)
            {
                self.add_unless_decided(&mut query, principal, Action::Read, name);
            }
        }
        for (name, _) in &request.topics {
            let key = self.topic_of(*name);
            if let Some(name) = self.table.name(&key) {
                self.add_unless_decided(&mut query, principal, Action::Read, name);
            }
        }
        query.finish()
    }

    /// Creates a query that requests the client's principal and quotas, if they are not known yet.
    fn query_for_client(&self, session_id: SessionId) -> AuthorizationQuery {
        let mut query = AuthorizationQuery::default();
        let admission = self.sessions.get(&session_id).map(|session| session.admission);
        if admission == Some(Admission::Unidentified) {
            query.add(Action::Identify, "");
        }
        if !self.is_charged(session_id)
            && let Some(session) = self.sessions.get(&session_id)
        {
            query.add(Action::Count, &session.client_id);
        }
        query
    }

    fn add_unless_decided(&self, query: &mut AuthorizationQuery, principal: PrincipalId, action: Action, name: &str) {
        if self.permissions.find(principal, action, name).is_none() {
            query.add(action, name);
        }
    }

    /// Suspends a request until `permit` is called.
    pub(super) fn hold_for_permission(&mut self, session_id: SessionId, request: NativeRequest, body: BytesMut) {
        self.hold_for_query(session_id, request, AUTHORIZATION_QUERY, body);
    }

    /// Gives the Produce request that waits for a `QUEUE_SIZE_QUERY` its result. `permit` then resumes it.
    pub fn set_full_queues(&mut self, session_id: SessionId, full_queues: Vec<(String, String)>) {
        if let Some(session) = self.sessions.get_mut(&session_id)
            && let Some(mut request) = session.take_held()
        {
            request.full_queues = Some(full_queues);
            session.hold(request);
        }
    }

    pub(super) fn hold_for_query(
        &mut self,
        session_id: SessionId,
        request: NativeRequest,
        api_key: i16,
        body: BytesMut,
    ) {
        debug_assert!(matches!(request.api_key, PRODUCE | FETCH));
        let query = ControlRequest {
            request_id: 0,
            api_key,
            api_version: request.api_version,
            correlation_id: request.correlation_id,
            client_id: self.sessions.get(&session_id).map(|session| session.client_id.clone()),
            body,
        };
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.hold(request);
            session.query = Some(query);
        }
    }

    /// Takes a session's pending query for Python.
    pub(super) fn take_query(&mut self, session_id: SessionId) -> Option<ControlRequest> {
        self.sessions.get_mut(&session_id).and_then(Session::take_query)
    }
}

/// `Resource.CLUSTER_NAME`.
const CLUSTER_NAME: &str = "kafka-cluster";
