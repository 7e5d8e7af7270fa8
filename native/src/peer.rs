//! The peer of a connection: its address as gRPC spells it, and its certificate.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use std::net::SocketAddr;

#[cfg_attr(
    feature = "python",
    pyo3::pyclass(name = "RpcPeer", frozen, get_all, weakref, module = "flotta_native")
)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// `ipv4:127.0.0.1:1234`, `ipv6:[::1]:1234` or `unix:`.
    pub address: String,
    /// A line feed, and the verified certificate of a client in Base64. It stands in for a missing `authorization`
    /// header. No header can contain a line feed, so no client can send this text.
    pub certificate: Option<String>,
}

impl Peer {
    pub fn tcp(address: SocketAddr) -> Peer {
        // An IPv4 client of a socket for both families has an IPv4 address.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
        Peer { address: format!("{family}:{address}"), certificate: None }
    }

    pub fn unix() -> Peer {
        Peer { address: "unix:".to_owned(), certificate: None }
    }

    pub fn with_certificate(self, der: Option<&[u8]>) -> Peer {
        Peer { certificate: der.map(|der| format!("\n{}", STANDARD.encode(der))), ..self }
    }

    /// The address without its family and port.
    pub fn host(&self) -> &str {
        let with_port = self.address.split_once(':').map_or("", |(_, rest)| rest);
        with_port.rsplit_once(':').map_or("a Unix socket", |(host, _)| host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_spelled_as_grpc_does() {
        let spelled = |text: &str| Peer::tcp(text.parse().unwrap()).address;
        assert_eq!(spelled("127.0.0.1:80"), "ipv4:127.0.0.1:80");
        assert_eq!(spelled("[::1]:80"), "ipv6:[::1]:80");
        assert_eq!(spelled("[::ffff:10.0.0.1]:80"), "ipv4:10.0.0.1:80");
        assert_eq!(Peer::unix().address, "unix:");
    }
}
