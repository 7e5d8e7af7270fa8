//! The items of the input are a certificate, its key and a CA. Each is tried as a PEM file, and as the DER inside one.

use super::input::items;
use base64::prelude::{Engine, BASE64_STANDARD};
use flotta_native::chain::problem;
use flotta_native::tls::{certificates, ClientTls, ServerTls};

pub fn check(input: &[u8]) {
    let [cert, key, ca, ..] = items(input)[..] else { return };
    check_files(cert, key, ca);
    let cert_pem = pem("CERTIFICATE", cert);
    let ca_pem = pem("CERTIFICATE", ca);
    let chain = certificates("cert_pem", &[&cert_pem[..], &ca_pem].concat()).unwrap();
    assert!(chain.iter().map(|der| &der[..]).eq([cert, ca]));
    check_files(&cert_pem, &pem("PRIVATE KEY", key), &ca_pem);
}

/// A process uses the same files as server and as client, so both must accept or refuse them. Errors name the file.
fn check_files(cert: &[u8], key: &[u8], ca: &[u8]) {
    let server_error = ServerTls::new(cert, key, Some(ca), false, false).err();
    let client_error = ClientTls::new(ca, Some((cert, key)), None).err();
    let chain_error = problem(cert, ca).err();
    assert_eq!(server_error.is_some(), client_error.is_some());
    assert!(chain_error.is_none() || server_error.is_some());
    for error in [server_error, client_error, chain_error].into_iter().flatten() {
        assert!(error.split(' ').next().unwrap().ends_with("_pem"), "{error}");
    }
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der)).into_bytes()
}
