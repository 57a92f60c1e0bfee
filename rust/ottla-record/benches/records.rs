//! The cost of validating a produced batch, by codec, compared with the checksum alone.
#![allow(missing_docs, reason = "a program that measures time")]

use std::hint::black_box;

use bytes::BytesMut;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use ottla_record::batch::TimestampType;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::compression::{Codec, Compression};
use ottla_record::validate::{Origin, TopicCompression, ValidateContext, validate_produce};

const WALL_MS: i64 = 1_700_000_000_000;
const CONTEXT: ValidateContext = ValidateContext {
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

/// Builds a batch of 600 records with 100-byte values. Half of each value is constant.
fn batch(codec: Codec) -> Vec<u8> {
    let values: Vec<[u8; 100]> = (0..600_u32)
        .map(|number| {
            let mut value = [b'v'; 100];
            for (at, byte) in value[..50].iter_mut().enumerate() {
                *byte = crc32c::crc32c(&(number * 50 + at as u32).to_be_bytes()) as u8;
            }
            value
        })
        .collect();
    let records = values.iter().map(|value| NewRecord {
        timestamp_ms: WALL_MS,
        value: Some(value),
        ..NewRecord::default()
    });
    let compression = Compression {
        codec,
        ..Compression::default()
    };
    let options = BatchOptions {
        compression,
        ..BatchOptions::default()
    };
    build_batch(options, records).expect("small")
}

fn check(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("check a batch of 600 records");
    let plain = batch(Codec::None);
    group.throughput(Throughput::Bytes(plain.len() as u64));
    group.bench_function("CRC-32C alone", |bencher| {
        bencher.iter(|| crc32c::crc32c(black_box(&plain)));
    });
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let bytes = batch(codec);
        group.bench_function(format!("{codec:?}"), |bencher| {
            bencher.iter_batched(
                || BytesMut::from(&bytes[..]),
                |bytes| validate_produce(bytes, &CONTEXT).expect("a good batch"),
                BatchSize::SmallInput,
            );
        });
    }
    group.finish();
}

criterion_group!(benches, check);
criterion_main!(benches);
