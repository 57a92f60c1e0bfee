//! The slots of the fetch session cache, which all I/O threads share: ids, limits and eviction.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{CACHED_PARTITIONS_MAX, EVICTION_MS, Owner, SESSION_PARTITIONS_MAX};

/// What eviction needs to know about a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rank {
    /// The I/O thread that has the session.
    pub thread: usize,
    pub owner: Owner,
    /// Whether a follower created the session.
    pub is_privileged: bool,
    pub created_ms: i64,
    pub last_used_ms: i64,
    /// The partition count.
    pub size: usize,
}

/// The consumer sessions of one owner.
#[derive(Debug, Default)]
struct Share {
    /// (time of last use, session id).
    by_use: BTreeSet<(i64, i32)>,
    partition_count: usize,
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    capacity: usize,
    pub ranks: HashMap<i32, Rank>,
    /// (time of last use, session id). The least recently used session is evicted first, once it has been idle for
    /// `EVICTION_MS`.
    by_use: BTreeSet<(i64, i32)>,
    /// (partition count, id) of sessions older than `EVICTION_MS`. A larger session may evict a smaller one.
    by_size: BTreeSet<(usize, i32)>,
    shares: BTreeMap<Owner, Share>,
    id_state: u64,
    pub evictions: u64,
    pub partition_count: usize,
}

impl Slots {
    pub fn new(capacity: usize, seed: u64) -> Self {
        Self {
            capacity,
            id_state: seed,
            ..Self::default()
        }
    }

    /// Returns the id for a new session, or `None` if the cache is full. Adds the thread and id of each session that it
    /// evicts to `evicted`.
    pub fn allocate(&mut self, rank: Rank, evicted: &mut Vec<(usize, i32)>) -> Option<i32> {
        while self.partition_count + rank.size > CACHED_PARTITIONS_MAX {
            evicted.push(self.evict(rank, rank.size, |share| share.partition_count)?);
        }
        if rank.size > SESSION_PARTITIONS_MAX {
            return None;
        }
        if self.ranks.len() >= self.capacity {
            evicted.push(self.evict(rank, 1, |share| share.by_use.len())?);
        }
        let session_id = self.new_id();
        self.insert(session_id, rank);
        Some(session_id)
    }

    /// Evicts a session in favor of a new one. Returns its thread and id, or `None` if none can be evicted.
    ///
    /// The new session needs `needed` of a resource that has run out, and `used` returns how much of it an owner has.
    /// An owner that has more than the new session's owner would have gives way, so that none can fill the cache alone.
    fn evict(&mut self, new: Rank, needed: usize, used: fn(&Share) -> usize) -> Option<(usize, i32)> {
        let stale = self
            .by_use
            .first()
            .filter(|(last_used_ms, _)| new.created_ms - last_used_ms > EVICTION_MS);
        let smaller = || {
            self.by_size
                .first()
                .filter(|(smallest, _)| *smallest <= new.size)
                .map(|(_, id)| *id)
        };
        let of_consumer = || {
            let mut ids = self.by_use.iter().map(|(_, id)| *id);
            new.is_privileged
                .then(|| ids.find(|id| !self.ranks[id].is_privileged))?
        };
        let of_largest_share = || {
            let largest = self.shares.values().max_by_key(|share| used(share))?;
            let own = self.shares.get(&new.owner).map_or(0, used) + needed;
            largest.by_use.first().filter(|_| used(largest) > own)
        };
        let first_choice = stale.or_else(of_largest_share).map(|(_, id)| *id);
        let session_id = first_choice.or_else(smaller).or_else(of_consumer)?;
        self.evictions += 1;
        Some((self.remove(session_id)?.thread, session_id))
    }

    /// Records a use of a session. If it has lost its slot, or has grown beyond the cache's limit and so loses it now,
    /// returns `false`.
    pub fn touch(&mut self, session_id: i32, size: usize, last_used_ms: i64) -> bool {
        let rank = self.remove(session_id);
        let Some(rank) = rank.filter(|_| self.partition_count + size <= CACHED_PARTITIONS_MAX) else {
            return false;
        };
        let rank = Rank {
            last_used_ms,
            size,
            ..rank
        };
        self.insert(session_id, rank);
        true
    }

    /// Returns the ids of an owner's consumer sessions.
    pub fn of_consumer(&self, owner: Owner) -> impl Iterator<Item = i32> {
        let share = self.shares.get(&owner).into_iter();
        share.flat_map(|share| &share.by_use).map(|(_, id)| *id)
    }

    fn insert(&mut self, session_id: i32, rank: Rank) {
        if !rank.is_privileged {
            let share = self.shares.entry(rank.owner).or_default();
            share.by_use.insert((rank.last_used_ms, session_id));
            share.partition_count += rank.size;
        }
        self.partition_count += rank.size;
        self.by_use.insert((rank.last_used_ms, session_id));
        if rank.last_used_ms - rank.created_ms > EVICTION_MS && !rank.is_privileged {
            self.by_size.insert((rank.size, session_id));
        }
        self.ranks.insert(session_id, rank);
    }

    pub fn remove(&mut self, session_id: i32) -> Option<Rank> {
        let rank = self.ranks.remove(&session_id)?;
        self.partition_count -= rank.size;
        self.by_use.remove(&(rank.last_used_ms, session_id));
        self.by_size.remove(&(rank.size, session_id));
        if let Some(share) = self.shares.get_mut(&rank.owner).filter(|_| !rank.is_privileged) {
            share.by_use.remove(&(rank.last_used_ms, session_id));
            share.partition_count -= rank.size;
            if share.by_use.is_empty() {
                self.shares.remove(&rank.owner);
            }
        }
        Some(rank)
    }

    /// Returns an unused positive id. Ids come from `SplitMix64`, so that they are not sequential and easy to guess.
    fn new_id(&mut self) -> i32 {
        loop {
            self.id_state = self.id_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut mixed = self.id_state;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let id = ((mixed ^ (mixed >> 31)) & 0x7fff_ffff) as i32;
            if id != 0 && !self.ranks.contains_key(&id) {
                return id;
            }
        }
    }
}
