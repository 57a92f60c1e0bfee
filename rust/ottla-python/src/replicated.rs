//! The replication part of the data plane: partition roles, peers and the ISR.

#![allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values

use std::collections::HashMap;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use ottla_io::Plane;
use ottla_io::link::Link;
use ottla_io::replication::ReplicaFetchers;
use ottla_log::error::Error;
use ottla_log::log_dir::PartitionId;
use ottla_log::platform::Notifier;
use ottla_plane::data_plane::{DataPlane, Now};
use ottla_plane::partition::{FollowerRole, LeaderRole};
use ottla_record::types::TopicId;
use pyo3::exceptions::{PyKeyError, PyOSError};
use pyo3::prelude::*;

use crate::errors::into_py;
use crate::locked::{everywhere, locked};
use crate::tls::TlsSession;

type IsrChangeTuple = (String, i32, i32, i32, Vec<(i32, i64)>);

/// The part of `DataPlane` that deals with other brokers.
#[pyclass(frozen, subclass, module = "ottla._native")]
#[derive(Debug)]
pub struct ReplicatedPlane {
    plane: Arc<Plane>,
    fetchers: Arc<ReplicaFetchers>,
    /// Signaled when `take_isr_changes` has changes.
    isr_signal: Arc<Notifier>,
}

impl ReplicatedPlane {
    pub fn new(plane: Arc<Plane>, fetchers: Arc<ReplicaFetchers>, isr_signal: Arc<Notifier>) -> Self {
        Self {
            plane,
            fetchers,
            isr_signal,
        }
    }

    /// Calls `change` for each partition up to the first error, with one lock acquisition and one wake-up.
    fn change_roles(
        &self,
        py: Python<'_>,
        topic: &str,
        partitions: &[i32],
        (now_ms, wall_ms): (i64, i64),
        mut change: impl FnMut(&mut DataPlane, PartitionId, Now) -> Result<(), Error> + Send,
    ) -> PyResult<()> {
        let result = locked(py, &self.plane, |all| {
            let now = all.at(now_ms, wall_ms);
            for &partition in partitions {
                let Some((id, _)) = all.core.find(topic, partition) else {
                    return Ok(Some(partition));
                };
                ignore_stale_epoch(change(&mut all.core, id, now))?;
            }
            Ok(None)
        });
        self.plane.wake();
        let unknown = result.map_err(|error: Error| into_py(py, &error))?;
        unknown.map_or(Ok(()), |partition| Err(missing(topic, partition)))
    }
}

/// Ignores the error for a role change with a stale epoch.
fn ignore_stale_epoch(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::FencedLeaderEpoch { .. }) => Ok(()),
        result => result,
    }
}

fn missing(topic: &str, partition: i32) -> PyErr {
    PyKeyError::new_err(format!("no partition {topic}-{partition}"))
}

#[pymethods]
impl ReplicatedPlane {
    fn set_leadership(
        &self,
        py: Python<'_>,
        topic: &str,
        partition: i32,
        leader_epoch: i32,
        now_ms: i64,
        wall_ms: i64,
    ) -> PyResult<()> {
        let result = locked(py, &self.plane, |all| {
            let now = all.at(now_ms, wall_ms);
            let id = all.core.find(topic, partition).map(|(id, _)| id)?;
            Some(all.core.set_leadership(id, leader_epoch, now))
        });
        let result = result.ok_or_else(|| PyKeyError::new_err(format!("no partition {topic}-{partition}")))?;
        self.plane.wake();
        result.map_err(|error| into_py(py, &error))
    }

    #[pyo3(signature = (topic, partitions, *, leader_epoch, partition_epoch, replicas, isr, now_ms, wall_ms))]
    #[allow(clippy::too_many_arguments)] // keyword arguments in Python
    fn lead(
        &self,
        py: Python<'_>,
        topic: &str,
        partitions: Vec<i32>,
        leader_epoch: i32,
        partition_epoch: i32,
        replicas: Vec<i32>,
        isr: Vec<i32>,
        now_ms: i64,
        wall_ms: i64,
    ) -> PyResult<()> {
        let role = LeaderRole {
            leader_epoch,
            partition_epoch,
            replicas: &replicas,
            isr: &isr,
        };
        self.change_roles(py, topic, &partitions, (now_ms, wall_ms), |core, id, now| {
            core.lead(id, role, now)
        })
    }

    #[pyo3(signature = (topic, partitions, *, leader_id, leader_epoch, partition_epoch, now_ms, wall_ms))]
    #[allow(clippy::too_many_arguments)] // keyword arguments in Python
    fn follow(
        &self,
        py: Python<'_>,
        topic: &str,
        partitions: Vec<i32>,
        leader_id: i32,
        leader_epoch: i32,
        partition_epoch: i32,
        now_ms: i64,
        wall_ms: i64,
    ) -> PyResult<()> {
        let role = FollowerRole {
            leader_id,
            leader_epoch,
            partition_epoch,
        };
        let (mut followed, mut broker_id) = (Vec::new(), -1);
        let result = self.change_roles(py, topic, &partitions, (now_ms, wall_ms), |core, id, now| {
            core.follow(id, role, now)?;
            broker_id = core.broker_id();
            followed.extend(core.entry(id).map(|entry| Arc::clone(&entry.partition)));
            Ok(())
        });
        // A partition that has ignored the change as a repeated one may have another leader.
        followed.retain(|partition| partition.leader() == (leader_id, leader_epoch));
        if leader_id >= 0 && leader_id != broker_id && !followed.is_empty() {
            let started = self.fetchers.follow(followed, leader_id, leader_epoch);
            started.map_err(PyOSError::new_err)?;
        }
        result
    }

    fn set_peers(&self, py: Python<'_>, peers: HashMap<i32, (String, u16, i64)>) {
        let epochs = peers
            .iter()
            .map(|(node_id, (.., broker_epoch))| (*node_id, *broker_epoch))
            .collect();
        locked(py, &self.plane, |all| all.core.set_broker_epochs(epochs));
        let addresses = peers
            .into_iter()
            .map(|(node_id, (host, port, _))| (node_id, (host, port)));
        self.fetchers.set_addresses(addresses.collect());
    }

    fn delegate_links(&self) -> PyResult<RawFd> {
        Ok(self.fetchers.delegate_links()?)
    }

    fn take_link_requests(&self) -> Vec<(i32, String, u16)> {
        self.fetchers.take_link_requests()
    }

    #[pyo3(signature = (leader_id, fd, tls, lifetime_ms))]
    fn attach_link(
        &self,
        leader_id: i32,
        fd: RawFd,
        tls: Option<PyRef<'_, TlsSession>>,
        lifetime_ms: u64,
    ) -> PyResult<()> {
        if fd < 0 {
            return Err(PyOSError::new_err("the socket is closed"));
        }
        // SAFETY: the caller transfers ownership of the descriptor.
        let socket = unsafe { TcpStream::from_raw_fd(fd) };
        let tls = tls.map(|session| session.take()).transpose()?;
        let lifetime = (lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms));
        self.fetchers
            .attach_link(leader_id, Ok(Link::new(socket, tls, lifetime)));
        Ok(())
    }

    fn reject_link(&self, leader_id: i32, reason: String) {
        self.fetchers.attach_link(leader_id, Err(std::io::Error::other(reason)));
    }

    fn set_racks(&self, py: Python<'_>, racks: HashMap<i32, String>) {
        everywhere(py, &self.plane, |all| all.core.set_racks(racks.clone()));
    }

    #[pyo3(signature = (bytes_per_second, replicas, *, is_leader))]
    fn set_throttle(&self, py: Python<'_>, bytes_per_second: f64, replicas: Vec<([u8; 16], i32)>, is_leader: bool) {
        let replicas = replicas.into_iter().map(|(id, index)| (TopicId(id), index)).collect();
        if is_leader {
            locked(py, &self.plane, |all| {
                all.core.leader_throttle().set(bytes_per_second, replicas);
            });
        } else {
            self.fetchers.options.throttle.set(bytes_per_second, replicas);
        }
    }

    fn audit(&self, py: Python<'_>) -> Option<String> {
        let mut audited = Ok(());
        everywhere(py, &self.plane, |all| {
            if audited.is_ok() {
                audited = all.core.audit(all.now());
            }
        });
        audited.and_then(|()| self.fetchers.audit()).err()
    }

    fn lose_changes(&self, py: Python<'_>) {
        everywhere(py, &self.plane, |all| drop(all.core.changes().take()));
    }

    fn replication_fileno(&self) -> RawFd {
        self.isr_signal.as_fd().as_raw_fd()
    }

    fn take_isr_changes(&self, py: Python<'_>) -> Vec<IsrChangeTuple> {
        self.isr_signal.clear();
        let mut changes = Vec::new();
        everywhere(py, &self.plane, |all| changes.extend(all.core.take_isr_changes()));
        let tuples = changes.into_iter().map(|(at, change)| {
            (
                at.topic.to_string(),
                at.partition,
                change.leader_epoch,
                change.partition_epoch,
                change.new_isr,
            )
        });
        tuples.collect()
    }

    fn reject_isr_change(&self, py: Python<'_>, topic: &str, partition: i32, partition_epoch: i32) {
        locked(py, &self.plane, |all| {
            if let Some((_, entry)) = all.core.find(topic, partition) {
                entry.partition.reject_isr_change(partition_epoch);
            }
        });
    }

    fn replicas(&self, py: Python<'_>, topic: &str, partition: i32) -> PyResult<Vec<(i32, i64, i64, bool)>> {
        // Each thread adds the fetches that it has served, so the last result is complete.
        let mut found = None;
        everywhere(py, &self.plane, |all| {
            let (now, id) = (all.now(), all.core.find(topic, partition).map(|(id, _)| id));
            found = id.map(|id| all.core.followers(id, now));
        });
        let followers = found.ok_or_else(|| missing(topic, partition))?.into_iter();
        let tuples = followers.map(|follower| {
            (
                follower.node_id,
                follower.log_end_offset,
                follower.last_caught_up_ms,
                follower.is_in_isr,
            )
        });
        Ok(tuples.collect())
    }
}
