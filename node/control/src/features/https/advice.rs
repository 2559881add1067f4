//! Renewal information (RFC 9773), with which an authority asks for the replacement of a certificate.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use instant_acme::CertificateIdentifier;
use ipfs_cluster_protocol::{api::time::Time, time::Timestamp};
use parking_lot::Mutex;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use yasna::{Tag, models::TaggedDerValue};

use super::{store::Issued, transport::Transport};

/// Minimum time between two requests about a certificate.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Maximum and default time between two requests. Let's Encrypt asks for at least two per day.
const INTERVAL_MAX: Duration = Duration::from_secs(12 * 3600);
/// Maximum delay after a failed request, unless the authority asks for more.
const BACKOFF_MAX: Duration = Duration::from_secs(6 * 3600);
/// Time for which the requests about all certificates use one copy of the directory.
const DIRECTORY_TTL: Duration = Duration::from_secs(600);
/// Object identifier of the extension with the key of the issuer, 2.5.29.35, in DER.
const AUTHORITY_KEY: &[u8] = &[0x55, 0x1d, 0x23];

/// Response of the authority about a certificate.
#[derive(Debug, Deserialize)]
pub(super) struct Advice {
    #[serde(rename = "suggestedWindow")]
    window: Window,
    /// Page that tells the operator the reason for the window.
    #[serde(rename = "explanationURL")]
    pub(super) explanation: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Window {
    start: Time,
    end: Time,
}

impl Advice {
    /// Returns a time in the window, but not after the usual renewal. The certificate is the source
    /// of randomness, so all members select the same time, also after a restart.
    pub(super) fn renew_at(&self, issued: &Issued) -> Timestamp {
        let [start, end] = [self.window.start, self.window.end]
            .map(|time| time.timestamp().unwrap_or_default().min(issued.renew_at()));
        let hash = Sha256::digest(&issued.pem.0);
        let random = hash.iter().fold(0, |n: u64, b| n << 8 | u64::from(*b));
        start.plus_ms(random.checked_rem(end.ms_since(start)).unwrap_or(0))
    }
}

/// Client for the renewal information of an authority.
pub(super) struct Adviser {
    directory: String,
    /// URL of the renewal information if the authority has any, and the time of its arrival.
    endpoint: Mutex<Option<(Option<String>, Instant)>>,
}

impl Adviser {
    pub(super) fn new(directory: String) -> Self {
        let endpoint = Mutex::default();
        Self {
            directory,
            endpoint,
        }
    }

    /// Requests the advice for a certificate. Returns `None` if the authority offers none.
    pub(super) async fn ask(
        &self,
        transport: &Transport,
        issued: &Issued,
    ) -> Result<Option<Advice>, String> {
        let Some(id) = identifier(issued) else {
            return Ok(None);
        };
        let Some(endpoint) = self.endpoint(transport).await? else {
            return Ok(None);
        };
        let url = format!("{}/{id}", endpoint.trim_end_matches('/'));
        let advice: Advice = transport.get(&url).await?;
        match !advice.window.start.is_zero() && advice.window.start < advice.window.end {
            true => Ok(Some(advice)),
            false => Err(format!("{url} returns an invalid window")),
        }
    }

    async fn endpoint(&self, transport: &Transport) -> Result<Option<String>, String> {
        let known = self.endpoint.lock().clone();
        if let Some((url, _)) = known.filter(|(_, at)| at.elapsed() < DIRECTORY_TTL) {
            return Ok(url);
        }
        let directory: serde_json::Value = transport.get(&self.directory).await?;
        let url = directory["renewalInfo"].as_str().map(str::to_owned);
        *self.endpoint.lock() = Some((url.clone(), Instant::now()));
        Ok(url)
    }
}

/// Returns the time until the next request, after a number of consecutive failures.
pub(super) fn interval(retry_after: Option<Duration>, failures: u32) -> Duration {
    let delay = match failures.checked_sub(1) {
        None => retry_after.unwrap_or(INTERVAL_MAX),
        Some(earlier) => INTERVAL_MIN
            .saturating_mul(4u32.saturating_pow(earlier))
            .min(BACKOFF_MAX)
            .max(retry_after.unwrap_or_default()),
    };
    delay.clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Returns the name of a certificate for the authority: the key of its issuer, and its serial number.
pub(super) fn identifier(issued: &Issued) -> Option<CertificateIdentifier<'static>> {
    parse_identifier(&CertificateDer::from_pem_slice(issued.pem.0.as_bytes()).ok()?)
}

/// Reads the fields of RFC 5280, 4.1 and 4.2.1.1.
fn parse_identifier(certificate: &[u8]) -> Option<CertificateIdentifier<'static>> {
    let signed = values(values(certificate)?.first()?.value())?;
    let fields = values(signed.first()?.value())?;
    let serial = find(&fields, yasna::tags::TAG_INTEGER)?;
    let extensions = values(find(&fields, Tag::context(3))?)?;
    let extension = values(extensions.first()?.value())?
        .iter()
        .filter_map(|extension| values(extension.value()))
        .find(|parts| find(parts, yasna::tags::TAG_OID) == Some(AUTHORITY_KEY))?;
    let content = values(extension.last()?.value())?;
    let parts = values(content.first()?.value())?;
    let key = find(&parts, Tag::context(0))?;
    Some(CertificateIdentifier {
        authority_key_identifier: BASE64_URL_SAFE_NO_PAD.encode(key).into(),
        serial: BASE64_URL_SAFE_NO_PAD.encode(serial).into(),
    })
}

/// Splits consecutive DER values.
fn values(der: &[u8]) -> Option<Vec<TaggedDerValue>> {
    let sequence = yasna::construct_der(|w| w.write_sequence(|w| w.next().write_der(der)));
    yasna::parse_der(&sequence, |r| {
        r.collect_sequence_of(|r| r.read_tagged_der())
    })
    .ok()
}

fn find(values: &[TaggedDerValue], tag: Tag) -> Option<&[u8]> {
    Some(values.iter().find(|value| value.tag() == tag)?.value())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{
        super::store::tests::{DAY, issue},
        *,
    };

    #[test]
    fn identifier_matches_example_of_rfc() {
        let issued = issue(0, 90);
        let expected = "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE";
        assert_eq!(identifier(&issued).unwrap().to_string(), expected);
        let der = CertificateDer::from_pem_slice(issued.pem.0.as_bytes()).unwrap();
        for at in 0..der.len() {
            assert!(parse_identifier(&der[..at]).is_none());
            for byte in [0, 0x30, 0x80, 0xff] {
                let mut damaged = der.to_vec();
                damaged[at] = byte;
                let _ = parse_identifier(&damaged);
            }
        }
    }

    #[test]
    fn time_is_in_window_before_usual_renewal() {
        let renew_at = |start, end, issued: &Issued| {
            let [start, end] = [start, end].map(|day| Timestamp(day * DAY).into());
            let (window, explanation) = (Window { start, end }, None);
            Advice {
                window,
                explanation,
            }
            .renew_at(issued)
            .0
        };
        let all = [(); 8].map(|()| issue(0, 90));
        let times = BTreeSet::from_iter(all.iter().map(|issued| renew_at(10, 12, issued)));
        assert!(times.len() > 1 && times.iter().all(|at| (10..12).contains(&(at / DAY))));
        assert!(times.contains(&renew_at(10, 12, &all[0])));
        assert_eq!(renew_at(59, 80, &all[0]) / DAY, 59);
        assert_eq!(renew_at(70, 80, &all[0]), 60 * DAY);
    }

    #[test]
    fn interval_follows_authority_within_bounds() {
        for (retry_after, failures, seconds) in [
            (None, 0, 43_200),
            (Some(21_600), 0, 21_600),
            (Some(0), 0, 60),
            (Some(u64::MAX), 0, 43_200),
            (None, 1, 60),
            (Some(900), 2, 900),
            (None, u32::MAX, 21_600),
        ] {
            let found = interval(retry_after.map(Duration::from_secs), failures);
            assert_eq!(found.as_secs(), seconds);
        }
    }
}
