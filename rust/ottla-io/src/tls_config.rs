//! Builds the TLS configuration of listeners and of outgoing connections to other nodes.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};

/// Why the settings cannot be used.
pub type ConfigError = Box<dyn std::error::Error + Send + Sync>;

/// Whether a listener requests certificates from its clients (`ssl.client.auth`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// The listener does not request a certificate.
    None,
    /// The listener verifies a certificate if the client presents one.
    Requested,
    /// The listener rejects clients without a valid certificate.
    Required,
}

/// TLS settings that are common to servers and clients. Keys and certificates are DER-encoded.
pub struct TlsOptions {
    /// This node's certificate chain, leaf first.
    pub certificates: Vec<Vec<u8>>,
    /// The private key of the leaf certificate. A client without a certificate leaves it empty. If that certificate
    /// is older than X.509 version 3, the caller must check that the key belongs to it.
    pub key: Vec<u8>,
    /// The trusted root certificates for verifying a peer's chain.
    pub trusted: Vec<Vec<u8>>,
    /// `TLSv1.2`, `TLSv1.3` or both. Other names are ignored.
    pub protocols: Vec<String>,
    /// Cipher suites by their IANA names. An empty list allows all supported suites.
    pub cipher_suites: Vec<String>,
}

impl TlsOptions {
    /// Builds the configuration of a listener.
    pub fn into_server_config(self, client_auth: ClientAuth) -> Result<ServerConfig, ConfigError> {
        let provider = Arc::new(provider(&self.cipher_suites)?);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions(&self.protocols)?)?;
        let builder = if client_auth == ClientAuth::None {
            builder.with_no_client_auth()
        } else {
            let mut roots = RootCertStore::empty();
            for certificate in self.trusted {
                roots.add(CertificateDer::from(certificate))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
            let verifier = if client_auth == ClientAuth::Required {
                verifier
            } else {
                verifier.allow_unauthenticated()
            };
            builder.with_client_cert_verifier(verifier.build()?)
        };
        Ok(builder.with_cert_resolver(own_certificate(self.certificates, self.key, &provider)?))
    }

    /// Builds the configuration of outgoing connections to other nodes.
    pub fn into_client_config(self, check_hostname: bool) -> Result<ClientConfig, ConfigError> {
        let provider = Arc::new(provider(&self.cipher_suites)?);
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions(&self.protocols)?)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.trusted.into_iter().map(CertificateDer::from));
        let builder = if check_hostname {
            builder.with_root_certificates(roots)
        } else {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyHostname { roots, algorithms }))
        };
        let mut config = if self.key.is_empty() {
            builder.with_no_client_auth()
        } else {
            builder.with_client_cert_resolver(own_certificate(self.certificates, self.key, &provider)?)
        };
        config.resumption = Resumption::disabled(); // nodes connect rarely, so verify the certificates every time
        Ok(config)
    }
}

/// Returns the certificate chain that this node presents. rustls can send a certificate that is older than X.509
/// version 3, but cannot parse it to compare its public key.
fn own_certificate(
    certificates: Vec<Vec<u8>>,
    key: Vec<u8>,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, ConfigError> {
    let key = provider.key_provider.load_private_key(PrivateKeyDer::try_from(key)?)?;
    let certified = CertifiedKey::new(certificates.into_iter().map(CertificateDer::from).collect(), key);
    match certified.keys_match() {
        Err(error) if !is_unsupported_version(&error) => Err(error.into()),
        _ => Ok(Arc::new(certified.into())),
    }
}

/// Returns whether the error is about a certificate that is older than X.509 version 3. rustls has no variant for it.
pub(crate) fn is_unsupported_version(error: &rustls::Error) -> bool {
    matches!(error, rustls::Error::InvalidCertificate(CertificateError::Other(cause))
        if cause.to_string().contains("UnsupportedCertVersion"))
}

/// Verifies a server's certificate chain and signatures, but not its host name. Used when
/// `ssl.endpoint.identification.algorithm` is empty.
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

fn versions(names: &[String]) -> Result<Vec<&'static SupportedProtocolVersion>, ConfigError> {
    let known = names.iter().filter_map(|name| match name.as_str() {
        "TLSv1.2" => Some(&rustls::version::TLS12),
        "TLSv1.3" => Some(&rustls::version::TLS13),
        _ => None, // older versions are insecure and not supported
    });
    let known: Vec<_> = known.collect();
    if known.is_empty() {
        return Err("no supported TLS protocol is enabled: use TLSv1.2 or TLSv1.3".into());
    }
    Ok(known)
}

/// Returns a provider with the cipher suites of these IANA names, or with all suites if the list is empty.
#[allow(deprecated)] // rustls prefers aws-lc, which needs a C compiler and CMake wherever a wheel is built
fn provider(names: &[String]) -> Result<CryptoProvider, ConfigError> {
    let mut provider = rustls::crypto::ring::default_provider();
    if !names.is_empty() {
        provider.cipher_suites.retain(|suite| {
            let name = format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
            names.contains(&name)
        });
        if provider.cipher_suites.is_empty() {
            return Err("none of the configured cipher suites is supported".into());
        }
    }
    Ok(provider)
}
