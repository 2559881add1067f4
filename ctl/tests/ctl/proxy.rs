//! Tests of proxies and redirects. Only a proxy can reach the names that end in `.invalid`.

use std::sync::{Arc, Mutex};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
};

use crate::{
    common::{StubServer, run},
    tls::secured_with,
};

const VERSION: &str = "{\"version\":\"1.1.6\"}\n";

/// Starts a proxy whose tunnels all lead to one port. Returns its port and its requests.
fn tunnel_to(runtime: &Runtime, port: u16) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let heads = Arc::<Mutex<Vec<String>>>::default();
    let started = (listener.local_addr().unwrap().port(), heads.clone());
    runtime.spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(near.read_u8().await.unwrap().into());
            }
            heads.lock().unwrap().push(head);
            let mut far = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            near.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
            let _ = copy_bidirectional(&mut near, &mut far).await;
        }
    });
    started
}

#[test]
fn https_passes_tunnel_and_verifies_server() {
    let (port, certificate) = secured_with(&["peer.invalid"], rcgen::IsCa::NoCa);
    let runtime = Runtime::new().unwrap();
    let (proxy, heads) = tunnel_to(&runtime, port);
    let vars = [
        ("https_proxy", &*format!("u:p@127.0.0.1:{proxy}")),
        ("SSL_CERT_FILE", certificate.path().to_str().unwrap()),
    ];
    let version = |host| run(&["--host", host, "--token", "secret", "version"], &vars);
    let output = version("https://peer.invalid");
    assert_eq!((output.code, &*output.out), (0, "1.1.6\n"), "{output:?}");
    let head = heads.lock().unwrap()[0].clone();
    assert!(head.starts_with("CONNECT peer.invalid:9094 "), "{head}");
    assert!(head.contains("proxy-authorization: Basic dTpw"), "{head}");
    assert!(!head.contains("secret"), "{head}");
    let other = version("https://other.invalid");
    assert!(other.out.contains("is not trusted"), "{other:?}");
}

#[test]
fn proxy_itself_can_use_https() {
    let (port, certificate) = secured_with(&["localhost"], rcgen::IsCa::NoCa);
    let vars = [
        ("HTTPS_PROXY", &*format!("https://localhost:{port}")),
        ("SSL_CERT_FILE", certificate.path().to_str().unwrap()),
    ];
    let output = run(&["--host", "https://peer.invalid", "version"], &vars);
    let refusal = "in HTTPS_PROXY: response 404 Not Found";
    assert!(output.out.contains(refusal), "{output:?}");
}

#[test]
fn plain_http_is_forwarded_except_to_loopback() {
    let proxy = StubServer::start(vec![
        ("GET http://peer.invalid:9094/v", "200 OK", VERSION.into()),
        ("GET /version", "200 OK", VERSION.into()),
        ("GET", "503 Service Unavailable", "<html>".into()),
    ]);
    let address = format!("127.0.0.1:{}", proxy.port);
    let version = |host| run(&["--host", host, "version"], &[("HTTP_PROXY", &address)]);
    for host in ["peer.invalid", &address] {
        assert_eq!(version(host).out, "1.1.6\n", "{host}");
    }
    assert_eq!(proxy.requests()[1], "GET /version HTTP/1.1");
    let failed = version("other.invalid");
    let cause = format!("503 Service Unavailable through proxy {address} in HTTP_PROXY");
    assert!(failed.out.contains(&cause), "{failed:?}");
    assert!(failed.err.contains("NO_PROXY"), "{failed:?}");
}

#[test]
fn import_names_unusable_proxy_without_login() {
    let refusing = StubServer::start(vec![("CONNECT", "407 Login", String::new())]);
    for (scheme, cause) in [("http", "response 407"), ("socks5", "SOCKS is not")] {
        let value = format!("{scheme}://user:secret@127.0.0.1:{}", refusing.port);
        let args = ["import", "--dry-run", "https://pins.invalid/psa"];
        let host = format!("127.0.0.1:{}", refusing.port);
        let args = [&["--host", &host], &args[..]].concat();
        let err = run(&args, &[("HTTPS_PROXY", &value)]).err;
        assert!(err.contains(&format!("in HTTPS_PROXY: {cause}")), "{err}");
        assert!(err.contains("next: check HTTPS_PROXY"), "{err}");
        assert!(!err.contains("secret"), "{err}");
    }
}

#[test]
fn read_follows_redirect_only_within_server() {
    let redirect = |status| {
        let server = StubServer::start(vec![
            ("GET /version ", status, String::new()),
            ("GET /new ", "200 OK", VERSION.into()),
        ]);
        (server.run(&["version"]).out, server.requests().len())
    };
    assert_eq!(redirect("308 X\r\nLocation: new"), ("1.1.6\n".into(), 2));
    assert_eq!(redirect("302 X\r\nLocation: /version").1, 10);
    let (out, requests) = redirect("301 X\r\nLocation: http://other.invalid/new");
    assert!(requests == 1 && out.contains("other.invalid/new"), "{out}");
}

#[test]
fn redirected_write_is_no_success() {
    let server = StubServer::start(vec![("DELETE", "307 X\r\nLocation: /x", String::new())]);
    let peer = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
    let output = server.run(&["peers", "rm", peer]);
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.out.contains("307 Temporary Redirect"), "{output:?}");
}
