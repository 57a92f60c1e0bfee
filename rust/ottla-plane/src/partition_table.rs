//! Maps (topic id, index) and (topic name, index) to a partition and its attached state.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use ottla_log::log_dir::PartitionId;
use ottla_record::types::{TopicId, TopicPartition};

use crate::partition::Partition;

/// How a request names a topic: by name up to Produce 12 and Fetch 12, by id from 13 on (KIP-516).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum TopicKey {
    /// By name.
    Name(Arc<str>),
    /// By id.
    Id(TopicId),
}

/// Error code of a lookup by name that found nothing.
pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
/// Error code of a lookup by id that found no such topic.
pub const UNKNOWN_TOPIC_ID: i16 = 100;
/// Error code of a lookup that found a partition whose log could not be opened.
pub const KAFKA_STORAGE_ERROR: i16 = 56;
/// Error code of a lookup that found a partition hosted only by other brokers.
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// A partition that this broker serves, with caller-defined state `T`.
#[derive(Debug)]
pub struct Entry<T> {
    /// The partition itself.
    pub partition: Arc<Partition>,
    /// Its topic and index.
    pub topic_partition: TopicPartition,
    /// Its topic's id.
    pub topic_id: TopicId,
    /// The caller's state for this partition.
    pub attached: T,
}

#[derive(Debug, Default)]
struct Topic {
    id: TopicId,
    partitions: Vec<Option<PartitionId>>,
}

/// Partitions by id, name and topic id. Ids are allocated sequentially and never reused.
#[derive(Debug)]
pub struct PartitionTable<T> {
    entries: Vec<Option<Box<Entry<T>>>>,
    topics: HashMap<Arc<str>, Topic>,
    names: HashMap<TopicId, Arc<str>>,
    /// Partitions that this broker leads but could not open, keyed by both topic name and topic id.
    unavailable: HashSet<(TopicKey, i32)>,
    /// The partition count of each topic in the cluster, keyed by both topic name and topic id.
    partition_counts: HashMap<TopicKey, i32>,
}

impl<T> Default for PartitionTable<T> {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            topics: HashMap::new(),
            names: HashMap::new(),
            unavailable: HashSet::new(),
            partition_counts: HashMap::new(),
        }
    }
}

impl<T> PartitionTable<T> {
    /// Allocates a partition id. The id is never reused, even if `insert` is never called with it.
    pub fn next_id(&mut self) -> PartitionId {
        self.entries.push(None);
        PartitionId(self.entries.len() as u64 - 1)
    }

    /// Adds a partition under an id from `next_id`, of this table or of the one that it copies. A partition with the
    /// same name must be removed first.
    ///
    /// # Panics
    /// If the id is in use, the partition already exists, or its topic exists with a different id.
    pub fn insert(&mut self, id: PartitionId, entry: Entry<T>) {
        let TopicPartition { topic, partition } = entry.topic_partition.clone();
        let index = usize::try_from(partition).expect("partition indexes start at 0");
        let known = self.topics.entry(Arc::clone(&topic)).or_default();
        if known.partitions.iter().all(Option::is_none) {
            known.id = entry.topic_id;
            self.names.insert(entry.topic_id, topic);
        }
        assert_eq!(known.id, entry.topic_id, "two topics of one name");
        if known.partitions.len() <= index {
            known.partitions.resize(index + 1, None);
        }
        assert!(
            known.partitions[index].replace(id).is_none(),
            "two partitions of one name"
        );
        if self.entries.len() <= id.0 as usize {
            self.entries.resize_with(id.0 as usize + 1, || None);
        }
        let slot = &mut self.entries[id.0 as usize];
        assert!(slot.replace(Box::new(entry)).is_none(), "a partition id is used once");
    }

    /// Removes a partition.
    pub fn remove(&mut self, id: PartitionId) -> Option<Entry<T>> {
        let entry = self.entries.get_mut(id.0 as usize)?.take()?;
        let name = &entry.topic_partition.topic;
        if let Some(topic) = self.topics.get_mut(name) {
            topic.partitions[entry.topic_partition.partition as usize] = None;
            if topic.partitions.iter().all(Option::is_none) {
                self.names.remove(&topic.id);
                self.topics.remove(name);
            }
        }
        Some(*entry)
    }

    /// Returns the partition with this id.
    pub fn get(&self, id: PartitionId) -> Option<&Entry<T>> {
        self.entries.get(id.0 as usize)?.as_deref()
    }

    /// Returns the partition with this id, mutably.
    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut Entry<T>> {
        self.entries.get_mut(id.0 as usize)?.as_deref_mut()
    }

    /// Finds a partition's id by topic name and index.
    pub fn find(&self, topic: &str, partition: i32) -> Option<PartitionId> {
        let partitions = &self.topics.get(topic)?.partitions;
        partitions.get(usize::try_from(partition).ok()?).copied().flatten()
    }

    /// Returns the id of the partition that a request names.
    ///
    /// # Errors
    /// The Kafka error code for the response.
    pub fn resolve(&self, topic: &TopicKey, partition: i32) -> Result<PartitionId, i16> {
        let name = match topic {
            TopicKey::Name(name) => Some(name),
            TopicKey::Id(id) => self.names.get(id),
        };
        let found = match name {
            Some(name) => self.find(name, partition).ok_or(UNKNOWN_TOPIC_OR_PARTITION),
            None => Err(UNKNOWN_TOPIC_ID),
        };
        let is_unavailable = || !self.unavailable.is_empty() && self.unavailable.contains(&(topic.clone(), partition));
        found.map_err(|code| match self.partition_counts.get(topic) {
            _ if is_unavailable() => KAFKA_STORAGE_ERROR,
            Some(&count) if (0..count).contains(&partition) => NOT_LEADER_OR_FOLLOWER,
            Some(_) => UNKNOWN_TOPIC_OR_PARTITION,
            None => code,
        })
    }

    /// Sets a topic's partition count in the cluster; 0 if the topic is deleted.
    pub fn set_partition_count(&mut self, topic: &str, id: TopicId, count: i32) {
        for key in [self.key_by_name(topic), TopicKey::Id(id)] {
            match count {
                0 => self.partition_counts.remove(&key),
                _ => self.partition_counts.insert(key, count),
            };
        }
    }

    /// Sets the partitions that this broker leads but could not open.
    pub fn set_unavailable(&mut self, partitions: impl IntoIterator<Item = (TopicPartition, TopicId)>) {
        self.unavailable.clear();
        for (TopicPartition { topic, partition }, id) in partitions {
            self.unavailable.insert((TopicKey::Name(topic), partition));
            self.unavailable.insert((TopicKey::Id(id), partition));
        }
    }

    /// Returns the key for a topic name.
    pub fn key_by_name(&self, name: &str) -> TopicKey {
        TopicKey::Name(self.shared_name(name))
    }

    /// Returns the stored name of a known topic, which avoids an allocation, and a copy of any other name.
    pub fn shared_name(&self, name: &str) -> Arc<str> {
        let known = self.topics.get_key_value(name).map(|(known, _)| Arc::clone(known));
        known.unwrap_or_else(|| Arc::from(name))
    }

    /// Returns the topic name for a key, if it is known.
    pub fn name<'a>(&'a self, key: &'a TopicKey) -> Option<&'a str> {
        match key {
            TopicKey::Name(name) => Some(name),
            TopicKey::Id(id) => self.names.get(id).map(|name| &**name),
        }
    }

    /// Returns all partitions in id order.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &Entry<T>)> {
        let entries = self.entries.iter().enumerate();
        entries.filter_map(|(i, entry)| Some((PartitionId(i as u64), entry.as_deref()?)))
    }
}
