//! Runs the program against a server with fixed responses.

use std::{
    io::{Read, Write},
    net::TcpListener,
    process::{Command, Stdio},
    sync::{Arc, Mutex},
};

/// Responses: start of the request line, status line and body.
pub(crate) type Routes = Vec<(&'static str, &'static str, String)>;

/// HTTP server with fixed responses.
pub(crate) struct StubServer {
    pub(crate) port: u16,
    heads: Arc<Mutex<Vec<String>>>,
}

/// Result of running the program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Reads the headers of a request.
pub(crate) fn head(stream: &mut impl Read) -> String {
    let mut bytes = Vec::new();
    let mut byte = [0];
    while !bytes.ends_with(b"\r\n\r\n") && matches!(stream.read(&mut byte), Ok(1)) {
        bytes.push(byte[0]);
        // Like real servers, respond immediately to requests that are not HTTP.
        if !bytes[0].is_ascii_alphabetic() {
            break;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the response to a request.
pub(crate) fn response(routes: &Routes, head: &str) -> String {
    let found = routes.iter().find(|(start, ..)| head.starts_with(start));
    let (status, body) = match found {
        Some((_, status, body)) => (*status, body.as_str()),
        None => (
            "404 Not Found",
            "{\"code\":404,\"message\":\"not found\"}\n",
        ),
    };
    let length = match status.starts_with("204") {
        true => String::new(),
        false => format!("Content-Length: {}\r\n", body.len()),
    };
    format!("HTTP/1.1 {status}\r\n{length}Connection: close\r\n\r\n{body}")
}

impl StubServer {
    pub(crate) fn start(routes: Routes) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let recorded_heads = heads.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let head = head(&mut stream);
                // Closing a socket with unread data would reset the connection.
                let lines = head.to_ascii_lowercase();
                let length = lines
                    .lines()
                    .find_map(|l| l.strip_prefix("content-length: "));
                let length = length.and_then(|text| text.parse().ok()).unwrap_or(0);
                let _ = std::io::copy(&mut (&mut stream).take(length), &mut std::io::sink());
                let response = response(&routes, &head);
                recorded_heads.lock().unwrap().push(head);
                // Some tests close the connection early.
                let _ = stream.write_all(response.as_bytes());
            }
        });
        Self { port, heads }
    }

    /// Returns the request lines.
    pub(crate) fn requests(&self) -> Vec<String> {
        let heads = self.heads.lock().unwrap();
        heads
            .iter()
            .map(|h| h.lines().next().unwrap_or_default().to_owned())
            .collect()
    }

    /// Returns the headers of all requests.
    pub(crate) fn heads(&self) -> Vec<String> {
        self.heads.lock().unwrap().clone()
    }

    /// Runs a command against this server.
    pub(crate) fn run(&self, args: &[&str]) -> CommandOutput {
        let host = format!("/ip4/127.0.0.1/tcp/{}", self.port);
        run(&[&["--host", &host], args].concat(), &[])
    }

    /// Runs a command with redirections against this server.
    pub(crate) fn run_in_shell(&self, line: &str) -> CommandOutput {
        let line = format!("exec \"$0\" --host 127.0.0.1:{} {line}", self.port);
        let program = std::env::var("CARGO_BIN_EXE_ipfs-cluster-ctl").unwrap();
        output_of(
            Command::new("/bin/sh")
                .env_clear()
                .args(["-c", &line, &program]),
        )
    }
}

/// Runs the program with only these environment variables.
pub(crate) fn run(args: &[&str], vars: &[(&str, &str)]) -> CommandOutput {
    run_with_stdout(Stdio::piped(), args, vars)
}

/// Runs the program with another stdout.
pub(crate) fn run_with_stdout(
    stdout: impl Into<Stdio>,
    args: &[&str],
    vars: &[(&str, &str)],
) -> CommandOutput {
    let mut program = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-ctl").unwrap());
    output_of(
        program
            .env_clear()
            .envs(vars.iter().copied())
            .args(args)
            .stdout(stdout),
    )
}

fn output_of(command: &mut Command) -> CommandOutput {
    let output = command.output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandOutput {
        code: output.status.code().unwrap_or(-1),
        out: text(output.stdout),
        err: text(output.stderr),
    }
}
