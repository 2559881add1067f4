//! Tests of HTTPS with trusted and untrusted certificates, and with a plain HTTP server.

use std::{net::TcpListener, sync::Arc};

use crate::common::{Routes, StubServer, response, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::ring, pki_types::PrivateKeyDer},
};

fn routes() -> Routes {
    vec![(
        "GET /version ",
        "200 OK",
        "{\"version\":\"1.1.6\"}\n".to_owned(),
    )]
}

/// Starts a TLS server. Returns its port and a file with its certificate.
fn secured() -> (u16, tempfile::NamedTempFile) {
    secured_with(&["localhost", "127.0.0.1"], rcgen::IsCa::NoCa)
}

pub(crate) fn secured_with(
    names: &[&str],
    is_authority: rcgen::IsCa,
) -> (u16, tempfile::NamedTempFile) {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let key_pair = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(names).unwrap();
    params.is_ca = is_authority;
    let cert = params.self_signed(&key_pair).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    // Notepad writes a byte order mark.
    let text = format!("\u{feff}{}", cert.pem());
    std::io::Write::write_all(&mut file.as_file(), text.as_bytes()).unwrap();
    let key = PrivateKeyDer::Pkcs8(key_pair.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .unwrap();
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    listener.set_nonblocking(true).unwrap();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(serve(listener, TlsAcceptor::from(Arc::new(config))));
    });
    (port, file)
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor) {
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        // A client that does not trust the certificate closes the connection.
        let Ok(mut stream) = acceptor.accept(stream).await else {
            continue;
        };
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                break;
            }
        }
        let response = response(&routes(), &String::from_utf8(head).unwrap());
        stream.write_all(response.as_bytes()).await.unwrap();
        let _ = stream.shutdown().await;
    }
}

#[test]
fn untrusted_certificate_is_rejected() {
    let (port, certificate) = secured();
    let authority = certificate.path().to_str().unwrap();
    for host in [
        format!("/ip4/127.0.0.1/tcp/{port}"),
        format!("/dns4/localhost/tcp/{port}"),
    ] {
        let https = |more: &[&str], vars: &[(&str, &str)]| {
            run(
                &[&["--host", &host, "--https"], more, &["version"]].concat(),
                vars,
            )
        };
        let unchecked = https(&["--no-check-certificate"], &[]);
        assert_eq!(
            (unchecked.code, unchecked.out.as_str()),
            (0, "1.1.6\n"),
            "{unchecked:?}"
        );
        let trusted = https(&[], &[("SSL_CERT_FILE", authority)]);
        assert_eq!(
            (trusted.code, trusted.out.as_str()),
            (0, "1.1.6\n"),
            "{trusted:?}"
        );
    }
    let (_, other) = secured();
    let vars = [("SSL_CERT_FILE", other.path().to_str().unwrap())];
    let host = format!("/ip4/127.0.0.1/tcp/{port}");
    let refused = run(&["--host", &host, "-s", "version"], &vars);
    assert_eq!(refused.code, 1);
    assert!(
        refused.out.contains("certificate is not trusted"),
        "{refused:?}"
    );
}

/// `openssl req -x509` marks its certificates as authorities.
#[test]
fn self_signed_authority_is_accepted_if_named() {
    use rcgen::{BasicConstraints, IsCa};
    let authority = |name| secured_with(&[name], IsCa::Ca(BasicConstraints::Unconstrained));
    let version = |port: u16, file: &tempfile::NamedTempFile| {
        let host = format!("https://localhost:{port}");
        let vars = [("SSL_CERT_FILE", file.path().to_str().unwrap())];
        run(&["--host", &host, "version"], &vars)
    };
    let (port, certificate) = authority("localhost");
    let trusted = version(port, &certificate);
    assert_eq!(
        (trusted.code, trusted.out.as_str()),
        (0, "1.1.6\n"),
        "{trusted:?}"
    );
    let (other_port, other) = authority("a.example");
    for refused in [version(port, &other), version(other_port, &other)] {
        assert!(
            refused.out.contains("certificate is not trusted"),
            "{refused:?}"
        );
    }
}

#[test]
fn basic_auth_defaults_to_https() {
    let (port, _certificate) = secured();
    let host = format!("/ip4/127.0.0.1/tcp/{port}");
    let args = [
        "--host",
        &host,
        "--no-check-certificate",
        "--basic-auth",
        "u:p",
        "version",
    ];
    let run = run(&args, &[]);
    assert_eq!((run.code, run.out.as_str()), (0, "1.1.6\n"), "{run:?}");
    assert!(run.err.contains("--force-http"), "{}", run.err);
}

#[test]
fn https_to_plain_http_server_is_reported() {
    let server = StubServer::start(routes());
    let run = server.run(&["--https", "--no-check-certificate", "version"]);
    assert_eq!(run.code, 1);
    assert!(
        run.out.contains("with https: the server uses http"),
        "{run:?}"
    );
    let next = format!("next: use `--host http://127.0.0.1:{}` if ", server.port);
    assert!(run.err.contains(&next), "{run:?}");
    // A scheme takes precedence over flags.
    let host = format!("http://localhost:{}", server.port);
    let run = crate::common::run(&["--host", &host, "--https", "version"], &[]);
    assert_eq!((run.code, run.out.as_str()), (0, "1.1.6\n"), "{run:?}");
}
