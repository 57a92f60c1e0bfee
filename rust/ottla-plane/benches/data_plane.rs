//! Benchmarks requests from request bytes to response bytes, without sockets and on a simulated disk.
#![allow(missing_docs, reason = "a program that measures time")]

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ottla_record::compression::Compression;

#[allow(dead_code, reason = "verbs of the tests")]
#[path = "../tests/data_plane/support.rs"]
mod support;

use support::{Fetch, World, one_record, produce, records};

fn requests(criterion: &mut Criterion) {
    let many = records(&[&[b'v'; 100][..]; 600], Compression::default());
    for (name, batch) in [("1 record", one_record(&[b'v'; 100])), ("600 records", many)] {
        let mut group = criterion.benchmark_group("data plane");
        group.throughput(Throughput::Bytes(batch.len() as u64));
        let mut world = World::new();
        world.create("t", 0);
        let (producer, consumer) = (world.connect(), world.connect());
        let request = produce(1, "t", &batch);
        group.bench_function(format!("produce {name} with acks=all"), |bencher| {
            bencher.iter(|| {
                world.send(producer, &request);
                world.dirs[0].step_writer();
                world.poll();
                world.take(producer)
            });
        });
        let mut offset = world
            .plane
            .find("t", 0)
            .expect("served")
            .1
            .partition
            .offsets()
            .high_watermark;
        let count = offset_step(&batch);
        group.bench_function(format!("produce {name} for a fetch that waits"), |bencher| {
            bencher.iter(|| {
                let topics = [("t", offset)];
                let fetch = Fetch {
                    topics: &topics,
                    ..Fetch::default()
                };
                world.send(consumer, &fetch.request(2));
                world.send(producer, &request);
                world.dirs[0].step_writer();
                world.poll();
                offset += count;
                (world.take(producer), world.take(consumer))
            });
        });
        group.finish();
    }
}

/// Returns the number of records in a batch.
fn offset_step(batch: &[u8]) -> i64 {
    ottla_record::batch::BatchView::parse(batch)
        .expect("a good batch")
        .record_count()
        .into()
}

criterion_group!(benches, requests);
criterion_main!(benches);
