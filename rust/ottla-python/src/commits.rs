//! `CommitGate`: the group coordinator's side of the offset commits that the data plane appends.

use std::sync::Arc;

use ottla_io::Plane;
use ottla_io::inbox::Command;
use ottla_plane::data_plane::SessionId;
use ottla_plane::partition::CommitGate as Core;
use ottla_plane::session::offset_commit::{CommitGrant, Committer, GrantedTopic};
use ottla_record::compression::{Codec, Compression};
use ottla_record::types::TopicId;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::connections::CachedResponseHandle;
use crate::partition::Partition;

type CommitterTuple = (i16, String, i32, String, Option<String>);
type RecordTuple = (i64, Vec<u8>, Vec<u8>);

#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct CommitGate {
    plane: Arc<Plane>,
    core: Arc<Core>,
}

#[pymethods]
impl CommitGate {
    #[new]
    #[pyo3(signature = (partition, *, leader_epoch, compression))]
    fn new(partition: &Partition, leader_epoch: i32, compression: &str) -> PyResult<Self> {
        let codec = Codec::from_name(compression);
        let codec = codec.ok_or_else(|| PyValueError::new_err(format!("unknown codec {compression:?}")))?;
        let compression = Compression { codec, level: None };
        Ok(Self {
            plane: Arc::clone(&partition.plane),
            core: Arc::new(Core::new(Arc::clone(&partition.core), leader_epoch, compression)),
        })
    }

    #[pyo3(signature = (session_id, committer, topics, *, metadata_bytes_max, timeout_ms))]
    fn grant(
        &self,
        session_id: SessionId,
        committer: CommitterTuple,
        topics: Vec<(String, [u8; 16], i32)>,
        metadata_bytes_max: usize,
        timeout_ms: i64,
    ) -> CachedResponseHandle {
        let (version, group_id, generation, member_id, group_instance_id) = committer;
        let committer = Committer {
            version,
            group_id,
            generation,
            member_id,
            group_instance_id,
        };
        let topics = topics.into_iter().map(|(name, id, partition_count)| GrantedTopic {
            name,
            topic_id: TopicId(id),
            partition_count,
        });
        let grant = CommitGrant::new(
            Arc::clone(&self.core),
            committer,
            topics,
            metadata_bytes_max,
            timeout_ms,
        );
        let handle = CachedResponseHandle(Arc::clone(&grant.state));
        self.plane.send(session_id, Command::GrantCommits(Box::new(grant)));
        handle
    }

    #[pyo3(signature = (*, suspends))]
    fn take(&self, suspends: bool) -> (Vec<RecordTuple>, i64, i64) {
        let taken = self.core.take(suspends);
        let records = taken.records.into_iter();
        let records = records.map(|(offset, (key, value))| (offset, key, value));
        (records.collect(), taken.end_offset, taken.high_watermark)
    }

    #[pyo3(signature = (end_offset, *, is_waiting))]
    fn resume(&self, end_offset: i64, is_waiting: bool) {
        self.core.resume(end_offset, is_waiting);
    }

    fn close(&self) {
        self.core.close();
    }
}
