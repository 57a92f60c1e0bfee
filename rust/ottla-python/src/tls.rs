//! TLS settings for listeners and for connections between nodes. Python reads the key stores, and passes keys and
//! certificates as DER.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use ottla_io::link::{decrypt, encrypt};
use ottla_io::tls_config::{ClientAuth, TlsOptions};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

fn wrong(error: &dyn std::fmt::Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// A listener's TLS configuration. Connections keep the configuration that they started with.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct TlsSettings {
    pub config: Arc<ServerConfig>,
}

#[pymethods]
impl TlsSettings {
    #[new]
    #[pyo3(signature = (*, certificates, key, trusted, client_auth, protocols, cipher_suites))]
    fn new(
        certificates: Vec<Vec<u8>>,
        key: Vec<u8>,
        trusted: Vec<Vec<u8>>,
        client_auth: &str,
        protocols: Vec<String>,
        cipher_suites: Vec<String>,
    ) -> PyResult<Self> {
        let options = TlsOptions {
            certificates,
            key,
            trusted,
            protocols,
            cipher_suites,
        };
        let client_auth = match client_auth {
            "none" => ClientAuth::None,
            "required" => ClientAuth::Required,
            _ => ClientAuth::Requested,
        };
        let config = options.into_server_config(client_auth).map_err(|error| wrong(&error))?;
        Ok(Self {
            config: Arc::new(config),
        })
    }

    fn accept(&self) -> PyResult<TlsSession> {
        let connection = ServerConnection::new(Arc::clone(&self.config)).map_err(|error| wrong(&error))?;
        Ok(TlsSession(Mutex::new(Some(connection.into()))))
    }
}

/// The TLS configuration for outgoing connections to other nodes.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct TlsClientSettings(Arc<ClientConfig>);

#[pymethods]
impl TlsClientSettings {
    #[new]
    #[pyo3(signature = (*, certificates, key, trusted, check_hostname, protocols, cipher_suites))]
    fn new(
        certificates: Vec<Vec<u8>>,
        key: Vec<u8>,
        trusted: Vec<Vec<u8>>,
        check_hostname: bool,
        protocols: Vec<String>,
        cipher_suites: Vec<String>,
    ) -> PyResult<Self> {
        let options = TlsOptions {
            certificates,
            key,
            trusted,
            protocols,
            cipher_suites,
        };
        let config = options
            .into_client_config(check_hostname)
            .map_err(|error| wrong(&error))?;
        Ok(Self(Arc::new(config)))
    }

    fn connect(&self, host: String) -> PyResult<TlsSession> {
        let name = ServerName::try_from(host).map_err(|error| wrong(&error))?;
        let connection = ClientConnection::new(Arc::clone(&self.0), name).map_err(|error| wrong(&error))?;
        Ok(TlsSession(Mutex::new(Some(connection.into()))))
    }
}

/// The TLS state of one end of a connection, without the socket. `None` once a replica fetcher has taken it over.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct TlsSession(Mutex<Option<Connection>>);

fn gone() -> io::Error {
    io::Error::other("the TLS session is no longer usable")
}

impl TlsSession {
    pub fn take(&self) -> io::Result<Connection> {
        self.0.lock().map_err(|_| gone())?.take().ok_or_else(gone)
    }

    fn with<T>(&self, work: impl FnOnce(&mut Connection) -> io::Result<T>) -> io::Result<T> {
        let mut connection = self.0.lock().map_err(|_| gone())?;
        work(connection.as_mut().ok_or_else(gone)?)
    }
}

#[pymethods]
impl TlsSession {
    fn is_handshaking(&self) -> PyResult<bool> {
        Ok(self.with(|tls| Ok(tls.is_handshaking()))?)
    }

    fn peer_certificate(&self) -> PyResult<Option<Vec<u8>>> {
        Ok(self.with(|tls| Ok(tls.peer_certificates().and_then(|chain| Some(chain.first()?.to_vec()))))?)
    }

    fn encrypt(&self, data: &[u8]) -> PyResult<Vec<u8>> {
        Ok(self.with(|tls| encrypt(tls, data))?)
    }

    fn decrypt<'py>(&self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
        let mut plain = BytesMut::new();
        let mut work = || self.with(|tls| decrypt(tls, data, &mut plain));
        if self.is_handshaking()? {
            py.detach(work)?;
        } else {
            work()?;
        }
        Ok(PyBytes::new(py, &plain))
    }
}
