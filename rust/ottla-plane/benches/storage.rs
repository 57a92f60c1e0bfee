//! Benchmarks storage on the real disk: small and large appends, reads, and opening a partition.
#![allow(clippy::disallowed_methods, missing_docs, reason = "a program that measures time")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ottla_log::config::LogConfig;
use ottla_log::log_dir::{LogDir, LogDirMeta, LogDirOptions, PartitionId};
use ottla_log::real_fs::RealFs;
use ottla_plane::partition::{Partition, PartitionOptions};
use ottla_record::batch::TimestampType;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::types::{Isolation, TopicId, TopicPartition};
use ottla_record::validate::{Origin, TopicCompression, ValidateContext, ValidatedBatch, validate_produce};

const WALL_MS: i64 = 1_700_000_000_000;
/// Appends wait when this many bytes are unwritten, as client appends do.
const TAIL_BYTES_MAX: u64 = 64 << 20;

/// A temporary log directory, removed on drop.
struct Scratch {
    path: PathBuf,
    dir: Arc<LogDir>,
}

impl Scratch {
    fn new() -> Self {
        let path = std::env::temp_dir().join(format!("ottla-bench-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        let dir = open_dir(&path);
        Self { path, dir }
    }

    fn open(&self, topic: &str) -> Arc<Partition> {
        let options = PartitionOptions {
            id: PartitionId(0),
            topic_partition: TopicPartition {
                topic: topic.into(),
                partition: 0,
            },
            topic_id: TopicId([1; 16]),
            config: LogConfig::default(),
        };
        let partition = Partition::open(&self.dir, options, WALL_MS).expect("a good log");
        partition.set_leadership(1).expect("the first epoch");
        partition
    }

    /// Appends a batch `count` times and returns the time until all are written.
    fn append(&self, partition: &Partition, batch: &ValidatedBatch, count: u64) -> Duration {
        let batches = vec![batch.clone(); count as usize];
        let started = Instant::now();
        for batch in batches {
            partition.append_as_leader(batch, None, WALL_MS).expect("online");
            self.wait_for_tail(TAIL_BYTES_MAX);
        }
        self.wait_for_tail(0);
        let elapsed = started.elapsed();
        for completion in self.dir.drain_completions() {
            partition.on_completion(&completion);
        }
        elapsed
    }

    fn wait_for_tail(&self, bytes_max: u64) {
        while self.dir.tail_bytes() > bytes_max {
            std::thread::sleep(Duration::from_micros(20));
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

fn open_dir(path: &Path) -> Arc<LogDir> {
    let options = LogDirOptions {
        fs: Arc::new(RealFs),
        path: path.to_path_buf(),
        meta: LogDirMeta {
            cluster_id: "c".to_owned(),
            node_id: 1,
            directory_id: "d".to_owned(),
        },
        waker: Arc::new(|| {}),
        threads: true,
        open_files_max: 1000,
        index_cache_bytes: 64 << 20,
        reserved_bytes: 0,
    };
    LogDir::open(&options).expect("an empty directory")
}

fn batch(records: usize, record_bytes: usize) -> ValidatedBatch {
    let context = ValidateContext {
        origin: Origin::Client,
        produce_version: 12,
        wall_ms: WALL_MS,
        compacted: false,
        compression: TopicCompression::Producer,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        max_message_bytes: 1 << 30,
        max_decompressed_message_bytes: i32::MAX,
        expansion_limit_bytes: 1 << 30,
    };
    let value = vec![b'v'; record_bytes];
    let records = (0..records).map(|_| NewRecord {
        timestamp_ms: WALL_MS,
        value: Some(&value),
        ..NewRecord::default()
    });
    let bytes = build_batch(BatchOptions::default(), records).expect("small");
    validate_produce(BytesMut::from(&bytes[..]), &context).expect("a good batch")
}

fn appends(criterion: &mut Criterion) {
    let scratch = Scratch::new();
    let mut group = criterion.benchmark_group("append and write");
    for (records, record_bytes) in [(1, 100), (600, 100), (1000, 1000)] {
        let partition = scratch.open(&format!("of-{records}"));
        let batch = batch(records, record_bytes);
        group.throughput(Throughput::Bytes((records * record_bytes) as u64));
        group.bench_function(format!("{records} records of {record_bytes} B"), |bencher| {
            bencher.iter_custom(|count| scratch.append(&partition, &batch, count));
        });
        partition.delete().expect("online");
    }
    group.finish();
}

fn reads(criterion: &mut Criterion) {
    let scratch = Scratch::new();
    let partition = scratch.open("read");
    scratch.append(&partition, &batch(10, 100), 200_000);
    let end_offset = partition.offsets().high_watermark;
    let read = |offset, max_bytes| {
        let found = partition.read(offset, max_bytes, Isolation::ReadUncommitted, true, -1, -1);
        found.expect("in range").size_bytes()
    };
    criterion.bench_function("read the last batch", |bencher| {
        bencher.iter(|| read(end_offset - 10, 1 << 20));
    });
    criterion.bench_function("read 64 KiB anywhere", |bencher| {
        let mut offset = 0;
        bencher.iter(|| {
            offset = (offset + 7_919) % end_offset;
            read(offset, 64 << 10)
        });
    });
    partition.close().expect("online");
    criterion.bench_function("open and close a partition of 200 MiB", |bencher| {
        bencher.iter(|| scratch.open("read").close().expect("online"));
    });
}

criterion_group!(benches, appends, reads);
criterion_main!(benches);
