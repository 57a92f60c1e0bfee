//! Records that come back from the bucket, for a replica that must hold them itself.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_log::error::{Error, Result};
use ottla_log::remote::{Chunk, write_recalled_segment};
use ottla_log::txn_index::AbortedTxnRow;

use crate::partition::changes::lock;
use crate::partition::{Partition, State};

impl State {
    fn first_segment_offset(&self) -> i64 {
        let first = self.log.closed.first();
        first.map_or(self.log.active.base_offset(), |closed| closed.segment.base_offset())
    }

    fn may_recall(&self, end_offset: i64) -> bool {
        self.remote.is_some() && self.log.config.remote.keeps_local && self.log.log_start_offset == end_offset
    }
}

impl Partition {
    /// Extends the local log backwards by `offsets`, durably. Returns `false` if the local log no longer begins at their
    /// end. Blocking.
    ///
    /// `chunks` are the bucket's batches from `base_offset` to at least that end, and `aborted` the transactions whose
    /// abort markers are among them. A crash leaves the log with or without the new segment.
    ///
    /// # Errors
    /// `Storage`, `LogOffline`, `LogClosed`.
    pub fn recall(
        &self,
        offsets: Range<i64>,
        base_offset: i64,
        chunks: &[Arc<Chunk>],
        aborted: &[AbortedTxnRow],
    ) -> Result<bool> {
        // Above the recovery point, recovery would take a gap that compaction has left for the end of the log.
        if lock(&self.state).log.io.cell.recovery_point() < offsets.end {
            self.flush()?;
        }
        let _maintenance = lock(&self.maintenance);
        self.finish_swap()?;
        let (io, first_offset, active) = {
            let state = lock(&self.state);
            self.check_online(&state)?;
            if !state.may_recall(offsets.end) {
                return Ok(false);
            }
            let log = &state.log;
            let active = log.closed.is_empty().then(|| Arc::clone(&log.active.segment));
            (Arc::clone(&log.io), state.first_segment_offset(), active)
        };
        self.dir.wait_written(&io); // the files of an earlier segment with this name may be queued for removal
        self.dir.release_journal_below(&self.topic_partition, first_offset)?;
        if io.cell.recovery_point() < first_offset {
            io.cell.set_recovery_point(first_offset);
        }
        self.dir.write_checkpoints()?;
        let write = || {
            active.map_or(Ok(()), |segment| self.make_file(&segment))?;
            write_recalled_segment(&self.dir.files, &self.path, base_offset..first_offset, chunks, aborted)
        };
        let segment = (base_offset < first_offset).then(write).transpose();
        let segment = segment.map_err(Error::storage("copying records from the bucket"))?;
        {
            let mut state = lock(&self.state);
            self.check_online(&state)?;
            if state.first_segment_offset() != first_offset {
                return Ok(false); // DeleteRecords has passed the new segment, which the next startup finds obsolete
            }
            state.log.closed.splice(..0, segment);
            if !state.may_recall(offsets.end) {
                return Ok(false);
            }
            let start_offset = offsets.start.max(state.log_start_offset()).min(offsets.end);
            state.log.log_start_offset = start_offset;
            io.cell
                .update_contents(self.topic_id, |contents| contents.allow_foreign_below(offsets.end));
            state.log.record_contents();
            io.cell.log_start_offset.store(start_offset, Ordering::Relaxed);
            if io.cell.clean_offset().is_some() {
                io.cell.set_clean_offset(start_offset);
            }
        }
        self.dir.write_checkpoints()?;
        Ok(true)
    }
}
