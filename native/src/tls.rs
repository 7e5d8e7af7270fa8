//! TLS for gRPC servers, and for both ends of links. Configurations are made from PEM, and can be replaced while they
//! are in use.
//!
//! An invalid replacement changes nothing. A valid one applies to new connections. Sessions are resumed only under the
//! configuration that they began with.

use crate::locks::lock;
use crate::optional_certificate::AnyCertificate;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::{ring, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{client, server, TlsAcceptor, TlsConnector};

/// The protocols that clients offer, and servers choose from.
pub const ALPN_GRPC: &[u8] = b"h2";
pub const ALPN_LINK: &[u8] = b"flotta/1";

pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub fn certificates(name: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let read = read.map_err(|error| format!("{name} cannot be read: {error}"))?;
    if read.is_empty() {
        return Err(format!("{name} holds no certificate in PEM form"));
    }
    Ok(read)
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| format!("key_pem cannot be read: {error}"))
}

pub fn authorities(name: &str, pem: &[u8]) -> Result<Arc<RootCertStore>, String> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(name, pem)? {
        store.add(certificate).map_err(|error| format!("{name} cannot be used: {error}"))?;
    }
    Ok(Arc::new(store))
}

fn pair_error(error: rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => "key_pem is not the key of cert_pem".to_owned(),
        error => format!("cert_pem and key_pem cannot be used: {error}"),
    }
}

struct ServerSettings {
    config: Arc<ServerConfig>,
    /// `None`: clients are not asked for certificates.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
}

fn server_settings(
    cert: &[u8],
    key: &[u8],
    client_ca: Option<&[u8]>,
    is_certificate_optional: bool,
) -> Result<ServerSettings, String> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let verifier = client_ca.map(client_verifier).transpose()?;
    let builder = match verifier.clone() {
        None => builder.with_no_client_auth(),
        Some(verifier) if is_certificate_optional => {
            builder.with_client_cert_verifier(Arc::new(AnyCertificate(verifier)))
        }
        Some(verifier) => builder.with_client_cert_verifier(verifier),
    };
    let chain = certificates("cert_pem", cert)?;
    let mut config = builder.with_single_cert(chain, private_key(key)?).map_err(pair_error)?;
    config.alpn_protocols = vec![ALPN_GRPC.to_vec(), ALPN_LINK.to_vec()];
    Ok(ServerSettings { config: Arc::new(config), verifier })
}

fn client_verifier(ca: &[u8]) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let roots = authorities("client_ca_pem", ca)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider()).build().map_err(|error| error.to_string())
}

/// The certificate of a server, and the clients that it accepts.
pub struct ServerTls {
    settings: Mutex<ServerSettings>,
    /// Whether clients may also connect without TLS, and so without a certificate.
    pub is_optional: bool,
    /// Whether clients of TLS may also connect without a valid certificate.
    is_certificate_optional: bool,
}

impl ServerTls {
    /// `client_ca`: the authorities that sign the certificates of clients. Err: the faulty argument and its fault.
    pub fn new(
        cert: &[u8],
        key: &[u8],
        client_ca: Option<&[u8]>,
        is_optional: bool,
        is_certificate_optional: bool,
    ) -> Result<ServerTls, String> {
        let settings = Mutex::new(server_settings(cert, key, client_ca, is_certificate_optional)?);
        Ok(ServerTls { settings, is_optional, is_certificate_optional })
    }

    pub fn replace(&self, cert: &[u8], key: &[u8], client_ca: Option<&[u8]>) -> Result<(), String> {
        let settings = server_settings(cert, key, client_ca, self.is_certificate_optional)?;
        *lock(&self.settings) = settings;
        Ok(())
    }

    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(&self, io: T) -> io::Result<server::TlsStream<T>> {
        let config = lock(&self.settings).config.clone();
        TlsAcceptor::from(config).accept(io).await
    }

    /// The client's own certificate in DER form, if it is valid now, and one of the authorities has signed it.
    pub fn verified_certificate<'a, T>(&self, stream: &'a server::TlsStream<T>) -> Option<&'a [u8]> {
        let (own, intermediates) = stream.get_ref().1.peer_certificates()?.split_first()?;
        let verifier = lock(&self.settings).verifier.clone()?;
        verifier.verify_client_cert(own, intermediates, UnixTime::now()).ok()?;
        Some(own.as_ref())
    }
}

/// The authorities that a client trusts, and its own certificate.
pub struct ClientTls {
    config: Mutex<Arc<ClientConfig>>,
    /// The name that the server's certificate must have, instead of the host.
    server_name: Option<ServerName<'static>>,
}

fn client_config(ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<ClientConfig, String> {
    let verifier =
        WebPkiServerVerifier::builder_with_provider(authorities("ca_pem", ca)?, provider()).build();
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_webpki_verifier(verifier.map_err(|error| error.to_string())?);
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let chain = certificates("cert_pem", cert)?;
            builder.with_client_auth_cert(chain, private_key(key)?).map_err(pair_error)?
        }
    };
    config.alpn_protocols = vec![ALPN_LINK.to_vec()];
    Ok(config)
}

impl ClientTls {
    /// `own`: the certificate and key of the client. Err: the faulty argument and its fault.
    pub fn new(
        ca: &[u8],
        own: Option<(&[u8], &[u8])>,
        server_name: Option<&str>,
    ) -> Result<ClientTls, String> {
        let named = |name: &str| {
            ServerName::try_from(name.to_owned())
                .map_err(|_| format!("server_name {name:?} is not a host name"))
        };
        let server_name = server_name.map(named).transpose()?;
        Ok(ClientTls { config: Mutex::new(Arc::new(client_config(ca, own)?)), server_name })
    }

    pub fn replace(&self, ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<(), String> {
        let config = Arc::new(client_config(ca, own)?);
        *lock(&self.config) = config;
        Ok(())
    }

    /// Begin TLS with `host` over a connection to it. Error kind `Unsupported`: the server speaks TLS, but not the
    /// protocol of links.
    pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        io: T,
    ) -> io::Result<client::TlsStream<T>> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let config = lock(&self.config).clone();
        let no_links = || {
            io::Error::new(io::ErrorKind::Unsupported, "the peer speaks TLS, but not the protocol of links")
        };
        let stream = TlsConnector::from(config).connect(name, io).await.map_err(|error| {
            let refused = rustls::Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol);
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
            if cause == Some(&refused) {
                no_links()
            } else if cause == Some(&rustls::InvalidMessage::InvalidContentType.into()) {
                io::Error::other("it answers without TLS")
            } else {
                error
            }
        })?;
        if stream.get_ref().1.alpn_protocol() != Some(ALPN_LINK) {
            return Err(no_links());
        }
        Ok(stream)
    }
}
