//! Tests of one or two voters on real directories.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ottla_log::fs::{LogFs, OpenMode};
use ottla_log::real_fs::RealFs;
use ottla_log::sim_fs::{Crash, SimFs};
use raft::eraftpb::{Message, MessageType};

use crate::*;

struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("ottla-quorum-{}-{name}", std::process::id()));
        let _ = RealFs.remove_dir_all(&path);
        RealFs.create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = RealFs.remove_dir_all(&self.0);
    }
}

struct Lone {
    quorum: Quorum,
    writer: LogWriter,
    report: RecoveryReport,
    events: Vec<Event>,
}

impl Lone {
    fn try_open(dir: &Path, config: &QuorumConfig) -> Result<Self, QuorumError> {
        Self::open_on(Arc::new(RealFs), dir, config)
    }

    fn open_on(fs: Arc<dyn LogFs>, dir: &Path, config: &QuorumConfig) -> Result<Self, QuorumError> {
        let (quorum, writer, report) = Quorum::open(fs, dir, config, 1_000)?;
        let mut lone = Self {
            quorum,
            writer,
            report,
            events: Vec::new(),
        };
        lone.settle();
        Ok(lone)
    }

    fn open(dir: &Path) -> Self {
        Self::try_open(dir, &QuorumConfig::new(1, vec![1])).unwrap()
    }

    fn settle(&mut self) {
        loop {
            let work = self.quorum.take_work().unwrap();
            assert_eq!(work.messages, []);
            self.events.extend(work.events);
            let Some(job) = work.job else { break };
            let done = self.writer.run(&job).unwrap();
            self.quorum.on_persisted(done).unwrap();
        }
    }

    fn propose(&mut self, records: &[&str]) -> Proposed {
        let records: Vec<Bytes> = records
            .iter()
            .map(|text| Bytes::copy_from_slice(text.as_bytes()))
            .collect();
        let proposed = self.quorum.propose(&records, 2_000).unwrap();
        self.settle();
        proposed
    }

    /// Returns the known records, starting with those of the snapshot.
    fn records(&self) -> Vec<String> {
        let text = |record: &Bytes| String::from_utf8(record.to_vec()).unwrap();
        let mut all = Vec::new();
        for event in &self.events {
            match event {
                Event::Snapshot { records, .. } => all = records.iter().map(text).collect(),
                Event::Committed(batch) => all.extend(batch.records.iter().map(text)),
                _ => {}
            }
        }
        all
    }
}

fn file(dir: &Path, name: &str) -> Arc<dyn ottla_log::fs::LogFile> {
    RealFs.open(&dir.join(name), OpenMode::ReadWrite).unwrap()
}

#[test]
fn a_sole_voter_leads_immediately_and_commits_its_writes() {
    let dir = Dir::new("lone");
    let mut lone = Lone::open(&dir.0);
    assert!(lone.events.contains(&Event::Claimed { epoch: 1 }));
    let proposed = lone.propose(&["a", "b"]);
    assert_eq!(
        proposed,
        Proposed {
            base_offset: 1,
            last_offset: 2,
            epoch: 1
        }
    );
    assert_eq!(lone.records(), ["a", "b"]);
    let status = lone.quorum.status();
    assert_eq!(
        (status.leader_id, status.epoch, status.is_active, status.high_watermark),
        (1, 1, true, 3)
    );
}

#[test]
fn a_follower_that_waits_for_its_disk_keeps_its_leader_in_office() {
    let dirs = [Dir::new("slow-1"), Dir::new("slow-2")];
    let mut configs = [1, 2].map(|node_id| QuorumConfig::new(node_id, vec![1, 2]));
    configs[1].election_ticks *= 3; // the first voter wins
    let mut voters = [0, 1].map(|at| Lone::try_open(&dirs[at].0, &configs[at]).unwrap());
    let mut run = |ticks: usize, is_slow: bool| {
        if is_slow {
            voters[0].quorum.propose(&[Bytes::from_static(b"a")], 0).unwrap();
        }
        for at in [0, 1].repeat(ticks) {
            voters[at].quorum.tick(0).unwrap();
            let work = voters[at].quorum.take_work().unwrap();
            for message in work.messages {
                voters[1 - at].quorum.step(&message.bytes, 0).unwrap();
            }
            if let Some(job) = work.job.filter(|_| !is_slow || at == 0) {
                let done = voters[at].writer.run(&job).unwrap();
                voters[at].quorum.on_persisted(done).unwrap();
            }
        }
        let status = voters[0].quorum.status();
        (status.is_active, status.epoch, status.high_watermark)
    };
    let before = run(50, false);
    assert!(before.0);
    assert_eq!(run(50, true), before, "still the leader, and nothing more is committed");
}

#[test]
fn a_leader_that_is_deposed_before_its_first_write_still_writes_a_whole_batch() {
    let dir = Dir::new("deposed");
    let (mut quorum, mut writer, _) =
        Quorum::open(Arc::new(RealFs), &dir.0, &QuorumConfig::new(1, vec![1]), 0).unwrap();
    let mut heartbeat = Message::default();
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    (heartbeat.from, heartbeat.to, heartbeat.term) = (message::raft_id(2), message::raft_id(1), 5);
    quorum.step(&message::encode(&heartbeat).unwrap(), 0).unwrap();
    let job = quorum.take_work().unwrap().job.unwrap();
    quorum.on_persisted(writer.run(&job).unwrap()).unwrap();
    let status = quorum.status();
    assert_eq!((status.leader_id, status.epoch, status.log_end_offset), (2, 5, 1));
}

#[test]
fn nothing_is_committed_before_the_job_is_done() {
    let dir = Dir::new("wait");
    let mut lone = Lone::open(&dir.0);
    lone.quorum.propose(&[Bytes::from_static(b"a")], 0).unwrap();
    let job = lone.quorum.take_work().unwrap().job.unwrap();
    lone.quorum.propose(&[Bytes::from_static(b"b")], 0).unwrap();
    lone.quorum.propose(&[Bytes::from_static(b"c")], 0).unwrap();
    let work = lone.quorum.take_work().unwrap();
    assert!(work.job.is_none() && work.events.is_empty());
    let done = lone.writer.run(&job).unwrap();
    lone.quorum.on_persisted(done).unwrap();
    let work = lone.quorum.take_work().unwrap();
    assert_eq!(work.events.len(), 1);
    assert!(work.job.is_some(), "b and c share the next job");
}

#[test]
fn a_restart_replays_in_a_higher_epoch() {
    let dir = Dir::new("restart");
    let mut lone = Lone::open(&dir.0);
    lone.propose(&["a", "b"]);
    lone.propose(&["c"]);
    drop(lone);
    let mut lone = Lone::open(&dir.0);
    assert_eq!(lone.records(), ["a", "b", "c"]);
    assert!(lone.events.contains(&Event::Claimed { epoch: 2 }));
    assert_eq!(
        lone.propose(&["d"]),
        Proposed {
            base_offset: 5,
            last_offset: 5,
            epoch: 2
        }
    );
}

#[test]
fn the_log_before_snapshots_is_deleted_and_indexes_stay_correct() {
    let dir = Dir::new("snapshot");
    let config = QuorumConfig {
        cached_bytes: 0,
        ..QuorumConfig::new(1, vec![1])
    };
    for round in 0..6 {
        let mut lone = Lone::try_open(&dir.0, &config).unwrap();
        for step in 0..3 {
            lone.propose(&[&format!("{round}.{step}"), "x"]);
            let records = lone.records();
            let end_offset = lone.quorum.status().high_watermark;
            let bytes: Vec<Bytes> = records
                .iter()
                .map(|text| Bytes::copy_from_slice(text.as_bytes()))
                .collect();
            assert!(lone.quorum.create_snapshot(end_offset, 0, bytes).unwrap());
            lone.settle();
            lone.propose(&["after"]);
            lone.propose(&["after"]);
        }
        let names = RealFs.read_dir(&dir.0).unwrap();
        let count = |extension| {
            names
                .iter()
                .filter(|name| name.name.rsplit('.').next() == Some(extension))
                .count()
        };
        assert_eq!(count("checkpoint"), 2);
        assert!(count("log") <= 4, "{names:?}");
        assert_eq!(lone.records().len(), (round * 3 + 3) * 4);
    }
}

#[test]
fn a_corrupt_newest_snapshot_is_replaced_by_the_previous_one_and_the_log() {
    let dir = Dir::new("snapshot-corruption");
    let mut lone = Lone::open(&dir.0);
    let mut ends = Vec::new();
    for round in 0..2 {
        lone.propose(&[&format!("{round}")]);
        let end = lone.quorum.status().high_watermark;
        ends.push(end);
        let records: Vec<Bytes> = lone.records().into_iter().map(Bytes::from).collect();
        lone.quorum.create_snapshot(end, 0, records).unwrap();
        lone.settle();
    }
    drop(lone);
    let name = SnapshotId {
        end_offset: ends[1],
        epoch: 1,
    }
    .file_name();
    file(&dir.0, &name).truncate(100).unwrap();
    let lone = Lone::open(&dir.0);
    assert_eq!(lone.records(), ["0", "1"]);
    assert_eq!(lone.report.corrupt_snapshots.len(), 1);
}

#[test]
fn a_torn_tail_is_truncated_but_synced_data_must_be_present() {
    let dir = Dir::new("torn");
    let mut lone = Lone::open(&dir.0);
    lone.propose(&["a"]);
    drop(lone);
    let log = file(&dir.0, "00000000000000000000.log");
    let size = log.size_bytes().unwrap();
    log.write_all_at(&[std::io::IoSlice::new(b"half a batch")], size)
        .unwrap();
    let lone = Lone::open(&dir.0);
    assert_eq!((lone.report.torn_bytes, lone.records().len()), (12, 1));
    drop(lone);
    let size = log.size_bytes().unwrap();
    log.truncate(size - 1).unwrap();
    let error = Lone::try_open(&dir.0, &QuorumConfig::new(1, vec![1]))
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("00000000000000000000.log is corrupt at byte"), "{error}");
}

#[test]
fn corruption_in_the_middle_is_rejected_and_reported() {
    let dir = Dir::new("corruption");
    let mut lone = Lone::open(&dir.0);
    lone.propose(&["a"]);
    lone.propose(&["b"]);
    drop(lone);
    let log = file(&dir.0, "00000000000000000000.log");
    log.write_all_at(&[std::io::IoSlice::new(&[0xff])], 91 + 61 + 4)
        .unwrap();
    let error = Lone::try_open(&dir.0, &QuorumConfig::new(1, vec![1]))
        .err()
        .unwrap()
        .to_string();
    assert!(error.contains("corrupt at byte 91") && error.contains("crc"), "{error}");
}

#[test]
fn a_log_that_is_shortened_after_a_power_failure_is_corrupt() {
    let (fs, dir, config) = (SimFs::new(1), Path::new("/metadata"), QuorumConfig::new(1, vec![1]));
    let mut lone = Lone::open_on(Arc::new(fs.clone()), dir, &config).unwrap();
    lone.propose(&["a"]);
    drop(lone);
    for seed in 0..10 {
        let fs = fs.fork(seed);
        fs.restart(Crash::PowerFails);
        let path = dir.join("00000000000000000000.log");
        fs.corrupt(&path, Some(&fs.read(&path).unwrap()[..100]));
        let opened = Lone::open_on(Arc::new(fs), dir, &config);
        assert!(matches!(opened.err(), Some(QuorumError::Corrupt { .. })), "seed {seed}");
    }
}

#[test]
fn a_raised_epoch_in_the_last_batch_is_rejected() {
    let dir = Dir::new("epoch");
    let mut lone = Lone::open(&dir.0);
    lone.propose(&["a"]);
    drop(lone);
    let log = file(&dir.0, "00000000000000000000.log");
    log.write_all_at(&[std::io::IoSlice::new(&[1])], 91 + 14).unwrap();
    let error = Lone::try_open(&dir.0, &QuorumConfig::new(1, vec![1]))
        .err()
        .unwrap()
        .to_string();
    assert!(
        error.contains("corrupt at byte 91") && error.contains("epoch 257, expected 1"),
        "{error}"
    );
}

#[test]
fn only_a_torn_write_is_truncated_from_a_foreign_log() {
    let dir = Dir::new("foreign");
    let mut lone = Lone::open(&dir.0);
    lone.propose(&["a"]);
    lone.propose(&["b"]);
    drop(lone);
    let log = file(&dir.0, "00000000000000000000.log");
    let size = log.size_bytes().unwrap();
    let open_as_found = || {
        RealFs.remove_file(&dir.0.join("recovery-point")).unwrap();
        Lone::try_open(&dir.0, &QuorumConfig::new(1, vec![1]))
    };
    log.write_all_at(&[std::io::IoSlice::new(b"half a batch")], size)
        .unwrap();
    let lone = open_as_found().unwrap();
    assert_eq!((lone.report.torn_bytes, lone.records().len()), (12, 2));
    drop(lone);
    let size = log.size_bytes().unwrap();
    log.write_all_at(&[std::io::IoSlice::new(&[0xff])], 91 + 61 + 4)
        .unwrap();
    let error = open_as_found().err().unwrap().to_string();
    assert!(
        error.contains("corrupt at byte 91") && error.contains("a whole batch follows"),
        "{error}"
    );
    assert_eq!(log.size_bytes().unwrap(), size);
}

#[test]
fn only_an_active_leader_accepts_proposals() {
    let dir = Dir::new("follower");
    let config = QuorumConfig::new(1, vec![1, 2, 3]);
    let (mut quorum, _writer, _) = Quorum::open(Arc::new(RealFs), &dir.0, &config, 0).unwrap();
    let rejected = quorum.propose(&[Bytes::from_static(b"a")], 0);
    assert!(matches!(rejected, Err(QuorumError::NotLeader { leader_id: -1, .. })));
    let mut lone = Lone::open(&Dir::new("sizes").0);
    assert!(matches!(
        lone.quorum.propose(&[], 0),
        Err(QuorumError::ProposalSize { .. })
    ));
    let huge = Bytes::from(vec![0; entry::MAX_BATCH_BYTES]);
    assert!(matches!(
        lone.quorum.propose(&[huge], 0),
        Err(QuorumError::ProposalSize { .. })
    ));
}

#[test]
fn a_job_of_more_batches_than_one_write_takes_survives_a_restart() {
    let dir = Dir::new("many-batches");
    let mut lone = Lone::open(&dir.0);
    let texts: Vec<String> = (0..1_100).map(|number| number.to_string()).collect();
    for text in &texts {
        lone.quorum.propose(&[Bytes::from(text.clone())], 2_000).unwrap();
    }
    let job = lone.quorum.take_work().unwrap().job.unwrap();
    let is_long = |op: &log::Op| matches!(op, log::Op::Append { batches, .. } if batches.len() == texts.len());
    assert!(job.ops.iter().any(is_long));
    lone.writer.run(&job).unwrap();
    drop(lone);
    assert_eq!(Lone::open(&dir.0).records(), texts);
}
