//! Encodes client requests and decodes their responses.

use ottla_log::error::Error;
use ottla_record::batch::Batches;
use ottla_record::builder::{BatchOptions, NewRecord, build_batch};
use ottla_record::records::Records;
use ottla_record::types::Isolation;
use ottla_record::wire::{Reader, Writer};

use crate::node::{Node, TOPIC, WALL_MS};

/// Returns the (offset, value) of the records that a consumer sees from `position`.
pub fn read_from(node: &Node, index: usize, position: i64, leader_epoch: i32) -> Result<Vec<(i64, u64)>, Error> {
    let read = node
        .partition(index)
        .read(position, 4_000, Isolation::ReadUncommitted, true, leader_epoch, -1)?;
    let bytes = read.to_bytes().map_err(Error::storage("reading"))?;
    let mut found = Vec::new();
    for batch in Batches::new(&bytes).map_while(Result::ok) {
        batch.verify_crc().expect("whole");
        let payload = batch.decompressed(1 << 20).expect("not compressed");
        for record in Records::new(&payload, batch.record_count()) {
            let record = record.expect("whole");
            let value = record
                .value
                .and_then(|value| value.first_chunk::<8>())
                .expect("a number");
            found.push((record.offset(&batch), u64::from_be_bytes(*value)));
        }
    }
    found.retain(|(offset, _)| *offset >= position);
    Ok(found)
}

pub fn produce_request(index: usize, acks: i16, value: u64, padding: usize) -> Vec<u8> {
    let mut content = value.to_be_bytes().to_vec();
    content.resize(8 + padding, b'.');
    let record = NewRecord {
        timestamp_ms: WALL_MS,
        value: Some(&content),
        ..NewRecord::default()
    };
    let records = build_batch(BatchOptions::default(), [record]).expect("small");
    let mut out = Writer::default();
    out.i32(0);
    out.i16(0);
    out.i16(8);
    out.i32(1);
    out.nullable_string(false, Some("producer"));
    out.nullable_string(false, None);
    out.i16(acks);
    out.i32(1_500);
    out.array_len(false, 1);
    out.string(false, TOPIC);
    out.array_len(false, 1);
    out.i32(index as i32);
    out.array_len(false, records.len());
    out.raw(&records);
    let size = out.len() - 4;
    out.set_i32(0, size as i32);
    out.into_bytes()
}

pub fn produce_result(response: &[u8]) -> (i16, i64) {
    let mut reader = Reader::at(response, 8);
    reader.array_len(false, 1, "responses").expect("an array");
    reader.string(false, "topic").expect("a name");
    reader.array_len(false, 1, "partitions").expect("an array");
    reader.i32().expect("an index");
    (reader.i16().expect("an error code"), reader.i64().expect("an offset"))
}

/// Sets every last fetched epoch in a version 17 fetch request to -1.
pub fn clear_epochs(request: &mut [u8]) {
    let client_id_len = i16::from_be_bytes([request[12], request[13]]) as usize;
    // Skip the header, max wait, byte limits, isolation level and session.
    let mut reader = Reader::at(request, 14 + client_id_len + 1 + 4 + 4 + 4 + 1 + 4 + 4);
    let mut places = Vec::new();
    for _ in 0..reader.array_len(true, 1, "topics").expect("an array") {
        reader.uuid().expect("an id");
        for _ in 0..reader.array_len(true, 1, "partitions").expect("an array") {
            reader.take(4 + 4 + 8, "partition").expect("whole");
            places.push(reader.position());
            reader.take(4 + 8 + 4, "partition").expect("whole");
            reader.skip_tagged_fields(true).expect("whole");
        }
        reader.skip_tagged_fields(true).expect("whole");
    }
    for place in places {
        request[place..place + 4].copy_from_slice(&(-1_i32).to_be_bytes());
    }
}
