//! The classic protocol: `JoinGroup`, `SyncGroup` and Heartbeat. The leader assigns every member the same few bytes.

use crate::wire::{Answer, Fields};
use crate::{Member, Wish};

const JOIN_GROUP: (i16, i16) = (11, 5);
const SYNC_GROUP: (i16, i16) = (14, 3);
const HEARTBEAT: (i16, i16) = (12, 3);
const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 60_000;
const ILLEGAL_GENERATION: i16 = 22;
const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;

#[derive(Clone, Copy)]
enum Asked {
    Join,
    Sync,
    Heartbeat,
}

/// A member that uses the classic protocol.
pub struct ClassicMember {
    group: String,
    topic: String,
    id: String,
    generation: i32,
    asked: Asked,
    is_assigned: bool,
}

impl ClassicMember {
    pub fn new(group: &str, topic: &str) -> Self {
        Self {
            group: group.into(),
            topic: topic.into(),
            id: String::new(),
            generation: -1,
            asked: Asked::Join,
            is_assigned: false,
        }
    }

    fn join(&mut self) -> Vec<u8> {
        self.asked = Asked::Join;
        self.is_assigned = false;
        // ConsumerProtocolSubscription, version 0: one topic and no user data.
        let mut subscription = vec![0, 0, 0, 0, 0, 1];
        subscription.extend_from_slice(&(self.topic.len() as i16).to_be_bytes());
        subscription.extend_from_slice(self.topic.as_bytes());
        subscription.extend_from_slice(&(-1i32).to_be_bytes());
        Fields::request(JOIN_GROUP.0, JOIN_GROUP.1)
            .string(&self.group)
            .int32(SESSION_TIMEOUT_MS)
            .int32(REBALANCE_TIMEOUT_MS)
            .string(&self.id)
            .null_string()
            .string("consumer")
            .int32(1)
            .string("range")
            .sized(&subscription)
            .frame()
    }

    /// Builds the `SyncGroup` request from the rest of the `JoinGroup` response. Fails if the response is truncated.
    fn sync(&mut self, answer: &mut Answer<'_>) -> Result<Vec<u8>, String> {
        self.asked = Asked::Sync;
        let count = answer.int32()?;
        let mut request = Fields::request(SYNC_GROUP.0, SYNC_GROUP.1)
            .string(&self.group)
            .int32(self.generation)
            .string(&self.id)
            .null_string()
            .int32(count);
        for _ in 0..count {
            request = request.string(answer.string()?).sized(b"assigned");
            answer.string()?;
            answer.sized()?;
        }
        Ok(request.frame())
    }
}

impl Member for ClassicMember {
    fn enter(&mut self) -> Vec<u8> {
        self.join()
    }

    fn beat(&mut self) -> Vec<u8> {
        self.asked = Asked::Heartbeat;
        Fields::request(HEARTBEAT.0, HEARTBEAT.1)
            .string(&self.group)
            .int32(self.generation)
            .string(&self.id)
            .null_string()
            .frame()
    }

    fn take(&mut self, answer: &[u8]) -> Result<Wish, String> {
        let mut answer = Answer(answer);
        answer.bytes(8)?; // the correlation id and the throttle time
        match (self.asked, answer.int16()?) {
            (Asked::Join, code @ (0 | MEMBER_ID_REQUIRED)) => {
                self.generation = answer.int32()?;
                answer.string()?; // the protocol
                answer.string()?; // the leader's id; only the leader's response lists the members
                answer.string()?.clone_into(&mut self.id);
                Ok(Wish::Ask(if code == 0 {
                    self.sync(&mut answer)?
                } else {
                    self.join()
                }))
            }
            (Asked::Sync | Asked::Heartbeat, 0) => {
                self.is_assigned = true;
                Ok(Wish::Wait)
            }
            (Asked::Sync | Asked::Heartbeat, REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION) => Ok(Wish::Ask(self.join())),
            (_, code) => Err(format!("error code {code}")),
        }
    }

    fn id(&self) -> &str {
        &self.id
    }

    fn epoch(&self) -> Option<i32> {
        self.is_assigned.then_some(self.generation)
    }

    /// Checks that all members are in the same generation.
    fn are_settled(members: &[Self], _partitions: usize) -> Result<bool, String> {
        Ok(members
            .iter()
            .all(|member| member.is_assigned && member.generation == members[0].generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(code: i16, generation: i32, leader: &str, members: &[&str]) -> Vec<u8> {
        let head = Fields::default().int32(1).int32(0).int16(code).int32(generation);
        let head = head
            .string("range")
            .string(leader)
            .string("m")
            .int32(members.len() as i32);
        members
            .iter()
            .fold(head, |answer, id| {
                answer.string(id).null_string().sized(b"subscription")
            })
            .0
    }

    fn said(code: i16) -> Vec<u8> {
        Fields::default().int32(1).int32(0).int16(code).0
    }

    #[test]
    fn joins_with_the_assigned_id_syncs_and_rejoins_after_a_rebalance() {
        let mut member = ClassicMember::new("group", "topic");
        let first = member.enter();
        let Ok(Wish::Ask(second)) = member.take(&joined(MEMBER_ID_REQUIRED, -1, "", &[])) else {
            panic!()
        };
        assert_eq!(second.len(), first.len() + "m".len());
        let Ok(Wish::Ask(sync)) = member.take(&joined(0, 3, "m", &["m", "n"])) else {
            panic!()
        };
        let assigned = Fields::default()
            .int32(2)
            .string("m")
            .sized(b"assigned")
            .string("n")
            .sized(b"assigned")
            .0;
        assert!(sync.ends_with(&assigned));
        assert_eq!((member.epoch(), member.take(&said(0))), (None, Ok(Wish::Wait)));
        assert_eq!(member.epoch(), Some(3));
        member.beat();
        assert_eq!(member.take(&said(REBALANCE_IN_PROGRESS)), Ok(Wish::Ask(second)));
        assert_eq!(member.epoch(), None);
    }

    #[test]
    fn fails_on_any_other_error() {
        let mut member = ClassicMember::new("group", "topic");
        member.enter();
        assert_eq!(member.take(&joined(16, -1, "", &[])), Err("error code 16".into()));
    }

    #[test]
    fn members_are_settled_when_all_are_in_one_generation() {
        let member = |generation| ClassicMember {
            generation,
            is_assigned: true,
            ..ClassicMember::new("group", "topic")
        };
        assert_eq!(ClassicMember::are_settled(&[member(3), member(3)], 4), Ok(true));
        assert_eq!(ClassicMember::are_settled(&[member(3), member(2)], 4), Ok(false));
        assert_eq!(
            ClassicMember::are_settled(&[member(3), ClassicMember::new("group", "topic")], 4),
            Ok(false)
        );
    }
}
