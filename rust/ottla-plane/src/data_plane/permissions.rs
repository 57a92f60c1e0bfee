//! Who may write to and read from which topic.
//!
//! Python decides by its ACLs; what it has decided is kept here until an ACL changes. A Produce or Fetch request that
//! names something on which nothing is decided is held back, and Python is asked by a request of the connection's own,
//! `QUESTION`, which `permit` answers. Memory is bounded for each principal.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::BytesMut;

use super::{DataPlane, Now, SessionId};
use crate::partition_table::TopicKey;
use crate::session::admission::{Admission, PrincipalId};
use crate::session::fetch::FetchRequest;
use crate::session::header::{FETCH, PRODUCE};
use crate::session::pipeline::{ControlRequest, NativeRequest, Session};
use crate::session::produce::ProduceRequest;
use crate::session::waiting::FetchLimits;

/// `TOPIC_AUTHORIZATION_FAILED`.
pub const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// What stands in the place of an API key where Python is asked for permissions. There is no answer on the wire.
pub const QUESTION: i16 = -2;

/// Memory for the decisions of one principal, who chooses the names. Beyond it, all are asked anew.
const DECISIONS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Roughly what a decision takes beside its name.
const DECISION_BYTES: usize = 64;

/// What is asked for, numbered as Python knows it.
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
    /// Nothing: whose quotas count for a client id (`charge_to`).
    Count = 4,
    /// Nothing: whose the connection is (`admit`).
    Identify = 5,
}

impl Action {
    /// The action of a number.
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

/// So many actions are granted or not; the others ask for something else.
const GRANTED: usize = 4;

#[derive(Debug, Default)]
struct Decisions {
    by_action: [HashMap<Arc<str>, bool>; GRANTED],
    size_bytes: usize,
}

/// What Python has decided.
#[derive(Debug, Default)]
pub struct Permissions {
    decided: HashMap<PrincipalId, Decisions>,
}

impl Permissions {
    fn find(&self, principal: PrincipalId, action: Action, name: &str) -> Option<bool> {
        let decisions = self.decided.get(&principal)?;
        decisions.by_action[action as usize].get(name).copied()
    }

    fn keep(&mut self, principal: PrincipalId, decided: Vec<(Action, String, bool)>) {
        let decisions = self.decided.entry(principal).or_default();
        for (action, name, is_allowed) in decided.into_iter().filter(|(action, ..)| (*action as usize) < GRANTED) {
            decisions.size_bytes += DECISION_BYTES + name.len();
            decisions.by_action[action as usize].insert(Arc::from(name), is_allowed);
        }
    }

    fn trim(&mut self, principal: PrincipalId) {
        if self
            .decided
            .get(&principal)
            .is_some_and(|kept| kept.size_bytes > DECISIONS_BYTES_MAX)
        {
            self.decided.remove(&principal);
        }
    }
}

/// What is to be asked, as Python reads it: for each an action in one byte, the length of the name in four, the name.
#[derive(Debug, Default)]
struct Question {
    body: BytesMut,
    last: Option<(Action, Arc<str>)>,
}

impl Question {
    fn finish(self) -> Option<BytesMut> {
        (!self.body.is_empty()).then_some(self.body)
    }

    fn ask(&mut self, action: Action, name: &str) {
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
    /// Let a connection's peer in, or keep it out.
    pub fn admit(&mut self, session_id: SessionId, admission: Admission) {
        let request_max_bytes = self.options.request_max_bytes;
        let max_bytes = if admission.is_let_in() {
            request_max_bytes
        } else {
            self.options.sasl_max_bytes.min(request_max_bytes)
        };
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.admission = admission;
            if admission.is_let_in() {
                session.principal = admission.principal();
            }
            session.frames().limit(max_bytes);
        }
    }

    /// An ACL has changed: all is asked anew.
    pub fn clear_permissions(&mut self) {
        self.permissions = Permissions::default();
    }

    /// A principal has no connection any more.
    pub fn forget_principal(&mut self, principal: PrincipalId) {
        self.permissions.decided.remove(&principal);
    }

    /// Take what Python has decided, and serve the request that waits for it.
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
        // Only now: a request that lost a part of its decisions would be asked about for ever.
        if let Some(principal) = principal {
            self.permissions.trim(principal);
        }
        self.touch(session_id);
    }

    /// Whose permissions count for a session; None: everything is allowed.
    pub(super) fn principal(&self, session_id: SessionId) -> Option<PrincipalId> {
        self.sessions.get(&session_id)?.principal
    }

    /// Whether something was not refused. A request begins only when all that it names is decided.
    pub(super) fn may(&self, principal: Option<PrincipalId>, action: Action, name: &str) -> bool {
        principal.is_none_or(|principal| self.permissions.find(principal, action, name) != Some(false))
    }

    /// Whether a topic was not refused. One that is not known has no name, and is not found anyway.
    pub(super) fn may_use(&self, principal: Option<PrincipalId>, action: Action, topic: &TopicKey) -> bool {
        principal.is_none()
            || self
                .table
                .name(topic)
                .is_none_or(|name| self.may(principal, action, name))
    }

    /// Whether a fetch may be a follower's.
    pub(super) fn may_follow(&self, principal: Option<PrincipalId>) -> bool {
        self.may(principal, Action::Follow, CLUSTER_NAME)
    }

    /// Whether a fetch may read a topic: a consumer by the topic, a follower by the cluster.
    pub(super) fn may_fetch(&self, limits: &FetchLimits, topic: &TopicKey) -> bool {
        if limits.replica_id >= 0 {
            return self.may_follow(limits.principal);
        }
        self.may_use(limits.principal, Action::Read, topic)
    }

    /// As `may_fetch`, for a fetch that has waited: a decision that was cleared meanwhile grants nothing.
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

    /// What must be asked before a Produce request is served.
    pub(super) fn question_of_produce(
        &self,
        session_id: SessionId,
        request: &ProduceRequest<'_>,
        version: i16,
    ) -> Option<BytesMut> {
        let mut question = self.question_of_client(session_id);
        let Some(principal) = self.principal(session_id) else {
            return question.finish();
        };
        if let Some(transactional_id) = request.transactional_id {
            self.ask_unless_decided(&mut question, principal, Action::WriteTransactions, transactional_id);
        }
        for topic in &request.topics {
            let key = self.topic_key(topic.name, topic.topic_id, version);
            if let Some(name) = self.table.name(&key) {
                self.ask_unless_decided(&mut question, principal, Action::Write, name);
            }
        }
        question.finish()
    }

    /// What must be asked before a Fetch request is served, also for the partitions that its session knows of.
    pub(super) fn question_of_fetch(&self, session_id: SessionId, request: &FetchRequest<'_>) -> Option<BytesMut> {
        let mut question = self.question_of_client(session_id);
        let Some(principal) = self.principal(session_id) else {
            return question.finish();
        };
        if request.replica_id >= 0 {
            self.ask_unless_decided(&mut question, principal, Action::Follow, CLUSTER_NAME);
            return question.finish();
        }
        let mut last: Option<&TopicKey> = None;
        for topic in self.fetch_sessions.topics(request.session_id) {
            if last.replace(topic) != Some(topic)
                && let Some(name) = self.table.name(topic)
            {
                self.ask_unless_decided(&mut question, principal, Action::Read, name);
            }
        }
        for (name, _) in &request.topics {
            let key = self.topic_of(*name);
            if let Some(name) = self.table.name(&key) {
                self.ask_unless_decided(&mut question, principal, Action::Read, name);
            }
        }
        question.finish()
    }

    /// What must be known of the client itself.
    fn question_of_client(&self, session_id: SessionId) -> Question {
        let mut question = Question::default();
        let admission = self.sessions.get(&session_id).map(|session| session.admission);
        if admission == Some(Admission::Unidentified) {
            question.ask(Action::Identify, "");
        }
        if !self.is_charged(session_id)
            && let Some(session) = self.sessions.get(&session_id)
        {
            question.ask(Action::Count, &session.client_id);
        }
        question
    }

    fn ask_unless_decided(&self, question: &mut Question, principal: PrincipalId, action: Action, name: &str) {
        if self.permissions.find(principal, action, name).is_none() {
            question.ask(action, name);
        }
    }

    /// Hold a request back until `permit`.
    pub(super) fn hold_for_permission(&mut self, session_id: SessionId, request: NativeRequest, body: BytesMut) {
        debug_assert!(matches!(request.api_key, PRODUCE | FETCH));
        let question = ControlRequest {
            request_id: 0,
            api_key: QUESTION,
            api_version: request.api_version,
            correlation_id: request.correlation_id,
            client_id: None,
            body,
        };
        if let Some(session) = self.sessions.get_mut(&session_id) {
            session.hold(request);
            session.question = Some(question);
        }
    }

    /// What Python is to be asked for a session.
    pub(super) fn take_question(&mut self, session_id: SessionId) -> Option<ControlRequest> {
        self.sessions.get_mut(&session_id).and_then(Session::take_question)
    }
}

/// `Resource.CLUSTER_NAME`.
const CLUSTER_NAME: &str = "kafka-cluster";
