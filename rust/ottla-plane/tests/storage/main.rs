//! Black-box tests of storage.
#![allow(clippy::disallowed_methods, missing_docs, reason = "tests arrange files directly")]

mod aborted_transactions;
mod basics;
mod corruption;
mod crashes;
mod deleted_records;
mod details;
mod failed_syncs;
mod faults;
mod gaps;
mod history;
mod journal;
mod kafka;
mod latest;
mod lifecycle;
mod model;
mod moving;
mod old_formats;
mod producers;
mod recovery_crashes;
mod rolling;
mod set_aside;
mod support;
mod syncing;
mod transaction_index;
mod transactions;
