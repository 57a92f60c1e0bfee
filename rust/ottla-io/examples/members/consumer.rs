//! `ConsumerGroupHeartbeat` (KIP-848). A member revokes partitions immediately and acknowledges the revocation.

use std::collections::BTreeSet;
use std::process;

use crate::wire::{Answer, Fields};
use crate::{Member, Wish};

const CONSUMER_GROUP_HEARTBEAT: (i16, i16) = (68, 1);
const REBALANCE_TIMEOUT_MS: i32 = 60_000;

/// Topic ids with partitions, as assigned by the broker.
type Assignment = Vec<([u8; 16], Vec<i32>)>;

/// A member that uses the KIP-848 protocol.
pub struct ConsumerMember {
    group: String,
    topic: String,
    id: String,
    epoch: i32,
    /// The latest assignment, until the member has acknowledged it to the broker.
    taking: Option<BTreeSet<i32>>,
    owned: BTreeSet<i32>,
}

impl ConsumerMember {
    pub fn new(group: &str, topic: &str, number: usize) -> Self {
        Self {
            group: group.into(),
            topic: topic.into(),
            id: format!("member-{}-{number}", process::id()),
            epoch: 0,
            taking: None,
            owned: BTreeSet::new(),
        }
    }

    fn request(&self, rebalance_timeout_ms: i32, topic: Option<&str>, owned: Option<&Assignment>) -> Vec<u8> {
        let mut request = Fields::request(CONSUMER_GROUP_HEARTBEAT.0, CONSUMER_GROUP_HEARTBEAT.1)
            .no_tags()
            .compact_string(&self.group)
            .compact_string(&self.id)
            .int32(self.epoch)
            .compact(None) // no instance id
            .compact(None) // no rack
            .int32(rebalance_timeout_ms)
            .compact(topic.map(|_| 1));
        if let Some(topic) = topic {
            request = request.compact_string(topic);
        }
        request = request
            .compact(None) // no subscribed topic regex
            .compact(None) // the broker's default assignor
            .compact(owned.map(Vec::len));
        for (topic_id, partitions) in owned.into_iter().flatten() {
            request = request.bytes(topic_id).compact(Some(partitions.len()));
            for &partition in partitions {
                request = request.int32(partition);
            }
            request = request.no_tags();
        }
        request.no_tags().frame()
    }
}

impl Member for ConsumerMember {
    fn enter(&mut self) -> Vec<u8> {
        self.request(REBALANCE_TIMEOUT_MS, Some(&self.topic), Some(&Vec::new()))
    }

    fn beat(&mut self) -> Vec<u8> {
        self.request(-1, None, None)
    }

    fn take(&mut self, answer: &[u8]) -> Result<Wish, String> {
        let mut answer = Answer(answer);
        answer.bytes(4 + 1 + 4)?; // the correlation id, no tags, and the throttle time
        let code = answer.int16()?;
        let message = answer.compact_string()?;
        if code != 0 {
            return Err(format!("error code {code}: {message}"));
        }
        answer.compact_string()?; // the member's id
        self.epoch = answer.int32()?;
        answer.int32()?; // the heartbeat interval
        if let Some(taken) = self.taking.take() {
            self.owned = taken;
        }
        if answer.int8()? < 0 {
            return Ok(Wish::Wait);
        }
        let mut assignment = Assignment::new();
        for _ in 0..answer.compact()? {
            let topic_id = answer.bytes(16)?.try_into().expect("as many as asked for");
            let partitions = (0..answer.compact()?)
                .map(|_| answer.int32())
                .collect::<Result<_, _>>()?;
            answer.bytes(1)?; // no tags
            assignment.push((topic_id, partitions));
        }
        let assigned: BTreeSet<i32> = assignment
            .iter()
            .flat_map(|(_, partitions)| partitions)
            .copied()
            .collect();
        self.owned.retain(|partition| assigned.contains(partition));
        self.taking = Some(assigned);
        Ok(Wish::Ask(self.request(-1, None, Some(&assignment))))
    }

    fn id(&self) -> &str {
        &self.id
    }

    fn epoch(&self) -> Option<i32> {
        (self.epoch > 0 && self.taking.is_none()).then_some(self.epoch)
    }

    /// Checks that all members are in the same epoch with equal shares, and that each partition has one owner.
    fn are_settled(members: &[Self], partitions: usize) -> Result<bool, String> {
        let fair = partitions / members.len();
        let epoch = members[0].epoch();
        if epoch.is_none() || members.iter().any(|m| m.owned.len() < fair || m.epoch() != epoch) {
            return Ok(false);
        }
        let owned: Vec<i32> = members.iter().flat_map(|member| &member.owned).copied().collect();
        if owned.iter().collect::<BTreeSet<_>>().len() < owned.len() {
            return Err("a partition has two owners".into());
        }
        Ok(owned.len() == partitions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(epoch: i32, assigned: Option<&[i32]>) -> Vec<u8> {
        let head = Fields::default()
            .int32(1)
            .no_tags()
            .int32(0)
            .int16(0)
            .compact(None)
            .compact_string("m");
        let head = head.int32(epoch).int32(5000);
        let Some(partitions) = assigned else {
            return head.bytes(&[0xff]).no_tags().0;
        };
        let topic = head
            .bytes(&[1])
            .compact(Some(1))
            .bytes(&[7; 16])
            .compact(Some(partitions.len()));
        partitions
            .iter()
            .fold(topic, |answer, &partition| answer.int32(partition))
            .no_tags()
            .no_tags()
            .no_tags()
            .0
    }

    #[test]
    fn acknowledges_revoked_and_assigned_partitions_immediately() {
        let mut member = ConsumerMember::new("group", "topic", 0);
        member.enter();
        let Ok(Wish::Ask(took)) = member.take(&told(1, Some(&[0, 1, 2]))) else {
            panic!()
        };
        let listed = Fields::default()
            .compact(Some(1))
            .bytes(&[7; 16])
            .compact(Some(3))
            .int32(0)
            .int32(1)
            .int32(2);
        assert!(took.ends_with(&listed.no_tags().no_tags().0));
        // The assignment is not acknowledged yet.
        assert_eq!((member.epoch(), member.owned.len()), (None, 0));
        assert_eq!(member.take(&told(1, None)), Ok(Wish::Wait));
        assert_eq!((member.epoch(), member.owned.len()), (Some(1), 3));
        member.beat();
        assert!(matches!(member.take(&told(1, Some(&[0]))), Ok(Wish::Ask(_))));
        assert_eq!(member.owned, BTreeSet::from([0]));
    }

    #[test]
    fn members_are_settled_when_all_have_their_share_in_one_epoch() {
        let member = |epoch, owned: &[i32]| ConsumerMember {
            epoch,
            owned: owned.iter().copied().collect(),
            ..ConsumerMember::new("group", "topic", 0)
        };
        let settled = ConsumerMember::are_settled;
        assert_eq!(settled(&[member(5, &[0, 1]), member(5, &[2, 3])], 4), Ok(true));
        assert_eq!(settled(&[member(5, &[0, 1]), member(4, &[2, 3])], 4), Ok(false));
        assert_eq!(settled(&[member(5, &[0, 1]), member(5, &[2])], 4), Ok(false));
        assert_eq!(settled(&[member(5, &[0, 1]), member(5, &[2, 3])], 5), Ok(false));
        assert_eq!(
            settled(&[member(5, &[0, 1]), member(5, &[1, 2])], 4),
            Err("a partition has two owners".into())
        );
    }
}
