//! [`Quorum`]: the consensus protocol as a sans-I/O state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::anchored_fs::AnchoredFs;
use ottla_log::fs::LogFs;
use ottla_record::batch::BATCH_OVERHEAD;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::{RawNode, SnapshotStatus};

use crate::entry::{self, MAX_BATCH_BYTES, RECORD_OVERHEAD_MAX};
use crate::error::QuorumError;
use crate::log::{JobDone, LogWriter, Op, PersistJob};
use crate::message::{self, node_id, raft_id};
use crate::recovery::{RecoveryReport, recover};
use crate::snapshot::{KraftRecords, SnapshotId, SnapshotMeta};
use crate::state::VoterState;
use crate::store::{Store, StoreLimits};
use crate::types::{Event, Outgoing, Proposed, QuorumConfig, QuorumStatus, VoterProgress, Work};
use crate::voters::{self, DirectoryId, Voter};

pub(crate) const MESSAGES_IN_FLIGHT_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<Op>,
    pub(crate) messages: Vec<Outgoing>,
    pub(crate) number: u64,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    pub(crate) installed: Option<SnapshotMeta>,
    pub(crate) written: Option<SnapshotMeta>,
    pub(crate) fresh: bool,
}

/// How long a snapshot to one follower has been in flight.
#[derive(Default)]
pub(crate) struct SnapshotTimer {
    pub(crate) waited_ticks: usize,
    pub(crate) failures: u32,
}

/// One voter's state machine. It writes no files, reads no clock and starts no tasks. The runtime passes it ticks,
/// messages and proposals, runs the jobs that it returns, and sends its messages.
pub struct Quorum {
    pub(crate) raft: RawNode<Store>,
    pub(crate) own_id: i32,
    pub(crate) wall_ms: i64,
    pub(crate) out: Work,
    pub(crate) next: Batch,
    pub(crate) in_flight: Option<Batch>,
    pub(crate) leads: Option<i32>,
    pub(crate) claimed: bool,
    pub(crate) noop: Option<(u64, Bytes)>,
    pub(crate) next_offset: i64,
    pub(crate) known_leader: (i32, i32),
    pub(crate) high_watermark: i64,
    pub(crate) vote: (u64, u64),
    /// The epoch that `quorum-state` holds on disk.
    pub(crate) durable_term: u64,
    pub(crate) snapshot_records: VecDeque<(SnapshotId, Vec<Bytes>)>,
    pub(crate) writing_snapshot: bool,
    pub(crate) config: QuorumConfig,
    /// The connected controllers.
    pub(crate) peers: BTreeMap<i32, DirectoryId>,
    /// For each node, the directory id that it had when raft's replication progress for it was recorded.
    pub(crate) tracked_directories: BTreeMap<i32, DirectoryId>,
    pub(crate) reported_voters: Vec<Voter>,
    pub(crate) snapshot_timers: BTreeMap<u64, SnapshotTimer>,
    /// The voters that have granted this node a pre-vote since startup: see `awaits_all_voters`.
    pub(crate) takeover_grants: BTreeSet<i32>,
    pub(crate) failed: Option<String>,
}

impl std::fmt::Debug for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quorum")
            .field("status", &self.status())
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}

impl Quorum {
    /// Opens or creates `dir` and recovers it. Blocking. A sole voter starts an election immediately, so its first
    /// [`Quorum::take_work`] already returns the job that makes it leader.
    ///
    /// # Errors
    /// `InvalidConfig`; `Corrupt` if synced data is missing or changed; `Storage`, `NoSpace`.
    #[allow(clippy::too_many_lines)] // mostly field initialization
    pub fn open(
        fs: Arc<dyn LogFs>,
        dir: &Path,
        config: &QuorumConfig,
        wall_ms: i64,
    ) -> Result<(Self, LogWriter, RecoveryReport), QuorumError> {
        config.validate()?;
        let found = recover(&*fs, dir, config.cached_bytes)?.of_quorum(config)?;
        let fs: Arc<dyn LogFs> =
            AnchoredFs::new(fs, dir.to_path_buf()).map_err(QuorumError::storage("opening the directory"))?;
        let reported_voters = found.history.latest().to_vec();
        let lone = voters::node_ids(&reported_voters) == [config.node_id];
        let end_offset = found.table.end_offset();
        let last_epoch = found.table.epoch(found.table.last_index()).unwrap_or(0);
        let state = match found.state {
            Some(state) => state,
            // A missing state file is safe only with an empty log or a sole voter, which can only vote for itself. Any
            // other voter might vote twice in one epoch.
            None if end_offset == 0 || lone => VoterState {
                epoch: last_epoch,
                ..VoterState::INITIAL
            },
            None => {
                return Err(QuorumError::Corrupt {
                    file: crate::state::QUORUM_STATE_FILE.to_owned(),
                    position: 0,
                    reason: "the file is missing, but the log is not empty".to_owned(),
                });
            }
        };
        let writer = LogWriter::new(
            Arc::clone(&fs),
            dir,
            config.voters.clone(),
            (end_offset, found.table.rows.back().map(|row| row.epoch)),
            found.recovery_point,
            found.table.segments.back().map(|segment| segment.base_offset),
        )?;
        let (newest, records) = found
            .newest
            .map_or((None, Vec::new()), |(meta, records)| (Some(meta), records));
        let applied = newest.as_ref().map_or(found.table.base.index, |meta| meta.index);
        let hard_state = HardState {
            term: state.epoch.max(last_epoch) as u64,
            vote: if state.epoch < last_epoch {
                0
            } else {
                raft_id_or_zero(state.voted_id)
            },
            commit: applied,
            ..HardState::default()
        };
        let limits = StoreLimits {
            segment_bytes: config.segment_bytes,
            cached_bytes: config.cached_bytes,
            snapshots_kept: config.snapshots_kept,
        };
        let high_watermark = found.table.end_offset_of(applied).unwrap_or(0);
        let mut store = Store::new(fs, dir, limits, found.table, hard_state.clone(), found.history);
        store.set_snapshots(found.snapshots, newest.clone());
        let ticks = config.election_ticks;
        let raft_config = raft::Config {
            id: raft_id(config.node_id),
            election_tick: ticks,
            min_election_tick: ticks,
            max_election_tick: 2 * ticks + 1,
            heartbeat_tick: config.heartbeat_ticks,
            applied,
            max_size_per_msg: config.message_bytes,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            max_committed_size_per_ready: 4 << 20,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let failed = |error: raft::Error| QuorumError::Failed {
            reason: error.to_string(),
        };
        let raft = RawNode::new(&raft_config, store, &logger).map_err(failed)?;
        let mut quorum = Self {
            raft,
            own_id: config.node_id,
            wall_ms,
            out: Work::default(),
            next: Batch::default(),
            in_flight: None,
            leads: None,
            claimed: false,
            noop: None,
            next_offset: end_offset,
            known_leader: (-1, state.epoch),
            high_watermark,
            vote: (hard_state.term, hard_state.vote),
            durable_term: hard_state.term,
            snapshot_records: VecDeque::new(),
            writing_snapshot: false,
            config: config.clone(),
            peers: BTreeMap::new(),
            tracked_directories: BTreeMap::new(),
            reported_voters,
            snapshot_timers: BTreeMap::new(),
            takeover_grants: BTreeSet::new(),
            failed: None,
        };
        if let Some(meta) = newest {
            quorum.out.events.push(Event::Snapshot { meta, records });
        }
        quorum.apply_membership()?;
        if lone {
            quorum.campaign()?;
        }
        Ok((quorum, writer, found.report))
    }

    /// Advances the logical clock by one tick.
    ///
    /// # Errors
    /// `Failed`.
    pub fn tick(&mut self, wall_ms: i64) -> Result<(), QuorumError> {
        self.wall_ms = wall_ms;
        if self.is_installing() {
            // An election now would make raft read entries that the snapshot replaces.
            return Ok(());
        }
        if self.leads.is_none() && !(self.is_voter() && self.may_campaign()) {
            return self.tick_observer();
        }
        self.expire_lost_snapshots()?;
        self.drive(|raft| {
            raft.tick();
            Ok(())
        })
    }

    /// Handles one complete message from another voter. Stale and unexpected messages are ignored.
    ///
    /// # Errors
    /// `MalformedMessage`; `Failed`.
    pub fn step(&mut self, bytes: &Bytes, wall_ms: i64) -> Result<(), QuorumError> {
        self.wall_ms = wall_ms;
        let mut message = message::decode(bytes)?;
        self.check_sender(&message)?;
        if self.ignores(&message) || self.awaits_all_voters(&message) {
            return Ok(());
        }
        if message.get_msg_type() == MessageType::MsgSnapshot {
            // Raft rejects a snapshot whose configuration lacks the receiver, so add this node as a learner.
            let members = message.mut_snapshot().mut_metadata().mut_conf_state();
            if !members.voters.contains(&raft_id(self.own_id)) {
                members.learners.push(raft_id(self.own_id));
            }
        }
        self.drive(|raft| match raft.step(message) {
            Err(raft::Error::StepPeerNotFound | raft::Error::StepLocalMsg) => Ok(()),
            other => other,
        })
    }

    /// Validates the message fields that raft does not check, and whose invalid values would make it panic.
    fn check_sender(&self, message: &Message) -> Result<(), QuorumError> {
        if message.to != raft_id(self.own_id) || message.from == message.to {
            return Err(QuorumError::malformed(format!(
                "from node {} to node {}, this is node {}",
                node_id(message.from),
                node_id(message.to),
                self.own_id
            )));
        }
        let log = &self.raft.raft.raft_log;
        let known = message.term >= self.raft.raft.term;
        if known && message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > log.last_index() {
            // This node once acknowledged more entries than its log has now, so its disk has lost synced data.
            return Err(QuorumError::malformed(format!(
                "heartbeat commits entry {}, the log ends at {}",
                message.commit,
                log.last_index()
            )));
        }
        Ok(())
    }

    /// Proposes one batch: all of its records are committed, or none is.
    ///
    /// # Errors
    /// `NotLeader` unless this node has claimed leadership ([`Event::Claimed`]); `ProposalSize`; `Failed`.
    pub fn propose(&mut self, records: &[Bytes], wall_ms: i64) -> Result<Proposed, QuorumError> {
        self.wall_ms = wall_ms;
        let epoch = self.active_epoch()?;
        let size_bytes = BATCH_OVERHEAD
            + records
                .iter()
                .map(|record| record.len() + RECORD_OVERHEAD_MAX)
                .sum::<usize>();
        if records.is_empty() || size_bytes > MAX_BATCH_BYTES {
            return Err(QuorumError::ProposalSize {
                records: records.len(),
                size_bytes,
                limit_bytes: MAX_BATCH_BYTES,
            });
        }
        let batch = entry::data_batch(self.next_offset, epoch, wall_ms, records);
        self.propose_batch(batch, records.len() as i64, epoch)
    }

    pub(crate) fn active_epoch(&self) -> Result<i32, QuorumError> {
        self.check_failed()?;
        let (leader_id, epoch) = self.known_leader;
        self.leads.filter(|_| self.claimed).ok_or(QuorumError::NotLeader {
            node_id: self.own_id,
            leader_id,
            epoch,
        })
    }

    pub(crate) fn propose_batch(&mut self, data: Bytes, count: i64, epoch: i32) -> Result<Proposed, QuorumError> {
        let base_offset = self.next_offset;
        let mut proposal = Message::default();
        proposal.set_msg_type(MessageType::MsgPropose);
        proposal.from = raft_id(self.own_id);
        let entry = Entry {
            data,
            ..Entry::default()
        };
        proposal.mut_entries().push(entry);
        self.next_offset += count;
        self.drive(|raft| raft.step(proposal))?;
        Ok(Proposed {
            base_offset,
            last_offset: base_offset + count - 1,
            epoch,
        })
    }

    /// Requests a snapshot of everything below `end_offset`, which the next job writes. The log before the oldest
    /// retained snapshot is then deleted. Returns false if a snapshot is still being written.
    ///
    /// # Errors
    /// `SnapshotOffset` if no committed batch ends there, or an equal or newer snapshot exists; `Failed`.
    pub fn create_snapshot(
        &mut self,
        end_offset: i64,
        last_contained_log_timestamp_ms: i64,
        records: Vec<Bytes>,
    ) -> Result<bool, QuorumError> {
        self.check_failed()?;
        if self.writing_snapshot {
            return Ok(false);
        }
        let reject = |reason| Err(QuorumError::SnapshotOffset { end_offset, reason });
        let store = self.raft.store();
        if end_offset > self.high_watermark {
            return reject("it is beyond the last delivered batch");
        }
        if store
            .newest_snapshot()
            .is_some_and(|newest| newest.id.end_offset >= end_offset)
        {
            return reject("an equal or newer snapshot exists");
        }
        let Some(index) = store.table().index_ending_at(end_offset).filter(|index| *index > 0) else {
            return reject("no batch ends there");
        };
        let Some(epoch) = store.table().epoch(index) else {
            return reject("no batch ends there");
        };
        let meta = SnapshotMeta {
            id: SnapshotId { end_offset, epoch },
            index,
            voters: voters::node_ids(store.history.at(end_offset)),
            last_contained_log_timestamp_ms,
            kraft: KraftRecords::of(store.history.recorded_at(end_offset)),
        };
        self.raft.mut_store().roll_before_next();
        self.next.ops.push(Op::WriteSnapshot {
            meta: meta.clone(),
            records,
        });
        self.next.written = Some(meta);
        self.writing_snapshot = true;
        Ok(true)
    }

    /// Returns the pending work. After calling any other method, call this one until the result is empty. The result
    /// includes a job only while no other job is running.
    ///
    /// # Errors
    /// `Failed`.
    pub fn take_work(&mut self) -> Result<Work, QuorumError> {
        self.collect_guarded()?;
        if self.in_flight.is_none() && !self.next.ops.is_empty() {
            let batch = std::mem::take(&mut self.next);
            self.out.job = Some(PersistJob { ops: batch.ops.clone() });
            self.in_flight = Some(Batch {
                ops: Vec::new(),
                ..batch
            });
        }
        Ok(std::mem::take(&mut self.out))
    }

    /// Reports that the last job is durable.
    ///
    /// # Errors
    /// `Failed`.
    pub fn on_persisted(&mut self, done: JobDone) -> Result<(), QuorumError> {
        self.check_failed()?;
        let Some(batch) = self.in_flight.take() else {
            return Err(self.fail("a job was reported done, but none was running".to_owned()));
        };
        if let Some((id, file)) = done.loaded {
            self.raft.mut_store().snapshot_loaded(id, file);
        }
        self.finish(batch)
    }

    /// Reports that a message could not be delivered, so that raft does not wait for the response.
    ///
    /// # Errors
    /// `Failed`.
    pub fn on_unreachable(&mut self, voter: i32, was_snapshot: bool) -> Result<(), QuorumError> {
        self.drive(|raft| {
            raft.report_unreachable(raft_id(voter));
            if was_snapshot {
                raft.report_snapshot(raft_id(voter), SnapshotStatus::Failure);
            }
            Ok(())
        })
    }

    /// Reports that the connection to a voter closed, and returns whether that voter was the leader. If so, this node
    /// may vote for a candidate immediately. Raft's check-quorum rule would otherwise make it reject candidates for a
    /// whole election timeout. A leader that is still alive is recognized again with its next message.
    ///
    /// # Errors
    /// `Failed`.
    pub fn invalidate_leader(&mut self, voter: i32) -> Result<bool, QuorumError> {
        let led = self.leads.is_none() && self.raft.raft.leader_id == raft_id(voter);
        if led {
            self.drive(|raft| {
                raft.raft.leader_id = 0;
                Ok(())
            })?;
        }
        Ok(led)
    }

    /// Starts an election now, unless this node knows a leader. Voters that still hear from a leader deny their vote.
    ///
    /// # Errors
    /// `Failed`.
    pub fn campaign(&mut self) -> Result<(), QuorumError> {
        if self.raft.raft.leader_id != 0 || !self.may_campaign() {
            return Ok(());
        }
        self.drive(RawNode::campaign)
    }

    /// Returns this node's view of the quorum.
    pub fn status(&self) -> QuorumStatus {
        let store = self.raft.store();
        let progress = |voter: &i32| {
            let matched = self
                .leads
                .and_then(|_| self.raft.raft.prs().get(raft_id(*voter)))
                .map(|peer| peer.matched);
            let known = matched.and_then(|index| store.table().end_offset_of(index));
            VoterProgress {
                node_id: *voter,
                log_end_offset: known.unwrap_or(-1),
            }
        };
        QuorumStatus {
            leader_id: self.known_leader.0,
            epoch: self.known_leader.1,
            is_active: self.claimed,
            high_watermark: self.high_watermark,
            log_end_offset: if self.leads.is_some() {
                self.next_offset
            } else {
                store.table().end_offset()
            },
            snapshot_end_offset: store.newest_snapshot().map_or(0, |meta| meta.id.end_offset),
            voters: store.voters().iter().map(progress).collect(),
            observers: self
                .peers
                .keys()
                .filter(|id| !store.voters().contains(id))
                .map(progress)
                .collect(),
        }
    }
}

fn raft_id_or_zero(node_id: i32) -> u64 {
    if node_id < 0 { 0 } else { raft_id(node_id) }
}
