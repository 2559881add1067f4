//! Tests of the proxy variables, with scripted proxies on loopback.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use http::{HeaderMap, Request};
use ipfs_cluster_runtime::{
    env::{Addr, ByteStream, Connect, real},
    http::{
        client::HttpClient,
        empty_body,
        proxy::{Proxies, Proxy},
        response::describe,
        url::HttpUrl,
    },
};
use ipfs_cluster_tests::stubs::http_server::{ScriptedServer, Step, plain};

use crate::http_url::{LIMIT, empty, get_with, listen, raw};

/// Machine with proxy variables that reaches only loopback.
struct Machine(Proxies);

impl Connect for Machine {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        match addr.is_public() {
            true => Box::pin(async { Err(io::Error::other("direct connection")) }),
            false => real::connect().connect(addr),
        }
    }

    fn proxies(&self) -> Option<&Proxies> {
        Some(&self.0)
    }
}

fn machine(variables: &[(&str, &str)]) -> Arc<dyn Connect> {
    Arc::new(Machine(Proxies::from_variables(|name| {
        let found = variables.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| (*value).to_owned())
    })))
}

fn server(authority: &str) -> Addr {
    let url = HttpUrl::parse(&format!("https://{authority}"));
    url.unwrap().addr()
}

#[test]
fn no_proxy_has_the_rules_of_go() {
    for (list, direct, proxied) in [
        ("", "localhost A.localhost 127.1.2.3 [::1] 0.0.0.0", "a"),
        ("a.test", "a.test b.A.test a.test.", "ba.test a.test.b"),
        (".a.test, *.B.test", "x.a.test x.b.test", "a.test b.test"),
        ("a.test:8443", "a.test:8443 b.a.test:8443", "a.test"),
        ("10.0.0.1,10.0.0.2:1", "10.0.0.1 10.0.0.2:1", "10.0.0.2"),
        ("10.0.0.0/8", "10.1.2.3 [::ffff:10.0.0.1]", "11.0.0.1"),
        ("fd00::1,[fd00::2]:1", "[fd00::1] [fd00::2]:1", "[fd00::2]"),
        ("fd00::/8", "[fd12::1]", "[fe00::1] a.test"),
        ("b.test,*", "a.test 10.0.0.1 [fd00::1]", ""),
        (",.,:1,a.test:x,0.1,10.0.0.0/99", "", "a.test 10.0.0.1"),
    ] {
        let connect = machine(&[("HTTPS_PROXY", "proxy.test"), ("no_proxy", list)]);
        for (hosts, has_proxy) in [(direct, false), (proxied, true)] {
            for host in hosts.split_whitespace() {
                let proxy = Proxy::for_https(&connect, &server(host));
                assert_eq!(proxy.is_some(), has_proxy, "{host} with {list:?}");
            }
        }
        assert!(Proxy::for_https(&connect, &Addr::Unix("/a".into())).is_none());
        assert!(Proxy::for_http(&connect, &server("c.test")).is_none());
    }
}

#[test]
fn values_name_host_and_port_of_proxy() {
    for (upper, expected) in [
        ("p.test:3128", "proxy p.test:3128 in HTTPS_PROXY"),
        (" HTTP://p.test/\n", "proxy p.test:80 in HTTPS_PROXY"),
        ("https://[fd00::1]", "proxy [fd00::1]:443 in HTTPS_PROXY"),
        ("u:1/s#@@p.test:1", "proxy p.test:1 in HTTPS_PROXY"),
        ("", "proxy lower.test:80 in https_proxy"),
    ] {
        let connect = machine(&[("HTTPS_PROXY", upper), ("https_proxy", "lower.test")]);
        let proxy = Proxy::for_https(&connect, &server("a.test")).unwrap();
        assert_eq!(proxy.to_string(), expected);
    }
}

#[tokio::test]
async fn invalid_value_fails_and_names_variable() {
    for (value, cause) in [
        ("socks5://u:secret@p.test:1080", "SOCKS is not supported"),
        ("ftp://u:secret@p.test", "invalid value"),
        ("http://u:secret", "invalid value"),
        ("http://", "invalid value"),
    ] {
        let connect = machine(&[("http_proxy", value)]);
        let error = get_with(&connect, "http://a.test", &HeaderMap::new()).await;
        let text = format!("{} {:?}", error.unwrap_err(), connect.proxies());
        assert!(text.contains(&format!("in http_proxy: {cause}")), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}

#[tokio::test]
async fn plain_http_is_forwarded_with_whole_url() {
    let local = ScriptedServer::new(|_| plain(200, "ok"));
    let away = format!("302 X\r\nLocation: http://{}/", listen(&local).await);
    let proxy = ScriptedServer::new(move |_| empty(&away));
    let value = format!("u:p%40@{}", listen(&proxy).await);
    let connect = machine(&[("HTTP_PROXY", &value)]);
    let response = get_with(&connect, "http://a.test:80/x?y", &HeaderMap::new()).await;
    assert_eq!(response.unwrap(), "200 ok");
    let got = &proxy.requests()[0];
    assert_eq!(got.target, "http://a.test/x?y");
    assert_eq!(got.headers["host"], "a.test");
    assert_eq!(got.headers["proxy-authorization"], "Basic dTpwQA==");
    let direct = &local.requests()[0];
    assert!(!direct.headers.contains_key("proxy-authorization"));
}

#[tokio::test]
async fn error_status_names_the_proxy() {
    let address = listen(&ScriptedServer::new(|_| empty("502 X"))).await;
    let (connect, headers) = (machine(&[("HTTP_PROXY", &address)]), HeaderMap::new());
    let url = HttpUrl::parse("http://a.test").unwrap();
    let response = url.get(&connect, &headers, LIMIT).await.unwrap();
    let expected = format!("response 502 Bad Gateway through proxy {address} in HTTP_PROXY");
    assert_eq!(describe(&response), expected);
}

#[tokio::test]
async fn unsent_request_loses_login_of_proxy() {
    let connect = machine(&[("HTTP_PROXY", "u:p@p.test")]);
    let proxy = Proxy::for_http(&connect, &server("a.test")).unwrap();
    let client = HttpClient::with_proxy(proxy, server("a.test"), 1);
    let sent = client.try_request(Request::new(empty_body()), LIMIT).await;
    let unsent = sent.unwrap_err().1.unwrap();
    assert!(!unsent.headers().contains_key("proxy-authorization"));
}

#[tokio::test]
async fn client_of_an_address_ignores_proxy() {
    let client = HttpClient::new(machine(&[("HTTP_PROXY", "socks5://p")]), server("ipfs"));
    let error = client.connect().await.unwrap_err().to_string();
    assert_eq!(error, "failed to connect to ipfs:443: direct connection");
}

#[tokio::test]
async fn refused_tunnel_names_proxy_without_login() {
    for (steps, cause) in [
        (
            empty("407 X"),
            "response 407 Proxy Authentication Required;",
        ),
        (empty("403 X"), "response 403 Forbidden"),
        (raw("\x05\x00\r\n\r\n"), "invalid HTTP"),
        (vec![Step::Close], "connection closed"),
    ] {
        let scripted = ScriptedServer::new(move |_| steps.clone());
        let address = listen(&scripted).await;
        let connect = machine(&[("HTTPS_PROXY", &format!("http://u:secret@{address}"))]);
        let target = server("[fd00::1]");
        let proxy = Proxy::for_https(&connect, &target).unwrap();
        let error = proxy.tunnel(&target).await.err().unwrap();
        let start = format!("proxy {address} in HTTPS_PROXY: {cause}");
        assert!(error.to_string().starts_with(&start), "{error}");
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        let got = &scripted.requests()[0];
        assert_eq!((&*got.method, &*got.target), ("CONNECT", "[fd00::1]:443"));
        assert_eq!(got.headers["proxy-authorization"], "Basic dTpzZWNyZXQ=");
    }
}
