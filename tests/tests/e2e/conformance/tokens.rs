//! Renews recorded tokens, which have expired.

use std::time::{SystemTime, UNIX_EPOCH};

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde_json::{Map, Value};

use super::id_map::ALICE_PASSWORD;

/// Time of the recording in Unix seconds (2026-11-22T13:54:40Z).
const RECORDED_AT: u64 = 1_795_355_680;

/// Returns an `Authorization` header with a renewed token. A token that was valid when it was
/// recorded gets the same remaining lifetime and a new signature. Other values are unchanged.
pub(crate) fn renew(value: &str) -> String {
    fresh_at(value, now()).unwrap_or_else(|| value.to_owned())
}

fn fresh_at(value: &str, now: u64) -> Option<String> {
    let mut claims = claims(value.strip_prefix("Bearer ")?)?;
    let left = claims.get("exp")?.as_u64()?.checked_sub(RECORDED_AT)?;
    claims.insert("exp".into(), (now + left).into());
    let key = EncodingKey::from_secret(ALICE_PASSWORD.as_bytes());
    let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key);
    Some(format!("Bearer {}", token.ok()?))
}

/// Returns the claims of a token with a valid signature.
fn claims(token: &str) -> Option<Map<String, Value>> {
    let mut checks = Validation::new(Algorithm::HS256);
    checks.required_spec_claims.clear();
    checks.validate_exp = false;
    let key = DecodingKey::from_secret(ALICE_PASSWORD.as_bytes());
    let decoded = jsonwebtoken::decode(token, &key, &checks);
    Some(decoded.ok()?.claims)
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

#[test]
fn only_valid_expiring_tokens_are_renewed() {
    let records = super::recording::group("rest-auth");
    let value = |name: &str| {
        let found = records.iter().find(|r| r.name == name);
        found.unwrap().headers["Authorization"].clone()
    };
    let later = fresh_at(&value("auth-bearer-future-exp"), 2_000_000_000).unwrap();
    let renewed = claims(later.strip_prefix("Bearer ").unwrap()).unwrap();
    assert_eq!(renewed["iss"], "alice");
    assert_eq!(renewed["exp"], 2_000_003_600_u64);
    for name in [
        "auth-ok",
        "auth-bearer-ok",
        "auth-bearer-bad",
        "auth-bearer-expired",
        "auth-bearer-unknown-iss",
        "auth-bearer-wrongkey",
    ] {
        assert_eq!(renew(&value(name)), value(name), "{name}");
    }
}
