use super::*;

fn accumulator(linger_ms: i64) -> Accumulator<u32> {
    let mut out = Accumulator::new(
        AccumulatorOptions {
            batch_bytes_max: 1_000,
            memory_bytes_max: 4_000,
            record_bytes_max: 3_000,
            linger_ms,
            delivery_timeout_ms: 1_000,
        },
        7,
    );
    out.set_leaders("t", &[1, 2]);
    out
}

fn record(value: &[u8]) -> NewRecord<'_> {
    NewRecord {
        timestamp_ms: 5,
        value: Some(value),
        ..NewRecord::default()
    }
}

/// Appends to partition 0. Returns whether the sender must wake up earlier.
fn add(out: &mut Accumulator<u32>, bytes: usize, now_ms: i64) -> bool {
    let value = vec![0; bytes];
    let appended = out.append("t", Some(0), &record(&value), now_ms, |_, _| 0);
    appended.map(|appended| appended.is_earlier).unwrap()
}

#[test]
fn a_batch_waits_for_its_linger_time() {
    let mut out = accumulator(10);
    assert!(add(&mut out, 1, 100));
    assert_eq!(out.next_ready_ms(false), Some(110));
    assert!(!add(&mut out, 1, 101), "the sender already knows when to check");
    assert!(out.drain(109, false).is_empty());
    let batches = out.drain(110, false);
    assert_eq!(
        (batches.len(), batches[0].record_count(), batches[0].leader_id),
        (1, 2, 1)
    );
}

#[test]
fn an_awaited_batch_lingers_only_while_another_is_in_flight() {
    let mut out = accumulator(10);
    add(&mut out, 1, 100);
    assert!(out.await_appended(0, 100));
    let first = out.drain(100, false);
    assert_eq!((first.len(), out.next_ready_ms(false)), (1, None));
    assert!(out.append("t", Some(1), &record(b""), 101, |_, _| 0).is_ok());
    assert!(!out.await_appended(1, 101));
    assert_eq!(out.next_ready_ms(false), Some(111));
    out.release(&first[0]);
    assert_eq!(out.drain(102, false).len(), 1);
}

#[test]
fn a_full_batch_and_a_flush_do_not_linger() {
    let mut out = accumulator(10);
    add(&mut out, 900, 0);
    out.next_ready_ms(false);
    assert!(add(&mut out, 900, 0));
    assert_eq!(out.drain(0, false).len(), 1);
    assert!(
        out.drain(0, true).is_empty(),
        "one batch of a partition is in flight at a time"
    );
    out.append("t", Some(1), &record(b"v"), 0, |_, _| 0).ok().unwrap();
    assert_eq!(out.drain(0, true)[0].partition, 1);
}

#[test]
fn a_retry_keeps_order_and_a_sent_batch_does_not_grow() {
    let mut out = accumulator(0);
    add(&mut out, 1, 0);
    let first = out.drain(0, false).remove(0);
    assert!(out.retry(first, 1, 100).is_none());
    add(&mut out, 2, 1);
    assert_eq!(out.next_ready_ms(false), Some(101));
    let first = out.drain(101, false).remove(0);
    assert_eq!((first.attempts, first.record_count()), (2, 1));
    out.release(&first);
    let second = out.drain(101, false).remove(0);
    out.release(&second);
    assert!(out.is_empty());
    assert_eq!(out.buffered_bytes(), 0);
}

#[test]
fn a_full_buffer_rejects_records_until_memory_is_released() {
    let mut out = accumulator(1_000);
    for _ in 0..4 {
        add(&mut out, 1_000, 0);
    }
    assert_eq!(
        out.append("t", None, &record(b"v"), 0, |_, _| 0).err(),
        Some(Rejection::Full)
    );
    let batch = out.drain(0, false).remove(0);
    out.release(&batch);
    assert!(out.append("t", None, &record(b"v"), 0, |_, _| 0).is_ok());
    let huge = vec![0; 3_000];
    assert_eq!(
        out.append("t", None, &record(&huge), 0, |_, _| 0).err(),
        Some(Rejection::TooLarge)
    );
}

#[test]
fn without_a_leader_a_batch_expires() {
    let mut out = accumulator(0);
    out.set_leaders("t", &[-1, -1]);
    add(&mut out, 1, 0);
    assert_eq!(out.without_leader(), ["t".into()]);
    assert!(out.drain(500, true).is_empty());
    assert_eq!(out.next_ready_ms(false), Some(1_000));
    assert!(out.expire(999).is_empty());
    assert_eq!(out.expire(1_000).len(), 1);
    assert!(out.is_empty());
}

#[test]
fn a_deleted_topic_rejects_records() {
    let mut out = accumulator(0);
    out.set_leaders("t", &[]);
    assert_eq!(
        out.append("t", None, &record(b"v"), 0, |_, _| 0).err(),
        Some(Rejection::UnknownTopic)
    );
}

#[test]
fn records_without_a_key_change_partition_after_a_batch() {
    let mut out = accumulator(0);
    let value = vec![0; 500];
    let mut partitions = Vec::new();
    for _ in 0..4 {
        let mut partition = -1;
        out.append("t", None, &record(&value), 0, |_, p| {
            partition = p;
            0
        })
        .ok()
        .unwrap();
        partitions.push(partition);
    }
    let other = 1 - partitions[0];
    assert_eq!(partitions, [partitions[0], partitions[0], other, other]);
}

#[test]
fn an_oversized_batch_is_replaced_by_its_halves() {
    let mut out = accumulator(0);
    for bytes in [1, 2, 3] {
        add(&mut out, bytes, 0);
    }
    let mark = out.mark();
    let whole = out.drain(0, false).remove(0);
    assert_eq!(out.split(&whole, || 2), (1, [2, 2]));
    for count in [1, 2] {
        assert!(!out.is_settled(mark));
        let half = out.drain(0, false).remove(0);
        assert_eq!((half.record_count(), half.handle), (count, 2));
        out.release(&half);
    }
    assert!(out.is_settled(mark));
    assert_eq!(out.buffered_bytes(), 0);
}
