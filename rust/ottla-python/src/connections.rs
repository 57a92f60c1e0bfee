//! Converts connection notifications and commands between Rust and Python.

use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use ottla_io::queue::Notifications;
use ottla_plane::data_plane::{RejectedPartition, SessionId, Unverified};
use ottla_plane::session::cached_response::{CacheUse, CachedResponse};
use ottla_plane::session::pipeline::ControlRequest;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// The size of the first field of every response header.
const CORRELATION_ID_BYTES: usize = 4;

pub type RequestTuple = (u64, i16, i16, i32, Option<String>, Py<PyBytes>);
type UnverifiedTuple = (SessionId, u64, i16, String, i64, i16, Vec<(String, i32)>);
type Address = (String, u16);
/// Topic, partition, error code and message.
pub type RejectedTuple = (String, i32, i16, Option<String>);
pub type NotificationsTuple = (
    Vec<(String, i32, i64)>,
    Vec<(SessionId, String, Address, Address)>,
    Vec<(SessionId, RequestTuple)>,
    Vec<UnverifiedTuple>,
    Vec<(SessionId, Option<String>)>,
    Vec<(Option<String>, String)>,
);

/// A response that the data plane reuses without calling the control plane.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct CachedResponseHandle(pub Arc<CacheUse>);

#[pymethods]
impl CachedResponseHandle {
    fn take_last_sent_ms(&self) -> Option<i64> {
        self.0.take_last_sent_ms()
    }

    fn withdraw(&self) -> Option<i64> {
        self.0.withdraw()
    }
}

/// Takes ownership of a socket that Python has detached. Raises `OSError` if the descriptor is not open.
pub fn take_socket(fd: RawFd) -> PyResult<OwnedFd> {
    if fd < 0 {
        return Err(PyValueError::new_err("a file descriptor must not be negative"));
    }
    // SAFETY: the descriptor is only used to check whether it is open.
    rustix::io::fcntl_getfd(unsafe { BorrowedFd::borrow_raw(fd) }).map_err(std::io::Error::from)?;
    // SAFETY: the descriptor is open, and the caller guarantees that it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn address(address: SocketAddr) -> Address {
    (address.ip().to_string(), address.port())
}

fn unverified_tuple(unverified: Unverified) -> UnverifiedTuple {
    let Unverified {
        session_id,
        request_id,
        api_version,
        transactional_id,
        producer_id,
        producer_epoch,
        partitions,
    } = unverified;
    let partitions = partitions
        .into_iter()
        .map(|(topic, partition)| (topic.to_string(), partition));
    (
        session_id,
        request_id,
        api_version,
        transactional_id,
        producer_id,
        producer_epoch,
        partitions.collect(),
    )
}

fn tuple(py: Python<'_>, request: ControlRequest) -> RequestTuple {
    let body = PyBytes::new(py, &request.body).unbind();
    (
        request.request_id,
        request.api_key,
        request.api_version,
        request.correlation_id,
        request.client_id,
        body,
    )
}

/// Converts notifications to the tuple that `DataPlane.take` returns.
pub fn notifications_tuple(py: Python<'_>, notifications: Notifications) -> NotificationsTuple {
    let Notifications {
        moved,
        opened,
        requests,
        unverified,
        closed,
        rejected,
    } = notifications;
    let moved = moved
        .into_iter()
        .map(|(at, offset)| (at.topic.to_string(), at.partition, offset));
    let opened = opened.into_iter().map(|it| {
        (
            it.session_id,
            it.listener.to_string(),
            address(it.peer),
            address(it.local),
        )
    });
    let requests = requests
        .into_iter()
        .map(|(session_id, request)| (session_id, tuple(py, request)));
    let rejected = rejected
        .into_iter()
        .map(|it| (it.peer.map(|ip| ip.to_string()), it.reason));
    (
        moved.collect(),
        opened.collect(),
        requests.collect(),
        unverified.into_iter().map(unverified_tuple).collect(),
        closed,
        rejected.collect(),
    )
}

/// Returns a response to cache, and a handle to it for Python. Raises `ValueError` if the response is too short to hold
/// a correlation id.
pub fn cached_response(
    py: Python<'_>,
    request: RequestTuple,
    response: &[u8],
) -> PyResult<(CachedResponse, CachedResponseHandle)> {
    let (_, api_key, api_version, _, client_id, body) = request;
    let response = response.get(CORRELATION_ID_BYTES..);
    let response = response.ok_or_else(|| PyValueError::new_err("a response must begin with a correlation id"))?;
    let state = Arc::new(CacheUse::default());
    let cached_response = CachedResponse {
        api_key,
        api_version,
        client_id,
        body: body.as_bytes(py).to_vec(),
        response: response.to_vec(),
        state: Arc::clone(&state),
    };
    Ok((cached_response, CachedResponseHandle(state)))
}

pub fn rejected_partition((topic, partition, code, message): RejectedTuple) -> RejectedPartition {
    RejectedPartition {
        topic,
        partition,
        code,
        message,
    }
}
