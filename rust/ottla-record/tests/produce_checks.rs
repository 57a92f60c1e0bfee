//! Our produce-time validation against the answers of Apache Kafka 4.3.1, row by row
//! (`tests/golden/records/produce_checks.tsv`, made by `ask_kafka.py` beside it).
#![allow(missing_docs)]

use bytes::BytesMut;
use ottla_record::batch::{BatchView, TimestampType};
use ottla_record::compression::{Codec, Compression, EXPANSION_LIMIT_BYTES};
use ottla_record::records::Records;
use ottla_record::validate::{Origin, TopicCompression, ValidateContext, validate_produce};

const ROWS: &str = include_str!("../../../tests/golden/records/produce_checks.tsv");

/// One question to the broker and its answer.
struct Row {
    name: &'static str,
    context: ValidateContext,
    records: Vec<u8>,
    code: &'static str,
    record_errors: &'static str,
    base_offset: i64,
    stored: &'static str,
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len() / 2)
        .map(|at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).unwrap())
        .collect()
}

fn context(version: &str, configs: &str, wall_ms: i64) -> ValidateContext {
    let mut context = ValidateContext {
        origin: Origin::Client,
        produce_version: version.parse().unwrap(),
        wall_ms,
        compacted: false,
        compression: TopicCompression::Producer,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: 3_600_000,
        max_message_bytes: 1_048_588,
        expansion_limit_bytes: EXPANSION_LIMIT_BYTES,
        max_decompressed_message_bytes: i32::MAX,
    };
    for (key, value) in configs.split(',').filter_map(|config| config.split_once('=')) {
        let fixed = |codec| TopicCompression::Fixed(Compression { codec, level: None });
        match (key, value) {
            ("cleanup.policy", policy) => context.compacted = policy.contains("compact"),
            ("message.timestamp.type", "LogAppendTime") => context.timestamp_type = TimestampType::LogAppendTime,
            ("message.timestamp.before.max.ms", ms) => context.timestamp_before_max_ms = ms.parse().unwrap(),
            ("message.timestamp.after.max.ms", ms) => context.timestamp_after_max_ms = ms.parse().unwrap(),
            ("max.message.bytes", bytes) => context.max_message_bytes = bytes.parse().unwrap(),
            ("compression.type", "producer") => context.compression = TopicCompression::Producer,
            ("compression.type", "uncompressed") => context.compression = fixed(Codec::None),
            ("compression.type", name) => context.compression = fixed(Codec::from_name(name).unwrap()),
            other => panic!("{other:?} is unknown to this test"),
        }
    }
    context
}

fn rows() -> impl Iterator<Item = Row> {
    ROWS.lines().map(|line| {
        let [
            name,
            version,
            configs,
            wall_ms,
            records,
            code,
            record_errors,
            append_time,
            base_offset,
            stored,
        ] = line.split('\t').collect::<Vec<_>>()[..]
        else {
            panic!("{line}")
        };
        let append_time_ms: i64 = append_time.parse().unwrap();
        let wall_ms = if append_time_ms < 0 {
            wall_ms.parse().unwrap()
        } else {
            append_time_ms
        };
        let records = if records == "null" { Vec::new() } else { unhex(records) };
        let context = context(version, configs, wall_ms);
        Row {
            name,
            context,
            records,
            code,
            record_errors,
            base_offset: base_offset.parse().unwrap(),
            stored,
        }
    })
}

/// Where we answer otherwise, with the reason.
fn our_code(row: &Row) -> &'static str {
    let name = row.name;
    let compressed = !name.ends_with("(none)") && name.ends_with(')');
    match row.code {
        // no answer at all is nothing to imitate
        "silent" => "87",
        // Kafka does not compare the length of a compressed record with its fields and stores what nobody can read
        "0" if compressed && name.starts_with("record length ") && !name.contains("one more") => "87",
        "0" if compressed && name.starts_with("varint with padding") => "87",
        // it sees offsets out of order in a compressed batch and then fails in putting them right; we do not fail
        "-1" if compressed && name.starts_with("offset delta") => "0",
        // a varint that is too long is malformed in either case
        "-1" if name.starts_with("varint of six bytes") => "87",
        // its sum of length and overhead overflows; to us the batch is cut short
        "-1" if name == "length field huge" => "87",
        // corruption that both the codec and the records show: here the codec is looked at first
        "87" if name == "gzip: a flipped bit" || name == "zstd: empty payload" => "-1",
        code => code,
    }
}

#[test]
fn every_answer_is_that_of_kafka() {
    let mut wrong = Vec::new();
    for row in rows() {
        let result = validate_produce(BytesMut::from(&row.records[..]), &row.context);
        let (code, errors) = match &result {
            Ok(_) => (0, Vec::new()),
            Err(rejection) => {
                assert!(!rejection.message.is_empty(), "{}", row.name);
                (
                    rejection.code,
                    rejection.record_errors.iter().map(|(index, _)| *index).collect(),
                )
            }
        };
        let errors = format!("{errors:?}").replace(' ', "");
        if code.to_string() != our_code(&row) || errors != row.record_errors {
            let message = result.err().map(|rejection| rejection.message);
            wrong.push(format!(
                "{}: {code} {errors} {message:?}, Kafka {} {}",
                row.name, row.code, row.record_errors
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn what_is_stored_is_what_kafka_stores() {
    for row in rows().filter(|row| row.code == "0" && our_code(row) == "0") {
        let mut batch = validate_produce(BytesMut::from(&row.records[..]), &row.context).unwrap();
        batch.stamp(row.base_offset, 0);
        let ours = batch.view();
        ours.verify_crc().unwrap();
        if row.stored == "=" {
            if row.name.starts_with("offset delta") {
                continue; // put right here, stored as it comes there
            }
            let size = ours.size_bytes();
            assert!(ours.bytes()[8..12] == row.records[8..12], "{}: length", row.name);
            assert!(
                ours.bytes()[16..] == row.records[16..size],
                "{}: bytes changed",
                row.name
            );
            continue;
        }
        let theirs_bytes = unhex(row.stored);
        let theirs = BatchView::parse(&theirs_bytes).unwrap();
        let shape = |batch: &BatchView<'_>| {
            let producer = (batch.producer_id(), batch.producer_epoch(), batch.base_sequence());
            let offsets = (batch.base_offset(), batch.last_offset(), batch.record_count());
            (producer, offsets, batch.attributes(), batch.max_timestamp())
        };
        assert_eq!(shape(&ours), shape(&theirs), "{}", row.name);
        let content = |batch: &BatchView<'_>| -> Vec<_> {
            let payload = batch.decompressed(EXPANSION_LIMIT_BYTES).unwrap();
            Records::new(&payload, batch.record_count())
                .map(|record| {
                    let record = record.unwrap();
                    let headers: Vec<_> = record
                        .headers
                        .iter()
                        .map(|(k, v)| (k.to_vec(), v.map(<[u8]>::to_vec)))
                        .collect();
                    let blobs = (
                        record.key.map(<[u8]>::to_vec),
                        record.value.map(<[u8]>::to_vec),
                        headers,
                    );
                    (record.offset(batch), record.timestamp(batch), blobs)
                })
                .collect()
        };
        assert_eq!(content(&ours), content(&theirs), "{}", row.name);
    }
}

#[test]
fn offsets_out_of_order_are_put_right() {
    let mut seen = 0;
    for row in rows().filter(|row| row.name.starts_with("offset delta")) {
        let batch = validate_produce(BytesMut::from(&row.records[..]), &row.context).unwrap();
        let payload = batch.view().decompressed(EXPANSION_LIMIT_BYTES).unwrap();
        for (index, record) in (0..).zip(Records::new(&payload, batch.view().record_count())) {
            assert_eq!(record.unwrap().offset_delta, index, "{}", row.name);
        }
        batch.view().verify_crc().unwrap();
        assert_eq!(batch.view().codec(), BatchView::parse(&row.records).unwrap().codec());
        seen += 1;
    }
    assert!(seen >= 20);
}
