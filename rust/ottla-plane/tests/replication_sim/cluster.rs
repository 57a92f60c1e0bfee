//! The simulated cluster: brokers, network, producers, consumers and fault injection.

mod checks;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::BytesMut;
use ottla_log::error::Error;
use ottla_log::sim_fs::{Crash, SimFs};
use ottla_plane::data_plane::SessionId;
use ottla_plane::partition::IsrChange;

use crate::chance::Chance;
use crate::clients::{clear_epochs, produce_request, produce_result, read_from};
use crate::controller::{Controller, Rejection};
use crate::node::{Node, WALL_MS};

const BROKERS: [i32; 3] = [1, 2, 3];
/// The number of partitions with steady traffic. Any further ones are quiet, except for a rare record.
const BUSY_PARTITIONS: usize = 2;
const SOCKET_TIMEOUT_MS: i64 = 400;
const FENCE_AFTER_MS: i64 = 150;

/// A deliberately injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// Records are acknowledged before the followers have them.
    EarlyAcknowledgement,
    /// Followers omit their last fetched epoch.
    IgnoredEpoch,
    /// The leader applies its ISR proposals without the controller.
    IsrWithoutController,
    /// A broker that lost its last disk writes stays eligible to lead.
    IgnoredLoss,
    /// A broker sometimes loses the notifications of changed partitions.
    MissedWakeUp,
}

impl Bug {
    pub const ALL: [Self; 5] = [
        Self::EarlyAcknowledgement,
        Self::IgnoredEpoch,
        Self::IsrWithoutController,
        Self::IgnoredLoss,
        Self::MissedWakeUp,
    ];
}

/// A connection of a follower to its leader.
struct Link {
    session_id: SessionId,
    requests: VecDeque<(i64, Vec<u8>)>,
    responses: VecDeque<(i64, Vec<u8>)>,
    received: BytesMut,
    last_heard_ms: i64,
}

/// A producer's connection and its request in flight.
struct Producer {
    broker: i32,
    session_id: SessionId,
    index: usize,
    value: u64,
    since_ms: i64,
}

struct Machine {
    fs: SimFs,
    node: Option<Node>,
    down_since_ms: i64,
    has_lost: bool,
    /// The broker's pending ISR proposals, by partition.
    proposals: BTreeMap<usize, IsrChange>,
}

pub struct Cluster {
    chance: Chance,
    bug: Option<Bug>,
    pub controller: Controller,
    machines: BTreeMap<i32, Machine>,
    links: BTreeMap<(i32, i32), Link>,
    /// Network partitions: (from, to) pairs whose messages are dropped.
    cuts: Vec<(i32, i32)>,
    producers: Vec<Producer>,
    next_value: u64,
    /// For each partition, the offset of each acknowledged value.
    acked: Vec<BTreeMap<u64, i64>>,
    /// For each partition, the value that consumers saw at each offset. `positions` has the consumers' next offsets.
    seen: Vec<BTreeMap<i64, u64>>,
    positions: Vec<i64>,
    /// The high watermark, keyed by (partition index, leader epoch).
    watermarks: BTreeMap<(usize, i32), i64>,
    is_healed: bool,
    pub crashes: u64,
    pub now_ms: i64,
    pub trace: u64,
}

impl Cluster {
    pub fn new(seed: u64, bug: Option<Bug>, quiet_count: usize) -> Self {
        let partition_count = BUSY_PARTITIONS + quiet_count;
        let mut chance = Chance::new(seed);
        let controller = Controller::new(&BROKERS, partition_count);
        let mut machines = BTreeMap::new();
        for id in BROKERS {
            let fs = SimFs::new(chance.next());
            let node = Node::start(id, &fs, partition_count);
            let machine = Machine {
                fs,
                node: Some(node),
                down_since_ms: 0,
                has_lost: false,
                proposals: BTreeMap::new(),
            };
            machines.insert(id, machine);
        }
        Self {
            chance,
            bug,
            controller,
            machines,
            links: BTreeMap::new(),
            cuts: Vec::new(),
            producers: Vec::new(),
            next_value: 0,
            acked: vec![BTreeMap::new(); partition_count],
            seen: vec![BTreeMap::new(); partition_count],
            positions: vec![0; partition_count],
            watermarks: BTreeMap::new(),
            is_healed: false,
            crashes: 0,
            now_ms: 1_000,
            trace: 0,
        }
    }

    pub fn acked_count(&self) -> usize {
        self.acked.iter().map(BTreeMap::len).sum()
    }

    fn pick_partition(&mut self) -> usize {
        let is_rare = self.acked.len() > BUSY_PARTITIONS && self.chance.percent(5);
        let count = if is_rare { self.acked.len() } else { BUSY_PARTITIONS };
        self.chance.below(count as u64) as usize
    }

    fn node(&mut self, id: i32) -> Option<&mut Node> {
        self.machines.get_mut(&id)?.node.as_mut()
    }

    pub fn step(&mut self) {
        self.now_ms += self.chance.between(0, 8) as i64;
        if !self.is_healed {
            self.inject_fault();
        }
        self.bring_back();
        for id in BROKERS {
            for _ in 0..self.acked.len().div_ceil(BUSY_PARTITIONS) {
                self.learn(id);
                self.call_controller(id);
            }
            self.audit(id);
            self.fetch(id);
            if self.chance.percent(70)
                && let Some(node) = self.node(id)
            {
                node.dir.step_writer();
                while node.dir.readers().step() {}
                if node.known_changes % 3 == 0 {
                    node.dir.step_background();
                }
            }
            let now_ms = self.now_ms;
            if let Some(node) = self.node(id) {
                node.plane.check_in_sync(crate::node::now(now_ms));
                node.work(now_ms);
            }
        }
        self.produce();
        self.read();
        self.check_watermarks();
    }

    fn inject_fault(&mut self) {
        let id = BROKERS[self.chance.below(3) as usize];
        match self.chance.below(400) {
            0..=2 => self.crash(id, Crash::ProcessDies),
            3 if self.can_spare(id) => self.crash(id, Crash::PowerFails),
            4..=6 => {
                let to = BROKERS[self.chance.below(3) as usize];
                self.cuts.push((id, to));
            }
            7..=14 => self.cuts.clear(),
            15..=20 => {
                let index = self.pick_partition();
                self.controller.move_leader(index, id);
            }
            21..=30 => {
                let broken: Vec<_> = self.links.keys().copied().filter(|(from, _)| *from == id).collect();
                for link in broken {
                    self.disconnect(link);
                }
            }
            31..=33 => {
                // The broker is fenced but keeps running, so it loses its leaderships without knowing it.
                self.controller.fence(id);
                self.controller.unfence(id);
            }
            _ => {}
        }
    }

    /// Returns whether every partition has another replica that has all committed records and has lost no data.
    fn can_spare(&self, id: i32) -> bool {
        let has_lost = |other: &i32| *other == id || self.machines[other].has_lost;
        self.controller.partitions.iter().all(|partition| {
            let mut holders = partition.isr.iter().chain(&partition.elr);
            holders.any(|other| !has_lost(other))
        })
    }

    fn crash(&mut self, id: i32, crash: Crash) {
        let machine = self.machines.get_mut(&id).expect("known");
        if machine.node.take().is_none() {
            return;
        }
        machine.fs.restart(crash);
        machine.down_since_ms = self.now_ms;
        machine.has_lost |= crash == Crash::PowerFails;
        machine.proposals.clear();
        self.crashes += 1;
        let links: Vec<_> = self
            .links
            .keys()
            .copied()
            .filter(|(from, to)| [*from, *to].contains(&id))
            .collect();
        for link in links {
            self.disconnect(link);
        }
        self.producers.retain(|producer| producer.broker != id);
    }

    fn bring_back(&mut self) {
        for id in BROKERS {
            let machine = self.machines.get_mut(&id).expect("known");
            if machine.node.is_some() {
                continue;
            }
            let down_ms = self.now_ms - machine.down_since_ms;
            if down_ms > FENCE_AFTER_MS {
                self.controller.fence(id);
            }
            if down_ms > 50 && (self.is_healed || self.chance.percent(3)) {
                let has_lost = std::mem::take(&mut machine.has_lost) && self.bug != Some(Bug::IgnoredLoss);
                machine.node = Some(Node::start(id, &machine.fs, self.acked.len()));
                self.controller.register(id, has_lost);
            }
        }
    }

    /// Delivers metadata changes to a broker, in order but delayed.
    fn learn(&mut self, id: i32) {
        let now_ms = self.now_ms;
        let epochs = &self.controller.broker_epochs;
        let fenced = &self.controller.fenced;
        let epochs = epochs
            .iter()
            .map(|(id, epoch)| (*id, if fenced.contains(id) { -1 } else { *epoch }));
        let mut epochs: std::collections::HashMap<i32, i64> = epochs.collect();
        epochs.insert(id, self.controller.broker_epochs[&id]);
        let is_slow = self.chance.percent(60) && !self.is_healed;
        let machine = self.machines.get_mut(&id).expect("known");
        let Some(node) = machine.node.as_mut().filter(|_| !is_slow) else {
            return;
        };
        node.plane.set_broker_epochs(epochs);
        if node.known_changes == 0 {
            // A newly started broker loads the current state, as from a snapshot.
            for (index, registration) in self.controller.partitions.iter().enumerate() {
                node.assume_role(index, registration, now_ms);
            }
            node.known_changes = self.controller.changes.len();
        } else if let Some((index, registration)) = self.controller.changes.get(node.known_changes) {
            node.assume_role(*index, registration, now_ms);
            node.known_changes += 1;
            machine
                .proposals
                .retain(|proposed, change| proposed != index || change.partition_epoch >= registration.partition_epoch);
        }
        if self.controller.fenced.contains(&id) && node.known_changes == self.controller.changes.len() {
            self.controller.unfence(id);
        }
    }

    fn call_controller(&mut self, id: i32) {
        let now_ms = self.now_ms;
        let machine = self.machines.get_mut(&id).expect("known");
        let Some(node) = machine.node.as_mut() else { return };
        for (at, change) in node.plane.take_isr_changes() {
            machine.proposals.insert(at.partition as usize, change);
        }
        if self.bug == Some(Bug::IsrWithoutController) {
            for (index, change) in std::mem::take(&mut machine.proposals) {
                let mut decided = self.controller.partitions[index].clone();
                decided.leader = id;
                decided.leader_epoch = change.leader_epoch;
                decided.partition_epoch = change.partition_epoch + 1;
                decided.isr = change.new_isr.iter().map(|(id, _)| *id).collect();
                node.assume_role(index, &decided, now_ms);
            }
            return;
        }
        if !self.chance.percent(30) {
            return;
        }
        let Some((index, change)) = machine.proposals.pop_first() else {
            return;
        };
        match self.controller.alter(id, index, &change) {
            // The response is sometimes lost. The result then arrives through the metadata.
            Ok(()) if self.chance.percent(50) => {
                let decided = self.controller.partitions[index].clone();
                if decided.leader == id {
                    node.assume_role(index, &decided, now_ms);
                }
            }
            Ok(()) | Err(Rejection::Outdated) => {}
            Err(Rejection::Ineligible) => node.partition(index).reject_isr_change(change.partition_epoch),
        }
    }

    fn is_cut(&self, from: i32, to: i32) -> bool {
        self.cuts.contains(&(from, to))
    }

    fn disconnect(&mut self, (from, to): (i32, i32)) {
        let now_ms = self.now_ms;
        let Some(link) = self.links.remove(&(from, to)) else {
            return;
        };
        if let Some(leader) = self.node(to) {
            leader.plane.close_session(link.session_id);
        }
        if let Some(fetcher) = self.node(from).and_then(|node| node.fetchers.get_mut(&to)) {
            fetcher.on_disconnected(now_ms);
        }
    }

    /// Drives a broker's fetchers: sends their requests and delivers the responses through the network.
    fn fetch(&mut self, id: i32) {
        let leaders: Vec<i32> = self
            .node(id)
            .map_or_else(Vec::new, |node| node.fetchers.keys().copied().collect());
        for leader_id in leaders {
            self.send_requests(id, leader_id);
            self.carry(id, leader_id);
            let is_quiet = |link: &Link| self.now_ms - link.last_heard_ms > SOCKET_TIMEOUT_MS;
            if self.links.get(&(id, leader_id)).is_some_and(is_quiet) {
                self.disconnect((id, leader_id));
            }
        }
    }

    fn send_requests(&mut self, id: i32, leader_id: i32) {
        let (now_ms, broker_epoch) = (self.now_ms, self.controller.broker_epochs[&id]);
        let is_nudged = self.chance.percent(2);
        let Some(fetcher) = self.node(id).and_then(|node| node.fetchers.get_mut(&leader_id)) else {
            return;
        };
        let nudge = is_nudged.then(|| fetcher.nudge(broker_epoch)).flatten();
        let Some(mut request) = nudge.or_else(|| fetcher.next_request(broker_epoch, now_ms)) else {
            return;
        };
        if self.bug == Some(Bug::IgnoredEpoch) {
            clear_epochs(&mut request);
        }
        if !self.links.contains_key(&(id, leader_id)) {
            let Some(leader) = self.node(leader_id) else {
                if let Some(fetcher) = self.node(id).and_then(|node| node.fetchers.get_mut(&leader_id)) {
                    fetcher.on_disconnected(now_ms);
                }
                return;
            };
            let link = Link {
                session_id: leader.plane.open_session(),
                requests: VecDeque::new(),
                responses: VecDeque::new(),
                received: BytesMut::new(),
                last_heard_ms: now_ms,
            };
            self.links.insert((id, leader_id), link);
        }
        let arrival_ms = now_ms + self.chance.between(0, 10) as i64;
        if let Some(link) = self.links.get_mut(&(id, leader_id)) {
            link.last_heard_ms = now_ms;
            link.requests.push_back((arrival_ms, request));
        }
    }

    fn carry(&mut self, id: i32, leader_id: i32) {
        let now_ms = self.now_ms;
        let (is_cut, is_cut_back) = (self.is_cut(id, leader_id), self.is_cut(leader_id, id));
        let delay_ms = self.chance.between(0, 10) as i64;
        let Some(link) = self.links.get_mut(&(id, leader_id)) else {
            return;
        };
        let leader = self
            .machines
            .get_mut(&leader_id)
            .and_then(|machine| machine.node.as_mut());
        let Some(leader) = leader else { return };
        while !is_cut
            && link
                .requests
                .front()
                .is_some_and(|(arrival_ms, _)| *arrival_ms <= now_ms)
        {
            if let Some((_, request)) = link.requests.pop_front() {
                leader.plane.on_received(link.session_id, BytesMut::from(&request[..]));
                leader.advance(link.session_id, now_ms);
            }
        }
        let response = leader.take(link.session_id);
        if !response.is_empty() {
            link.responses.push_back((now_ms + delay_ms, response));
        }
        while !is_cut_back
            && link
                .responses
                .front()
                .is_some_and(|(arrival_ms, _)| *arrival_ms <= now_ms)
        {
            if let Some((_, response)) = link.responses.pop_front() {
                link.received.extend_from_slice(&response);
                link.last_heard_ms = now_ms;
            }
        }
        while let Some(size) = link
            .received
            .first_chunk::<4>()
            .map(|size| i32::from_be_bytes(*size) as usize)
            && link.received.len() >= 4 + size
        {
            let mut frame = link.received.split_to(4 + size);
            let frame = frame.split_off(4);
            let follower = self.machines.get_mut(&id).and_then(|machine| machine.node.as_mut());
            if let Some(fetcher) = follower.and_then(|node| node.fetchers.get_mut(&leader_id)) {
                fetcher
                    .on_response(frame, now_ms, WALL_MS + now_ms)
                    .expect("a response");
            }
        }
    }

    /// Sends one record at a time with acks=all to the leader according to the controller, and collects the results.
    fn produce(&mut self) {
        let now_ms = self.now_ms;
        for producer in std::mem::take(&mut self.producers) {
            let Some(node) = self.node(producer.broker) else {
                continue;
            };
            let response = node.take(producer.session_id);
            if response.is_empty() {
                if now_ms - producer.since_ms < 2_000 {
                    self.producers.push(producer);
                } else {
                    node.plane.close_session(producer.session_id);
                }
                continue;
            }
            node.plane.close_session(producer.session_id);
            let (error_code, base_offset) = produce_result(&response);
            (producer.value, error_code, base_offset, now_ms).hash(&mut Tracer(&mut self.trace));
            if error_code == 0 {
                self.acked[producer.index].insert(producer.value, base_offset);
            }
        }
        if self.producers.len() > 8 || !self.chance.percent(if self.is_healed { 10 } else { 60 }) {
            return;
        }
        let index = self.pick_partition();
        let known = self.controller.partitions[index].leader;
        // Some producers have stale metadata.
        let broker = if self.chance.percent(20) {
            BROKERS[self.chance.below(3) as usize]
        } else {
            known
        };
        self.next_value += 1;
        let (value, padding) = (self.next_value, self.chance.below(200) as usize);
        let acks = if self.bug == Some(Bug::EarlyAcknowledgement) {
            1
        } else {
            -1
        };
        let Some(node) = self.node(broker) else { return };
        let session_id = node.plane.open_session();
        node.plane.on_received(
            session_id,
            BytesMut::from(&produce_request(index, acks, value, padding)[..]),
        );
        node.advance(session_id, now_ms);
        self.producers.push(Producer {
            broker,
            session_id,
            index,
            value,
            since_ms: now_ms,
        });
    }

    /// Consumes from the leader according to the controller. A record that was read once must never change.
    fn read(&mut self) {
        let index = self.pick_partition();
        let (leader, leader_epoch) = {
            let registration = &self.controller.partitions[index];
            (registration.leader, registration.leader_epoch)
        };
        let position = self.positions[index];
        let Some(node) = self.node(leader) else { return };
        let records = match read_from(node, index, position, leader_epoch) {
            Ok(records) => records,
            Err(Error::NotLeader { .. } | Error::UnknownLeaderEpoch { .. }) => return,
            Err(error) => panic!("a reader at {position} gets: {error}"),
        };
        for (offset, value) in records {
            self.positions[index] = offset + 1;
            let before = self.seen[index].insert(offset, value);
            assert!(
                before.is_none_or(|before| before == value),
                "offset {offset} of {index} changed"
            );
        }
    }

    fn check_watermarks(&mut self) {
        for machine in self.machines.values() {
            let Some(node) = &machine.node else { continue };
            for index in 0..self.acked.len() {
                let partition = node.partition(index);
                let (leader_id, leader_epoch) = partition.leader();
                if leader_id == node.id {
                    let high_watermark = partition.offsets().high_watermark;
                    let before = self.watermarks.insert((index, leader_epoch), high_watermark);
                    assert!(
                        before.is_none_or(|before| before <= high_watermark),
                        "a watermark went back"
                    );
                }
            }
        }
    }

    pub fn heal(&mut self) {
        self.is_healed = true;
        self.cuts.clear();
    }
}

struct Tracer<'a>(&'a mut u64);

impl Hasher for Tracer<'_> {
    fn finish(&self) -> u64 {
        *self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        let mut hasher = DefaultHasher::new();
        (*self.0, bytes).hash(&mut hasher);
        *self.0 = hasher.finish();
    }
}
