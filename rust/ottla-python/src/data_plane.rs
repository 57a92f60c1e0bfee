//! `DataPlane`: the Python binding of `ottla_plane::data_plane`. Calls into it hold an I/O thread's lock.

#![allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values

use std::collections::HashMap;
use std::net::{IpAddr, TcpListener};
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::available_parallelism;

use ottla_io::admission::Limits;
use ottla_io::inbox::Command;
use ottla_io::replication::ReplicaFetchers;
use ottla_io::{Connections, Plane};
use ottla_log::directories::open_log_dirs;
use ottla_log::error::Error;
use ottla_log::log_dir::{LogDir, PartitionId};
use ottla_log::platform::Notifier;
use ottla_plane::data_plane::validation::Validator;
use ottla_plane::data_plane::{DataPlane as Core, Options, SessionId};
use ottla_plane::partition::{Partition as Served, PartitionOptions};
use ottla_plane::placement::Placement;
use ottla_record::clock_shift::ClockShift;
use ottla_record::types::{TopicId, TopicPartition};
use pyo3::exceptions::{PyIndexError, PyKeyError, PyOSError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};

use crate::connections::{
    CachedResponseHandle, NotificationsTuple, RejectedTuple, RequestTuple, cached_response, notifications_tuple,
    rejected_partition, take_socket,
};
use crate::errors::into_py;
use crate::locked::{everywhere, locked, on_thread, on_threads};
use crate::metrics;
use crate::options::{parse_config, parse_fetcher_options, parse_options};
use crate::partition::Partition;
use crate::permissions;
use crate::replicated::ReplicatedPlane;
use crate::simulation::{SimulatedDisk, file_system};
use crate::tls::TlsSettings;

/// The maximum number of threads that validate large compressed batches. The core count also limits it.
const CHECK_THREADS_MAX: usize = 4;

#[pyclass(frozen, extends = ReplicatedPlane, module = "ottla._native")]
#[derive(Debug)]
pub struct DataPlane {
    pub plane: Arc<Plane>,
    pub log_dirs: Vec<Arc<LogDir>>,
    /// The path and error of each log directory that could not be opened.
    offline_log_dirs: Vec<(String, String)>,
    was_clean: Vec<bool>,
    placement: Placement,
    fetchers: Arc<ReplicaFetchers>,
    /// False on a simulated disk, where the caller drives the plane with `step`.
    has_threads: bool,
}

#[pymethods]
impl DataPlane {
    #[new]
    #[pyo3(signature = (*, broker_id, log_dirs, options, disk=None))]
    fn new(
        py: Python<'_>,
        broker_id: i32,
        log_dirs: Vec<PathBuf>,
        options: HashMap<String, String>,
        disk: Option<&SimulatedDisk>,
    ) -> PyResult<PyClassInitializer<Self>> {
        let core_options = Options {
            broker_id,
            ..parse_options(py, &options)?
        };
        if log_dirs.is_empty() {
            return Err(PyValueError::new_err("the data plane has no log directory"));
        }
        let has_threads = disk.is_none();
        let mut offline_log_dirs = Vec::new();
        let plane = Plane::new(|waker| {
            let (log_dirs, offline) = py
                .detach(|| open_log_dirs(broker_id, log_dirs, &waker, &file_system(disk), has_threads))
                .map_err(|error| into_py(py, &error))?;
            offline_log_dirs = offline;
            let threads = available_parallelism().map_or(1, usize::from).min(CHECK_THREADS_MAX);
            let validator = Validator::new(if has_threads { threads } else { 0 }, waker).map_err(PyOSError::new_err)?;
            Ok::<_, PyErr>(Core::new(core_options, log_dirs, validator))
        })?;
        let isr_signal = Arc::new(Notifier::new()?);
        everywhere(py, &plane, |all| {
            let signal = Arc::clone(&isr_signal);
            all.core.wake_for_isr_changes(Arc::new(move || signal.notify()));
        });
        let log_dirs = plane.lock().core.log_dirs().to_vec();
        let broker_epochs = Arc::clone(plane.lock().core.broker_epochs());
        let fetcher_options = parse_fetcher_options(py, broker_id, &options)?;
        let fetchers = Arc::new(ReplicaFetchers::new(fetcher_options, broker_epochs, has_threads));
        let replicated = ReplicatedPlane::new(Arc::clone(&plane), Arc::clone(&fetchers), isr_signal);
        let data_plane = Self {
            plane,
            was_clean: log_dirs.iter().map(|dir| dir.was_clean()).collect(),
            log_dirs,
            offline_log_dirs,
            placement: Placement::default(),
            fetchers,
            has_threads,
        };
        Ok(PyClassInitializer::from(replicated).add_subclass(data_plane))
    }

    fn start(&self, monotonic_ns: i64) -> PyResult<()> {
        if self.has_threads {
            self.plane.start(monotonic_ns)?;
        }
        Ok(())
    }

    fn stop(&self, py: Python<'_>) {
        py.detach(|| self.plane.stop());
    }

    fn pause(&self, is_paused: bool) {
        self.plane.pause(is_paused);
    }

    fn set_ahead(&self, py: Python<'_>, advances: Vec<(i64, i64)>) {
        py.detach(|| self.plane.set_ahead(&ClockShift(advances.into())));
    }

    fn step(&self, py: Python<'_>, now_ms: i64, wall_ms: i64) -> PyResult<()> {
        py.detach(|| self.plane.step(now_ms, wall_ms))
            .map_err(PyOSError::new_err)
    }

    fn step_disks(&self) -> bool {
        let checked = self.plane.lock().core.validator().step();
        let step = |dir: &Arc<LogDir>| dir.step_writer() || dir.readers().step() || dir.step_background();
        checked || self.log_dirs.iter().any(step)
    }

    fn step_fetchers(&self) -> Option<u128> {
        self.fetchers.step().map(|wait| wait.as_micros())
    }

    fn step_fileno(&self) -> RawFd {
        self.plane.step_descriptor()
    }

    fn fileno(&self) -> RawFd {
        self.plane.descriptor().as_raw_fd()
    }

    fn has_events(&self) -> bool {
        self.plane.has_notifications()
    }

    #[pyo3(signature = (requests_max=100))]
    fn take(&self, py: Python<'_>, requests_max: usize) -> NotificationsTuple {
        notifications_tuple(py, self.plane.take(requests_max))
    }

    #[pyo3(signature = (fd, name, *, admission=0, tls=None))]
    fn listen(
        &self,
        py: Python<'_>,
        fd: RawFd,
        name: &str,
        admission: i64,
        tls: Option<PyRef<'_, TlsSettings>>,
    ) -> PyResult<()> {
        let admission = permissions::admission(admission)?;
        let tls = tls.map(|settings| Arc::clone(&settings.config));
        let socket = TcpListener::from(take_socket(fd)?);
        let listening = locked(py, &self.plane, |all| all.listen(socket, name.into(), admission, tls));
        self.plane.wake();
        listening.map_err(PyOSError::new_err)
    }

    #[pyo3(signature = (*, connections_max, connections_per_second_max, connections_per_ip_max, per_ip_overrides, idle_ms_max, per_listener, node_listener))]
    #[allow(clippy::too_many_arguments)] // keyword-only in Python
    fn limit_connections(
        &self,
        py: Python<'_>,
        connections_max: usize,
        connections_per_second_max: usize,
        connections_per_ip_max: usize,
        per_ip_overrides: HashMap<IpAddr, usize>,
        idle_ms_max: i64,
        per_listener: HashMap<String, (usize, usize)>,
        node_listener: Option<String>,
    ) {
        let limits = Limits {
            connections_max,
            connections_per_second_max,
            connections_per_ip_max,
            per_ip_overrides,
            idle_ms_max,
            per_listener,
            node_listener,
        };
        everywhere(py, &self.plane, |all| all.set_limits(limits.clone()));
        self.plane.wake_all();
    }

    fn take_provisional(&self) -> Vec<SessionId> {
        self.plane.take_provisional()
    }

    fn confirm_node(&self, session_id: SessionId) {
        self.plane.send(session_id, Command::ConfirmNode);
    }

    fn open_session(&self, py: Python<'_>, fd: RawFd) -> PyResult<SessionId> {
        let socket = take_socket(fd)?;
        py.detach(|| self.plane.open(socket)).map_err(PyOSError::new_err)
    }

    fn close_session(&self, session_id: SessionId) {
        self.plane.send(session_id, Command::Close);
    }

    fn stop_receiving(&self, py: Python<'_>) -> bool {
        let mut is_pending = false;
        everywhere(py, &self.plane, |all| is_pending |= all.stop_receiving());
        is_pending
    }

    fn reply(&self, session_id: SessionId, request_id: u64, response: Option<&[u8]>) {
        self.plane.send(session_id, Command::reply(request_id, response));
    }

    fn reject(&self, session_id: SessionId, reason: String) {
        self.plane.send(session_id, Command::Reject(reason));
    }

    fn set_tls(&self, py: Python<'_>, name: &str, tls: PyRef<'_, TlsSettings>) {
        let config = Arc::clone(&tls.config);
        locked(py, &self.plane, |all| all.set_tls(name, &config));
    }

    fn peer_certificate(&self, py: Python<'_>, session_id: SessionId) -> Option<Py<PyBytes>> {
        let certificate = self.on_session(py, session_id, |all| {
            all.peer_certificate(session_id).map(<[u8]>::to_vec)
        })?;
        Some(PyBytes::new(py, &certificate).unbind())
    }

    fn admit(&self, py: Python<'_>, session_id: SessionId, admission: i64) -> PyResult<()> {
        let admission = permissions::admission(admission)?;
        self.on_session(py, session_id, |all| all.core.admit(session_id, admission));
        Ok(())
    }

    fn permit(&self, py: Python<'_>, session_id: SessionId, decided: Vec<(u8, String, bool)>) -> PyResult<()> {
        let decided = permissions::decisions(decided)?;
        self.on_session(py, session_id, |all| all.permit(session_id, decided));
        self.plane.wake_thread(self.plane.thread_of(session_id));
        Ok(())
    }

    fn set_full_queues(&self, py: Python<'_>, session_id: SessionId, full: Vec<(String, String)>) {
        self.on_session(py, session_id, |all| all.core.set_full_queues(session_id, full));
    }

    fn clear_permissions(&self, py: Python<'_>) {
        everywhere(py, &self.plane, |all| all.core.clear_permissions());
    }

    fn remove_principal(&self, py: Python<'_>, principal: u32) {
        everywhere(py, &self.plane, |all| all.core.remove_principal(principal, all.now()));
    }

    #[pyo3(signature = (quotas, *, is_on, windows, window_ms))]
    fn set_quotas(&self, py: Python<'_>, quotas: Vec<(u32, f64)>, is_on: bool, windows: usize, window_ms: i64) {
        everywhere(py, &self.plane, |all| {
            all.core.set_quotas(&quotas, is_on, windows, window_ms);
        });
    }

    fn add_quota(&self, py: Python<'_>, quota_id: u32, bytes_per_second: f64) {
        locked(py, &self.plane, |all| all.core.add_quota(quota_id, bytes_per_second));
    }

    fn charge_to(&self, py: Python<'_>, session_id: SessionId, produced: u32, fetched: u32, time: u32) {
        self.on_session(py, session_id, |all| {
            all.core.charge_to(session_id, produced, fetched);
            all.core.charge_time_to(session_id, time);
        });
    }

    fn count_time(&self, py: Python<'_>, quota_id: u32, worked_us: usize, now_ms: i64) -> i64 {
        locked(py, &self.plane, |all| all.core.count_time(quota_id, worked_us, now_ms))
    }

    fn mute(&self, session_id: SessionId, until_ms: i64) {
        self.plane.send(session_id, Command::Mute(until_ms));
    }

    fn cache_response(
        &self,
        py: Python<'_>,
        session_id: SessionId,
        request: RequestTuple,
        response: &[u8],
    ) -> PyResult<CachedResponseHandle> {
        let (cached_response, handle) = cached_response(py, request, response)?;
        self.plane.send(session_id, Command::CacheResponse(cached_response));
        Ok(handle)
    }

    #[pyo3(signature = (*, verifies))]
    fn verify_transactions(&self, py: Python<'_>, verifies: bool) {
        everywhere(py, &self.plane, |all| all.core.verify_transactions(verifies));
    }

    fn verified(&self, session_id: SessionId, request_id: u64, rejected: Vec<RejectedTuple>) {
        let rejected = rejected.into_iter().map(rejected_partition).collect();
        self.plane.send(session_id, Command::Verified(request_id, rejected));
    }

    fn oldest_transactions_ms(&self, py: Python<'_>) -> Vec<i64> {
        locked(py, &self.plane, |all| all.core.oldest_transactions_ms().collect())
    }

    fn next_deadline_ms(&self, py: Python<'_>) -> Option<i64> {
        let next = |thread| on_thread(py, &self.plane, thread, |all| all.core.next_deadline_ms());
        (0..self.plane.thread_count()).filter_map(next).min()
    }

    #[pyo3(signature = (topic, partition, *, topic_id, config, leader_epoch=None, wall_ms))]
    #[allow(clippy::too_many_arguments)] // keyword arguments in Python
    fn create_partition(
        &self,
        py: Python<'_>,
        topic: &str,
        partition: i32,
        topic_id: [u8; 16],
        config: HashMap<String, String>,
        leader_epoch: Option<i32>,
        wall_ms: i64,
    ) -> PyResult<Partition> {
        if partition < 0 {
            return Err(PyValueError::new_err("partition indexes start at 0"));
        }
        let (log_config, rules) = parse_config(py, &config)?;
        let (id, name) = locked(py, &self.plane, |all| {
            let is_new = all.core.find(topic, partition).is_none();
            let id = is_new.then(|| all.core.next_partition_id());
            (id, all.core.shared_name(topic))
        });
        let topic_partition = TopicPartition { topic: name, partition };
        let id = id.ok_or_else(|| PyValueError::new_err(format!("{topic_partition} exists")))?;
        let options = PartitionOptions {
            id,
            topic_partition,
            topic_id: TopicId(topic_id),
            config: log_config,
        };
        let opened = py.detach(|| {
            let partition_count = |dir| self.plane.lock().core.partition_count(dir);
            let (opened, log_dir) = self
                .placement
                .open(&self.log_dirs, &options, wall_ms, partition_count)?;
            if let Some(leader_epoch) = leader_epoch {
                opened.set_leadership(leader_epoch)?;
            }
            Ok((opened, log_dir))
        });
        let (opened, log_dir) = opened.map_err(|error: Error| into_py(py, &error))?;
        everywhere(py, &self.plane, |all| {
            all.core.serve(Arc::clone(&opened), log_dir, rules.clone());
        });
        Ok(Partition::new(Arc::clone(&self.plane), opened, log_dir))
    }

    fn partition(&self, py: Python<'_>, topic: &str, partition: i32) -> Option<Partition> {
        let (found, log_dir) = locked(py, &self.plane, |all| {
            let (_, entry) = all.core.find(topic, partition)?;
            Some((Arc::clone(&entry.partition), entry.attached.log_dir()))
        })?;
        Some(Partition::new(Arc::clone(&self.plane), found, log_dir))
    }

    fn set_unavailable(&self, py: Python<'_>, partitions: Vec<(String, i32, [u8; 16])>) {
        let partitions = partitions.into_iter().map(|(topic, partition, topic_id)| {
            let topic = Arc::from(topic);
            (TopicPartition { topic, partition }, TopicId(topic_id))
        });
        everywhere(py, &self.plane, |all| all.core.set_unavailable(partitions.clone()));
    }

    fn set_partition_count(&self, py: Python<'_>, topic: &str, topic_id: [u8; 16], count: i32) {
        everywhere(py, &self.plane, |all| {
            all.core.set_partition_count(topic, TopicId(topic_id), count);
        });
    }

    fn partitions(&self, py: Python<'_>) -> Vec<(String, i32)> {
        locked(py, &self.plane, |all| {
            let named = all.core.partitions().map(|(_, entry)| &entry.topic_partition);
            named.map(|named| (named.topic.to_string(), named.partition)).collect()
        })
    }

    fn delete_partition(&self, py: Python<'_>, topic: &str, partition: i32, now_ms: i64, wall_ms: i64) -> PyResult<()> {
        let id = locked(py, &self.plane, |all| all.core.find(topic, partition).map(|(id, _)| id));
        let stopped = self.stop_serving(py, id.as_slice(), now_ms, wall_ms).pop();
        let stopped = stopped.ok_or_else(|| PyKeyError::new_err(format!("no partition {topic}-{partition}")))?;
        py.detach(|| stopped.delete()).map_err(|error| into_py(py, &error))
    }

    fn update_config(
        &self,
        py: Python<'_>,
        topic: &str,
        partition: i32,
        config: HashMap<String, String>,
    ) -> PyResult<()> {
        let (log_config, rules) = parse_config(py, &config)?;
        let mut configured = None;
        everywhere(py, &self.plane, |all| {
            let id = all.core.find(topic, partition).map(|(id, _)| id);
            configured = id.map(|id| all.core.configure(id, log_config.clone(), rules.clone()));
        });
        configured.ok_or_else(|| PyKeyError::new_err(format!("no partition {topic}-{partition}")))
    }

    fn tick(&self, py: Python<'_>, now_ms: i64, wall_ms: i64) {
        py.detach(|| self.plane.tick(now_ms, wall_ms));
    }

    fn write_checkpoints(&self, py: Python<'_>, log_dir: usize) -> PyResult<()> {
        let dir = self.log_dir(log_dir)?;
        py.detach(|| dir.write_checkpoints())
            .map_err(|error| into_py(py, &error))
    }

    fn check_log_dir(&self, py: Python<'_>, log_dir: usize) -> PyResult<()> {
        let dir = self.log_dir(log_dir)?;
        Ok(py.detach(|| dir.anchor.check())?)
    }

    fn release_reserve(&self, log_dir: usize) -> PyResult<()> {
        self.log_dir(log_dir).map(|dir| dir.release_reserve())
    }

    fn log_dirs<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let dirs = PyList::empty(py);
        for (dir, was_clean) in self.log_dirs.iter().zip(&self.was_clean) {
            let description = PyDict::new(py);
            description.set_item("path", dir.path())?;
            description.set_item("directory_id", &dir.meta().directory_id)?;
            description.set_item("cluster_id", &dir.meta().cluster_id)?;
            description.set_item("was_clean", was_clean)?;
            description.set_item("has_lost_power", dir.has_lost_power())?;
            description.set_item("had_failed_logs", dir.had_failed_logs())?;
            description.set_item("journal_faults", dir.journal_faults())?;
            description.set_item("tail_bytes", dir.tail_bytes())?;
            description.set_item("is_full", dir.is_full())?;
            let found: Vec<_> = dir
                .partitions()
                .into_iter()
                .map(|tp| (tp.topic.to_string(), tp.partition))
                .collect();
            description.set_item("partitions", found)?;
            dirs.append(description)?;
        }
        Ok(dirs)
    }

    fn full_log_dirs(&self) -> Vec<PathBuf> {
        let full = self.log_dirs.iter().filter(|dir| dir.is_full());
        full.map(|dir| dir.path().to_path_buf()).collect()
    }

    fn offline_log_dirs(&self) -> Vec<(String, String)> {
        let detached = self.log_dirs.iter().filter_map(|dir| {
            let reason = dir.anchor.detached_reason()?;
            Some((dir.path().display().to_string(), reason))
        });
        self.offline_log_dirs.iter().cloned().chain(detached).collect()
    }

    fn take_offline(&self, py: Python<'_>) -> Vec<(String, i32, String)> {
        locked(py, &self.plane, |all| {
            let offline = all.core.take_offline().into_iter();
            let rows = offline.filter_map(|id| {
                let entry = all.core.entry(id)?;
                let TopicPartition { topic, partition } = &entry.topic_partition;
                let reason = entry.partition.offline_reason().unwrap_or_default();
                Some((topic.to_string(), *partition, reason))
            });
            rows.collect()
        })
    }

    fn corrupt_partitions(&self) -> Vec<(String, i32)> {
        let names = self.log_dirs.iter().flat_map(|dir| dir.inventory.corrupt_logs());
        names.map(|name| (name.topic.to_string(), name.partition)).collect()
    }

    fn recorded_topic_id(&self, log_dir: usize, topic: &str, partition: i32) -> PyResult<Option<[u8; 16]>> {
        let name = TopicPartition {
            topic: Arc::from(topic),
            partition,
        };
        let recorded = self.log_dir(log_dir)?.inventory.recorded_topic_id(&name);
        Ok(recorded.filter(|id| !id.is_zero()).map(|id| id.0))
    }

    fn warnings(&self) -> Vec<String> {
        let warnings = self.log_dirs.iter().flat_map(|dir| dir.drain_warnings());
        warnings.chain(self.fetchers.warnings()).collect()
    }

    fn take_rejected_fetches(&self) -> Vec<(String, i32, i64)> {
        let rejected = self.log_dirs.iter().flat_map(|dir| dir.take_rejected_fetches());
        let rows = rejected.map(|(named, offset)| (named.topic.to_string(), named.partition, offset));
        rows.collect()
    }

    fn recovering(&self) -> Vec<(String, i32, u64, u64)> {
        let recovering = self.log_dirs.iter().flat_map(|dir| dir.recovering());
        let rows = recovering.map(|log| {
            let TopicPartition { topic, partition } = log.topic_partition;
            (topic.to_string(), partition, log.done_bytes, log.total_bytes)
        });
        rows.collect()
    }

    fn discard_partition(&self, py: Python<'_>, log_dir: usize, topic: &str, partition: i32) -> PyResult<()> {
        let dir = self.log_dir(log_dir)?;
        let topic_partition = TopicPartition {
            topic: Arc::from(topic),
            partition,
        };
        py.detach(|| dir.discard(&topic_partition))
            .map_err(|error| into_py(py, &error))
    }

    fn set_partition_aside(
        &self,
        py: Python<'_>,
        log_dir: usize,
        topic: &str,
        partition: i32,
    ) -> PyResult<Option<PathBuf>> {
        let dir = self.log_dir(log_dir)?;
        let topic_partition = TopicPartition {
            topic: Arc::from(topic),
            partition,
        };
        py.detach(|| dir.set_aside(&topic_partition))
            .map_err(|error| into_py(py, &error))
    }

    #[pyo3(signature = (now_ms, wall_ms, log_dir=None))]
    fn close(&self, py: Python<'_>, now_ms: i64, wall_ms: i64, log_dir: Option<usize>) -> PyResult<()> {
        let is_wanted = |index: usize| log_dir.is_none_or(|log_dir| log_dir == index);
        if log_dir.is_none() {
            py.detach(|| self.fetchers.close());
        }
        let ids: Vec<_> = locked(py, &self.plane, |all| {
            let served = all.core.partitions();
            let wanted = served.filter(|(_, entry)| is_wanted(entry.attached.log_dir()));
            wanted.map(|(id, _)| id).collect()
        });
        let partitions = self.stop_serving(py, &ids, now_ms, wall_ms);
        let log_dirs = self.log_dirs.iter().enumerate().filter(|(index, _)| is_wanted(*index));
        let log_dirs: Vec<_> = log_dirs.map(|(_, dir)| dir).collect();
        let closed = py.detach(|| {
            // Close every partition even if some fail, and report the first error.
            let mut results: Vec<_> = partitions.iter().map(|partition| partition.close()).collect();
            results.extend(log_dirs.iter().map(|dir| dir.close()));
            results.into_iter().collect::<Result<(), Error>>()
        });
        closed.map_err(|error| into_py(py, &error))
    }

    fn metrics<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        metrics::as_dict(py, &self.plane)
    }
}

impl DataPlane {
    fn on_session<T: Send>(&self, py: Python<'_>, id: SessionId, act: impl FnOnce(&mut Connections) -> T + Send) -> T {
        on_thread(py, &self.plane, self.plane.thread_of(id), act)
    }

    /// The first thread is last, because a partition of the same name can be created as soon as it has none.
    fn stop_serving(&self, py: Python<'_>, ids: &[PartitionId], now_ms: i64, wall_ms: i64) -> Vec<Arc<Served>> {
        let mut stopped = Vec::new();
        on_threads(py, &self.plane, (0..self.plane.thread_count()).rev(), |all| {
            let now = all.at(now_ms, wall_ms);
            stopped = ids.iter().filter_map(|id| all.core.stop_serving(*id, now)).collect();
        });
        stopped
    }

    fn log_dir(&self, index: usize) -> PyResult<&Arc<LogDir>> {
        let dir = self.log_dirs.get(index);
        dir.ok_or_else(|| PyIndexError::new_err("no such log directory"))
    }
}

impl Drop for DataPlane {
    fn drop(&mut self) {
        // `stop` joins the thread, and a destructor must not block.
        self.plane.stop_nowait();
    }
}
