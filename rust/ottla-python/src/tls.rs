//! TLS settings for listeners and for links between nodes. Python reads the key stores, and passes keys and certificates as DER.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use ottla_io::link::{decrypt, encrypt};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, RootCertStore, ServerConfig, ServerConnection,
    SignatureScheme, SupportedProtocolVersion,
};

fn wrong(error: &dyn std::fmt::Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// What a listener speaks TLS with. Connections keep the one that they began with.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct TlsSettings {
    pub config: Arc<ServerConfig>,
}

#[pymethods]
impl TlsSettings {
    #[new]
    #[pyo3(signature = (*, certificates, key, trusted, client_auth, protocols, cipher_suites))]
    #[allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values
    fn new(
        certificates: Vec<Vec<u8>>,
        key: Vec<u8>,
        trusted: Vec<Vec<u8>>,
        client_auth: &str,
        protocols: Vec<String>,
        cipher_suites: Vec<String>,
    ) -> PyResult<Self> {
        let provider = Arc::new(provider(&cipher_suites)?);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions(&protocols)?)
            .map_err(|error| wrong(&error))?;
        let builder = if client_auth == "none" {
            builder.with_no_client_auth()
        } else {
            let mut roots = RootCertStore::empty();
            for certificate in trusted {
                roots
                    .add(CertificateDer::from(certificate))
                    .map_err(|error| wrong(&error))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            let verifier = if client_auth == "required" {
                verifier
            } else {
                verifier.allow_unauthenticated()
            };
            builder.with_client_cert_verifier(verifier.build().map_err(|error| wrong(&error))?)
        };
        let chain = certificates.into_iter().map(CertificateDer::from).collect();
        let key = PrivateKeyDer::try_from(key).map_err(|error| wrong(&error))?;
        let config = builder.with_single_cert(chain, key).map_err(|error| wrong(&error))?;
        Ok(Self {
            config: Arc::new(config),
        })
    }

    fn accept(&self) -> PyResult<TlsSession> {
        let connection = ServerConnection::new(Arc::clone(&self.config)).map_err(|error| wrong(&error))?;
        Ok(TlsSession(Mutex::new(Some(connection.into()))))
    }
}

/// How this node speaks TLS when it connects to another.
#[pyclass(frozen, module = "ottla._native")]
#[derive(Debug)]
pub struct TlsClientSettings(Arc<ClientConfig>);

#[pymethods]
impl TlsClientSettings {
    #[new]
    #[pyo3(signature = (*, certificates, key, trusted, check_hostname, protocols, cipher_suites))]
    #[allow(clippy::needless_pass_by_value)] // arguments come from Python as owned values
    fn new(
        certificates: Vec<Vec<u8>>,
        key: Vec<u8>,
        trusted: Vec<Vec<u8>>,
        check_hostname: bool,
        protocols: Vec<String>,
        cipher_suites: Vec<String>,
    ) -> PyResult<Self> {
        let provider = Arc::new(provider(&cipher_suites)?);
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions(&protocols)?)
            .map_err(|error| wrong(&error))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.into_iter().map(CertificateDer::from));
        let builder = if check_hostname {
            builder.with_root_certificates(roots)
        } else {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyHostname { roots, algorithms }))
        };
        let mut config = if key.is_empty() {
            builder.with_no_client_auth()
        } else {
            let chain = certificates.into_iter().map(CertificateDer::from).collect();
            let key = PrivateKeyDer::try_from(key).map_err(|error| wrong(&error))?;
            builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| wrong(&error))?
        };
        config.resumption = Resumption::disabled(); // links are few, and each checks the certificates anew
        Ok(Self(Arc::new(config)))
    }

    fn connect(&self, host: String) -> PyResult<TlsSession> {
        let name = ServerName::try_from(host).map_err(|error| wrong(&error))?;
        let connection = ClientConnection::new(Arc::clone(&self.0), name).map_err(|error| wrong(&error))?;
        Ok(TlsSession(Mutex::new(Some(connection.into()))))
    }
}

/// Checks a server's chain and signatures, but not its name: an empty `ssl.endpoint.identification.algorithm`.
#[derive(Debug)]
struct AnyHostname {
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyHostname {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &self.roots, intermediates, now, self.algorithms.all)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// One end of a TLS connection, without a socket. Empty once a fetcher has taken it over.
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

fn versions(names: &[String]) -> PyResult<Vec<&'static SupportedProtocolVersion>> {
    let known = names.iter().filter_map(|name| match name.as_str() {
        "TLSv1.2" => Some(&rustls::version::TLS12),
        "TLSv1.3" => Some(&rustls::version::TLS13),
        _ => None, // older ones are broken, and nobody here speaks them
    });
    let known: Vec<_> = known.collect();
    if known.is_empty() {
        return Err(PyValueError::new_err("there are TLSv1.2 and TLSv1.3"));
    }
    Ok(known)
}

/// Those cipher suites that are named as in IANA's registry; all where none are.
#[allow(deprecated)] // rustls prefers aws-lc, which needs a C compiler and CMake wherever a wheel is built
fn provider(names: &[String]) -> PyResult<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    if !names.is_empty() {
        provider.cipher_suites.retain(|suite| {
            let name = format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
            names.contains(&name)
        });
        if provider.cipher_suites.is_empty() {
            return Err(PyValueError::new_err("there is none of the cipher suites"));
        }
    }
    Ok(provider)
}
