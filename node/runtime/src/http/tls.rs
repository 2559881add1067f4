//! TLS for accepted connections ([`TlsServer`]) and outgoing connections ([`TlsConnect`]): rustls
//! with ring.
//!
//! The client of Go IPFS Cluster does not offer X25519, and offers only RSA suites for TLS 1.2.
//! Servers therefore support P-256 and P-384. With an ECDSA certificate, that client connects over
//! TLS 1.3.

use std::{fmt, io, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use http::Version;
use ipfs_cluster_protocol::api::input::decode_file;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, join, split},
    time::timeout,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        CertificateError, ClientConfig, DigitallySignedStruct, Error as TlsProtocolError,
        RootCertStore, ServerConfig, SignatureScheme,
        client::{
            WebPkiServerVerifier,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
            verify_server_name,
        },
        crypto::ring,
        pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
        server::ParsedCertificate,
    },
};

use super::{
    certificates::{CertificateFiles, Certificates},
    connection::HEAD_BYTES_MAX,
    proxy::Proxy,
};
use crate::env::{Addr, ByteStream, Connect};

/// Response to plain HTTP, byte for byte that of Go.
const PLAIN_HTTP_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
/// Time for which the server still reads a plain HTTP request. Closing a connection with unread
/// bytes can discard the response.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// First byte of a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Names of the HTTP versions in a handshake.
const ALPN_HTTP2: &[u8] = b"h2";
const ALPN_HTTP1: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];

/// TLS settings of a server. Cheap to clone.
#[derive(Clone)]
pub struct TlsServer {
    config: Arc<ServerConfig>,
    /// Whether all addresses of the server use TLS, and not only each [`Addr::Tls`].
    is_everywhere: bool,
}

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsServer")
    }
}

impl TlsServer {
    /// Uses the certificates for each [`Addr::Tls`] of a server.
    pub fn new(certificates: Arc<Certificates>) -> Self {
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(certificates);
        Self {
            config: Arc::new(config),
            is_everywhere: false,
        }
    }

    /// Uses one certificate for all addresses of a server.
    pub fn everywhere(files: Arc<CertificateFiles>) -> Self {
        Self {
            is_everywhere: true,
            ..Self::new(Arc::new(Certificates::new(Some(files), None)))
        }
    }

    /// Offers HTTP/2 in addition to HTTP/1.1.
    #[must_use]
    pub fn with_http2(mut self) -> Self {
        let versions = [ALPN_HTTP2].into_iter().chain(ALPN_HTTP1);
        Arc::make_mut(&mut self.config).alpn_protocols = versions.map(Vec::from).collect();
        self
    }

    /// Returns whether a listen address uses TLS.
    #[must_use]
    pub fn secures(&self, addr: &Addr) -> bool {
        self.is_everywhere || addr.is_tls()
    }

    /// Performs the handshake with a client. Returns `None` if the handshake fails or takes too
    /// long. A client that sends plain HTTP receives an explanation.
    pub(super) async fn accept(
        &self,
        mut stream: ByteStream,
        handshake_timeout: Duration,
    ) -> Option<(ByteStream, Version)> {
        let handshake = async move {
            let first = stream.read_u8().await.ok()?;
            if first.is_ascii_uppercase() {
                return Some(Err(stream));
            }
            if first != HANDSHAKE_RECORD {
                return None;
            }
            let (reader, writer) = split(stream);
            let reader = io::Cursor::new([first]).chain(reader);
            let acceptor = TlsAcceptor::from(self.config.clone());
            match acceptor.accept(join(reader, writer)).await {
                Ok(stream) => {
                    let version = match stream.get_ref().1.alpn_protocol() {
                        Some(ALPN_HTTP2) => Version::HTTP_2,
                        _ => Version::HTTP_11,
                    };
                    Some(Ok((Box::new(stream) as ByteStream, version)))
                }
                Err(error) => {
                    tracing::debug!(%error, "TLS handshake with client failed");
                    None
                }
            }
        };
        match timeout(handshake_timeout, handshake).await.ok()?? {
            Ok(stream) => Some(stream),
            Err(stream) => {
                reject_plain_http(stream).await;
                None
            }
        }
    }
}

async fn reject_plain_http(mut stream: ByteStream) {
    let rejection = async {
        stream.write_all(PLAIN_HTTP_RESPONSE).await?;
        stream.shutdown().await?;
        let mut rest = stream.take(HEAD_BYTES_MAX as u64);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    let _ = timeout(DRAIN_TIMEOUT, rejection).await;
}

/// Connects to servers with TLS, through the [`Proxy`] for HTTPS if a server has one.
#[derive(Clone)]
pub struct TlsConnect {
    connect: Arc<dyn Connect>,
    connector: TlsConnector,
    uses_proxy: bool,
}

impl fmt::Debug for TlsConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsConnect")
    }
}

impl TlsConnect {
    /// Trusts the certificate authorities of this machine, or those in `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR`.
    pub fn with_system_roots(connect: Arc<dyn Connect>) -> Result<Self, String> {
        Self::with_verifier(connect, Arc::new(TrustedCertificates::of_system()?))
    }

    /// Trusts the given certificate authorities.
    pub fn with_roots(connect: Arc<dyn Connect>, roots: RootCertStore) -> Result<Self, String> {
        let provider = Arc::new(ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Self::with_verifier(connect, verifier.build().map_err(|e| e.to_string())?)
    }

    /// Trusts the certificates in the content of a PEM file.
    pub fn with_pem_roots(connect: Arc<dyn Connect>, pem: &[u8]) -> Result<Self, String> {
        let roots = CertificateDer::pem_slice_iter(&decode_file(pem))
            .map_while(Result::ok)
            .collect();
        let trusted = TrustedCertificates::new(roots).map_err(|_| "no PEM certificate found")?;
        Self::with_verifier(connect, Arc::new(trusted))
    }

    fn with_verifier(
        connect: Arc<dyn Connect>,
        verifier: Arc<dyn ServerCertVerifier>,
    ) -> Result<Self, String> {
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        Ok(Self {
            connect,
            connector: TlsConnector::from(Arc::new(config)),
            uses_proxy: true,
        })
    }

    /// Connects directly to all servers.
    #[must_use]
    pub fn without_proxy(mut self) -> Self {
        self.uses_proxy = false;
        self
    }

    /// Performs the handshake with a server.
    pub(super) async fn secure(&self, addr: Addr, stream: ByteStream) -> io::Result<ByteStream> {
        let Addr::Tcp(host, _) = addr else {
            return Err(io::Error::other("HTTPS requires a TCP address"));
        };
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        Ok(Box::new(self.connector.connect(name, stream).await?))
    }
}

/// Verifies the certificates of servers with trusted certificates.
///
/// A server may also use a trusted certificate itself. `openssl req -x509` marks self-signed
/// certificates as authorities, which the standard verification does not accept for servers.
#[derive(Debug)]
pub struct TrustedCertificates {
    certificates: Vec<CertificateDer<'static>>,
    authorities: Arc<WebPkiServerVerifier>,
}

impl TrustedCertificates {
    /// Trusts the certificate authorities of this machine, or the certificates in `SSL_CERT_FILE`
    /// and `SSL_CERT_DIR`.
    pub fn of_system() -> Result<Self, String> {
        let mut certificates = rustls_native_certs::load_native_certs().certs;
        // The function above skips the first certificate after a byte order mark.
        if let Some(path) = std::env::var_os("SSL_CERT_FILE")
            && let Ok(file) = std::fs::read(path)
        {
            let named = CertificateDer::pem_slice_iter(&decode_file(&file)).collect::<Vec<_>>();
            certificates.extend(named.into_iter().flatten());
        }
        Self::new(certificates)
    }

    /// Trusts these certificates. Fails if none of them is valid.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            return Err(
                "this machine has no certificate authorities; install ca-certificates, or set \
                 SSL_CERT_FILE to a file with certificates"
                    .to_owned(),
            );
        }
        let provider = Arc::new(ring::default_provider());
        let authorities = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Ok(Self {
            certificates,
            authorities: authorities.build().map_err(|e| e.to_string())?,
        })
    }
}

impl ServerCertVerifier for TrustedCertificates {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsProtocolError> {
        let verified = self.authorities.verify_server_cert(
            certificate,
            intermediates,
            name,
            ocsp_response,
            now,
        );
        match verified {
            // Outdated certificates have other errors, because their dates are checked first.
            Err(TlsProtocolError::InvalidCertificate(CertificateError::Other(_)))
                if self.certificates.iter().any(|own| own == certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsProtocolError> {
        self.authorities
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsProtocolError> {
        self.authorities
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

impl Connect for TlsConnect {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        let tls = self.clone();
        async move {
            let stream = match Proxy::for_https(&tls.connect, &addr) {
                Some(proxy) if tls.uses_proxy => proxy.tunnel(&addr).await?,
                _ => tls.connect.connect(addr.clone()).await?,
            };
            tls.secure(addr, stream).await
        }
        .boxed()
    }
}
