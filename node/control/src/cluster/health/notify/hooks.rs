//! Requests to the URLs for notifications. A URL is a secret, so errors name only its key and host.

use std::{collections::BTreeSet, time::Duration};

use http::{HeaderMap, Request, Response, header};
use ipfs_cluster_protocol::{
    api::{
        input::printable,
        overview::{ProblemCode, Severity},
    },
    id::PeerId,
    rpc::Notice,
};
use ipfs_cluster_runtime::{
    env::Env,
    http::{full_body, url::HttpUrl},
};
use serde_json::{Value, json};

use crate::config::{Config, Notifications, Secret, shared::fingerprint};

pub(super) const URL_KEY: &str = "notifications.url";
pub(super) const HEARTBEAT_KEY: &str = "notifications.heartbeat_url";
/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a message in bytes. Discord accepts 2,000 characters.
const MESSAGE_BYTES_MAX: usize = 1700;
/// Maximum number of problems in a body. ntfy reads templates of at most 32 KiB.
const LISTED_PROBLEMS_MAX: usize = 100;

/// Configured URLs. Each request returns false if its URL is missing.
#[derive(Debug)]
pub(super) struct Hooks {
    urls: Notifications,
    env: Env,
}

fn check<B>(response: &Response<B>) -> Result<bool, String> {
    let status = response.status();
    status
        .is_success()
        .then_some(true)
        .ok_or_else(|| format!("status {status}"))
}

fn describe(
    Notice {
        problem, has_ended, ..
    }: &Notice,
    all: &[Notice],
    members: &BTreeSet<PeerId>,
) -> String {
    let is_loss = |other: &Notice| other.problem.code == ProblemCode::PinsLost && !other.has_ended;
    let (message, hint) = (printable(&problem.message), printable(&problem.hint));
    match has_ended {
        true if problem.code == ProblemCode::PinsUnavailable && all.iter().any(is_loss) => {
            format!(
                "ENDED {}, but pins are lost. It was: {message}",
                problem.code
            )
        }
        true if problem
            .peer
            .as_ref()
            .is_some_and(|peer| !members.contains(peer)) =>
        {
            format!(
                "ENDED {}, because the peer was removed. It was: {message}",
                problem.code
            )
        }
        true => format!("RESOLVED {}. It was: {message}", problem.code),
        false => format!(
            "{} {}: {message}\nnext: {hint}",
            problem.severity.as_str().to_uppercase(),
            problem.code
        ),
    }
}

/// Returns the JSON of a message. Slack shows `text`, and ntfy `title` and `message`.
fn body(title: &str, mut message: String, notices: &[Notice]) -> Value {
    if message.len() > MESSAGE_BYTES_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message.push_str("…\nall problems: ipfs-cluster-ctl overview");
    }
    // The name of a pin must not become a link or a call to a whole channel.
    let text = format!("{title}\n{message}")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', "@\u{200b}");
    let problems = notices.iter().take(LISTED_PROBLEMS_MAX).map(|notice| {
        let (p, ended) = (&notice.problem, notice.has_ended);
        json!({"code": p.code, "severity": p.severity, "peer": p.peer, "ended": ended})
    });
    json!({"text": text, "title": title, "message": message, "problems": Vec::from_iter(problems)})
}

impl Hooks {
    pub(super) fn new(config: &Config, env: &Env) -> Option<Self> {
        let urls = config.notifications.clone();
        (urls.url.is_some() || urls.heartbeat_url.is_some()).then(|| Self {
            urls,
            env: env.clone(),
        })
    }

    pub(super) fn fingerprints(&self) -> (String, String) {
        let of =
            |url: &Option<Secret<String>>| fingerprint(url.as_ref().map_or("", |url| url.expose()));
        (of(&self.urls.url), of(&self.urls.heartbeat_url))
    }

    pub(super) async fn beat(&self) -> Result<bool, String> {
        let Some(url) = &self.urls.heartbeat_url else {
            return Ok(false);
        };
        let url = HttpUrl::parse(url.expose())?;
        let response = url.get(&self.env.connect, &HeaderMap::new(), TIMEOUT).await;
        // The error of a redirect quotes its target.
        check(&response.map_err(|e| e.split('"').step_by(2).collect::<Vec<_>>().join("…"))?)
    }

    pub(super) async fn send_test(&self, title: &str) -> Result<bool, String> {
        self.post(
            title,
            "This is a test. Problems of the cluster will appear here.".to_owned(),
            &[],
        )
        .await
    }

    pub(super) async fn send(
        &self,
        title: &str,
        notices: &[Notice],
        members: &BTreeSet<PeerId>,
    ) -> Result<bool, String> {
        self.post(
            title,
            Vec::from_iter(
                notices
                    .iter()
                    .map(|notice| describe(notice, notices, members)),
            )
            .join("\n\n"),
            notices,
        )
        .await
    }

    async fn post(&self, title: &str, message: String, notices: &[Notice]) -> Result<bool, String> {
        let Some(url) = &self.urls.url else {
            return Ok(false);
        };
        let url = HttpUrl::parse(url.expose())?;
        let is_urgent = notices
            .iter()
            .any(|n| !n.has_ended && n.problem.severity == Severity::Critical);
        let request = Request::post(url.path())
            .header(header::CONTENT_TYPE, "application/json")
            .header("X-Template", "yes")
            .header("X-Title", "{{.title}}")
            .header("X-Message", "{{.message}}")
            .header("X-Priority", if is_urgent { "urgent" } else { "default" })
            .body(full_body(body(title, message, notices).to_string()));
        let (client, request) = (
            url.client(&self.env.connect)?,
            request.map_err(|e| e.to_string())?,
        );
        check(
            &client
                .request(request, TIMEOUT)
                .await
                .map_err(|e| e.to_string())?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_pins_stay_text_in_chats() {
        let body = body("t", "<!channel> & @all".to_owned(), &[]);
        assert_eq!(body["text"], "t\n&lt;!channel&gt; &amp; @\u{200b}all");
        assert_eq!(body["message"], "<!channel> & @all");
    }
}
