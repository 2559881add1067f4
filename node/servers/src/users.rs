//! Users of an API, with passwords and bearer tokens.
//!
//! There are two kinds of tokens. A JWT is signed with the password of the user that the token
//! names. Go IPFS Cluster issues the same tokens, byte for byte, so each program accepts the tokens
//! of the other. The tokens of the cluster start with [`TOKEN_PREFIX`]. The state contains their
//! scopes, and an API without users applies those only to pages of other sites.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use ipfs_cluster_consensus::tokens::TokenList;
use ipfs_cluster_control::cluster::Limits;
use ipfs_cluster_protocol::{
    api::{hint::Reason, time::Time, token::TOKEN_PREFIX, upload_link::LINK_PATH},
    token::{AccessToken, TokenScope},
};
use ipfs_cluster_runtime::env::wall_clock;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Validation};
use serde::Deserialize;
use subtle::{Choice, ConstantTimeEq};

use super::{error::ApiError, guard::is_foreign};

/// Returns whether GET requires no login for a path.
///
/// Load balancers and orchestrators have no password, and the console contains the login form.
pub(crate) fn is_open_path(path: &str) -> bool {
    ["/health", "/health/live", "/health/ready", "/console"].contains(&path)
        || path.starts_with("/console/")
}

/// Returns whether a request requires no login.
pub(crate) fn is_open_request(method: &Method, path: &str) -> bool {
    method == Method::OPTIONS
        || method == Method::GET && is_open_path(path)
        // The handler checks the link.
        || method == Method::POST && path == LINK_PATH
}

const BASIC_CHALLENGE: HeaderValue =
    HeaderValue::from_static(r#"Basic realm="Restricted IPFS Cluster API""#);
const BEARER_CHALLENGE: HeaderValue =
    HeaderValue::from_static(r#"Bearer realm="Restricted IPFS Cluster API""#);
const INVALID_TOKEN_CHALLENGE: HeaderValue = HeaderValue::from_static(
    r#"Bearer realm="Restricted IPFS Cluster API", error="invalid_token""#,
);

/// Sender of a request, and its rights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    /// Name of the user or the token, if the API requires a login.
    pub(crate) name: Option<String>,
    pub(crate) scope: TokenScope,
    /// Token of the cluster that the request contains.
    pub(crate) token: Option<AccessToken>,
    pub(crate) limits: Limits,
}

impl Caller {
    /// Returns a caller with all rights.
    fn admin(name: Option<String>) -> Self {
        Self {
            name,
            scope: TokenScope::Admin,
            token: None,
            limits: Limits::default(),
        }
    }

    /// Returns the sender of a token of the cluster, unless it has expired. `now` is in seconds since the Unix
    /// epoch.
    pub(crate) fn with_token(known: &AccessToken, now: u64) -> Result<Self, Unauthorized> {
        if let Some(end) = known.expires_at.filter(|end| end.0 / 1000 <= now) {
            let day = Time::from(end).to_string();
            let day = day.split('T').next().unwrap_or_default();
            return Err(Unauthorized {
                hint: Some(format!(
                    "create another token: {:?} expired on {day}",
                    known.name
                )),
                ..Unauthorized::invalid_token()
            });
        }
        Ok(Self {
            name: Some(known.name.clone()),
            scope: known.scope,
            token: Some(known.clone()),
            limits: Limits::default(),
        })
    }

    /// Returns whether the caller acts for a tenant or for one website.
    pub(crate) fn is_limited(&self) -> bool {
        self.limits != Limits::default()
    }

    /// Checks the rights for a path. Requests for a JWT need a password or another JWT, because a
    /// JWT gives all rights and never expires.
    pub(crate) fn check_access(&self, path: &str, required: TokenScope) -> Result<(), ApiError> {
        if self.token.is_some() && path == "/token" {
            let hint = "log in with a user and a password, or create a token of the cluster: \
                        `ipfs-cluster-ctl token create NAME --scope SCOPE`";
            let message = "access denied: POST /token does not accept tokens of the cluster";
            return Err(forbidden(Reason::new(message, hint)));
        }
        check_scope(self.name.as_deref(), self.scope, required)
    }
}

fn forbidden(message: Reason) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, message)
}

/// Checks that a scope includes the required one. `name` is the name of the token.
pub(crate) fn check_scope(
    name: Option<&str>,
    scope: TokenScope,
    required: TokenScope,
) -> Result<(), ApiError> {
    if scope >= required {
        return Ok(());
    }
    let (name, scope, required) = (name.unwrap_or_default(), scope.as_str(), required.as_str());
    let message =
        format!("access denied: token {name:?} has scope {scope}, the request needs {required}");
    let hint = format!(
        "use a token with more rights: `ipfs-cluster-ctl token create NAME --scope {required}`"
    );
    Err(forbidden(Reason::new(message, hint)))
}

/// Path of the command whose scope the proxy determines from the options and the node.
pub(crate) const PUBLISH_PATH: &str = "/api/v0/name/publish";
/// Maximum TTL that the scope `pin` permits. No later publication reaches the caches of clients.
pub(crate) const PIN_SCOPE_TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// Users and their passwords. Without users, an API requires no login. Cheap to clone.
#[derive(Clone, Default)]
pub struct Users(Arc<BTreeMap<String, String>>);

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users", self.0.len())
    }
}

impl Users {
    /// Creates users from names and passwords.
    #[must_use]
    pub fn new(users: BTreeMap<String, String>) -> Self {
        Self(Arc::new(users))
    }

    /// Returns whether requests need no login.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns who sent a request. Preflights and reads of [open paths](is_open_path) require no
    /// login.
    ///
    /// `now` is the time in seconds since the Unix epoch.
    pub(crate) fn authorize(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        tokens: &TokenList,
        now: u64,
    ) -> Result<Caller, Unauthorized> {
        if is_open_request(method, path) {
            return Ok(Caller::admin(None));
        }
        let given = headers
            .get(header::AUTHORIZATION)
            .map(HeaderValue::as_bytes);
        let (scheme, value) = split_scheme(given.unwrap_or_default());
        if self.0.is_empty() {
            // Only its token permits the writes of a listed page, so the page gets the rights of that token.
            let counts = scheme.eq_ignore_ascii_case(b"bearer") && is_foreign(headers);
            return match counts.then(|| tokens.find(value.trim_ascii())).flatten() {
                Some(known) => Caller::with_token(known, now),
                None => Ok(Caller::admin(None)),
            };
        }
        if scheme.eq_ignore_ascii_case(b"basic") {
            return match self.verify_basic(value) {
                Some(user) => Ok(Caller::admin(Some(user))),
                None => Err(Unauthorized::new(
                    "unauthorized: access denied",
                    [BASIC_CHALLENGE],
                )),
            };
        }
        if scheme.eq_ignore_ascii_case(b"bearer") {
            if value.trim_ascii().starts_with(TOKEN_PREFIX.as_bytes()) {
                return verify_cluster_token(value.trim_ascii(), tokens, now);
            }
            return match verify_token(value, &self.0, now) {
                Some(user) => Ok(Caller::admin(Some(user))),
                None => Err(Unauthorized::invalid_token()),
            };
        }
        let all = [BEARER_CHALLENGE, BASIC_CHALLENGE];
        Err(Unauthorized::new("unauthorized: no auth provided", all))
    }

    /// Returns a token that replaces the password. The token of a user is always the same.
    pub(crate) fn issue_token(&self, user: &str) -> Option<String> {
        issue_token(user, self.0.get(user)?)
    }

    fn verify_basic(&self, encoded: &[u8]) -> Option<String> {
        let bytes = STANDARD.decode(encoded.trim_ascii()).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        let (user, password) = text.split_once(':')?;
        if user.is_empty() || password.is_empty() {
            return None;
        }
        // Compare all users, so that the response time does not reveal which ones exist.
        let is_equal = |a: &str, b: &str| a.as_bytes().ct_eq(b.as_bytes());
        let known = self
            .0
            .iter()
            .fold(Choice::from(0), |known, (name, secret)| {
                known | (is_equal(name, user) & is_equal(secret, password))
            });
        bool::from(known).then(|| user.to_owned())
    }
}

/// Reason for rejecting a request without valid credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unauthorized {
    pub(crate) message: &'static str,
    /// Next step of the user.
    pub(crate) hint: Option<String>,
    /// Values of `WWW-Authenticate`.
    pub(crate) challenges: Vec<HeaderValue>,
}

impl Unauthorized {
    fn new<const N: usize>(message: &'static str, challenges: [HeaderValue; N]) -> Self {
        Self {
            message,
            hint: None,
            challenges: challenges.to_vec(),
        }
    }

    pub(crate) fn invalid_token() -> Self {
        Self::new("unauthorized: invalid token", [INVALID_TOKEN_CHALLENGE])
    }
}

/// Returns the rights of a token of the cluster. `now` is in seconds since the Unix epoch.
fn verify_cluster_token(
    token: &[u8],
    tokens: &TokenList,
    now: u64,
) -> Result<Caller, Unauthorized> {
    let Some(known) = tokens.find(token) else {
        return Err(Unauthorized::invalid_token());
    };
    Caller::with_token(known, now)
}

/// Returns whether a request to a server without users has a token of the cluster with a scope.
pub(crate) fn has_cluster_token(
    headers: &HeaderMap,
    tokens: &TokenList,
    scope: TokenScope,
) -> bool {
    let given = headers
        .get(header::AUTHORIZATION)
        .map(HeaderValue::as_bytes);
    let (scheme, token) = split_scheme(given.unwrap_or_default());
    let caller = verify_cluster_token(token.trim_ascii(), tokens, wall_clock().0 / 1000);
    scheme.eq_ignore_ascii_case(b"bearer") && caller.is_ok_and(|caller| caller.scope >= scope)
}

pub(crate) fn split_scheme(value: &[u8]) -> (&[u8], &[u8]) {
    let at = value.iter().position(|b| *b == b' ').unwrap_or(value.len());
    let (scheme, rest) = value.split_at(at);
    (scheme, rest.strip_prefix(b" ").unwrap_or(rest))
}

/// Header of issued tokens. Go IPFS Cluster writes the same bytes.
const JWT_HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;
/// Accepted signature algorithms.
const ACCEPTED_ALGORITHMS: [Algorithm; 3] = [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512];

/// Claims of a token. The times are seconds since the Unix epoch.
#[derive(Debug, Deserialize)]
struct TokenClaims {
    iss: String,
    exp: Option<f64>,
    nbf: Option<f64>,
    iat: Option<f64>,
}

/// Signs a token without expiry.
fn issue_token(user: &str, password: &str) -> Option<String> {
    let claims = serde_json::json!({ "iss": user }).to_string();
    let encode = |text: &str| URL_SAFE_NO_PAD.encode(text);
    let message = format!("{}.{}", encode(JWT_HEADER), encode(&claims));
    let key = EncodingKey::from_secret(password.as_bytes());
    let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &key, Algorithm::HS256);
    Some(format!("{message}.{}", signature.ok()?))
}

/// Returns the user of a valid token.
fn verify_token(token: &[u8], passwords: &BTreeMap<String, String>, now: u64) -> Option<String> {
    let token = std::str::from_utf8(token.trim_ascii()).ok()?;
    let named = unverified_claims(token)?.iss;
    // Verify tokens of unknown users, too, so that the response time reveals nothing.
    let password = passwords.get(&named);
    let key = DecodingKey::from_secret(password.map_or("", |p| p).as_bytes());
    let algorithm = jsonwebtoken::decode_header(token).ok()?.alg;
    if !ACCEPTED_ALGORITHMS.contains(&algorithm) {
        return None;
    }
    let mut checks = Validation::new(algorithm);
    checks.required_spec_claims.clear();
    checks.validate_exp = false;
    checks.validate_aud = false;
    let claims = jsonwebtoken::decode::<TokenClaims>(token, &key, &checks);
    let claims = claims.ok()?.claims;
    #[allow(clippy::cast_precision_loss, reason = "seconds are far below 2^52")]
    let now = now as f64;
    let timely = claims.exp.is_none_or(|at| now < at)
        && claims.nbf.is_none_or(|at| at <= now)
        && claims.iat.is_none_or(|at| at <= now);
    // Everyone can sign with an empty password.
    let password = password.filter(|password| timely && !password.is_empty());
    password.map(|_| named)
}

/// Parses the claims before the verification, only to find the password.
fn unverified_claims(token: &str) -> Option<TokenClaims> {
    let middle = token.split('.').nth(1)?;
    let bytes = URL_SAFE_NO_PAD.decode(middle).ok()?;
    serde_json::from_slice(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_consensus::tokens::digest;
    use ipfs_cluster_protocol::{time::Timestamp, token::AccessToken};
    use ipfs_cluster_tests::corrupt;
    use proptest::prelude::*;

    use super::*;

    fn challenges(method: Method, path: &str, authorization: &str) -> Option<Vec<String>> {
        let users = BTreeMap::from([("alice".to_owned(), "secretpw".to_owned())]);
        let mut headers = HeaderMap::new();
        if !authorization.is_empty() {
            headers.insert(header::AUTHORIZATION, authorization.parse().unwrap());
        }
        let tokens = TokenList::default();
        let authorized = Users::new(users).authorize(&method, path, &headers, &tokens, 1000);
        let challenges = authorized.err()?.challenges;
        let text = |c: &HeaderValue| c.to_str().unwrap().to_owned();
        Some(challenges.iter().map(text).collect())
    }

    #[test]
    fn only_correct_password_is_accepted() {
        let basic = r#"Basic realm="Restricted IPFS Cluster API""#.to_owned();
        let bearer = r#"Bearer realm="Restricted IPFS Cluster API""#.to_owned();
        assert_eq!(
            challenges(Method::GET, "/id", "Basic YWxpY2U6c2VjcmV0cHc="),
            None
        );
        assert_eq!(
            challenges(Method::GET, "/id", "basic YWxpY2U6c2VjcmV0cHc="),
            None
        );
        for wrong in [
            "Basic YWxpY2U6eA==",
            "Basic YWxpY2U6",
            "Basic emVkOng=",
            "Basic !",
            "Basic",
        ] {
            assert_eq!(
                challenges(Method::GET, "/id", wrong),
                Some(vec![basic.clone()]),
                "{wrong}"
            );
        }
        for none in ["", "Foo bar"] {
            assert_eq!(
                challenges(Method::GET, "/id", none),
                Some(vec![bearer.clone(), basic.clone()])
            );
        }
        assert!(challenges(Method::GET, "/id", "Bearer abc").is_some());
    }

    #[test]
    fn health_console_and_preflight_need_no_password() {
        for path in ["/health", "/health/live", "/health/ready"] {
            assert_eq!(challenges(Method::GET, path, ""), None);
        }
        for path in ["/console", "/console/", "/console/app.js"] {
            assert_eq!(challenges(Method::GET, path, ""), None);
            assert!(challenges(Method::POST, path, "").is_some());
        }
        assert!(challenges(Method::GET, "/consoles", "").is_some());
        assert!(challenges(Method::GET, "/health/cluster", "").is_some());
        assert_eq!(challenges(Method::OPTIONS, "/id", ""), None);
        assert!(challenges(Method::GET, "/health/", "").is_some());
        assert!(challenges(Method::POST, "/health", "").is_some());
    }

    fn with_token(token: &str, now: u64) -> Result<Caller, Unauthorized> {
        let known = AccessToken {
            name: "ci".to_owned(),
            scope: TokenScope::Pin,
            created_at: Timestamp(0),
            expires_at: Some(Timestamp(86_400_000)),
            digest: digest(b"ict_a"),
        };
        let mut headers = HeaderMap::new();
        let value = format!("Bearer {token}").parse().unwrap();
        headers.insert(header::AUTHORIZATION, value);
        let tokens = TokenList::new(vec![known]);
        Users::new(passwords()).authorize(&Method::GET, "/id", &headers, &tokens, now)
    }

    #[test]
    fn server_without_users_checks_token_and_scope() {
        let tokens = TokenList::new(vec![AccessToken {
            name: "ci".to_owned(),
            scope: TokenScope::Pin,
            created_at: Timestamp(0),
            expires_at: None,
            digest: digest(b"ict_a"),
        }]);
        let accepts = |value: &str, scope| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
            has_cluster_token(&headers, &tokens, scope)
        };
        assert!(accepts("Bearer ict_a", TokenScope::Pin));
        assert!(!accepts("Bearer ict_a", TokenScope::Admin));
        assert!(!accepts("Bearer ict_b", TokenScope::Read));
        assert!(!has_cluster_token(
            &HeaderMap::new(),
            &tokens,
            TokenScope::Read
        ));
    }

    #[test]
    fn page_has_its_token_without_a_login() {
        let tokens = TokenList::new(vec![AccessToken {
            name: "ci".to_owned(),
            scope: TokenScope::Pin,
            created_at: Timestamp(0),
            expires_at: Some(Timestamp(2000)),
            digest: digest(b"ict_a"),
        }]);
        let cors = crate::guard::Cors {
            origins: vec!["http://app.test".to_owned()],
            ..Default::default()
        };
        // Returns the scope of a permitted write.
        let write = |origin: Option<&str>, token: &str, now| {
            let mut headers = HeaderMap::new();
            headers.insert(
                header::AUTHORIZATION,
                format!("Bearer {token}").parse().unwrap(),
            );
            headers.extend(
                origin.map(|origin| (header::ORIGIN, origin.parse::<HeaderValue>().unwrap())),
            );
            let caller = Users::default()
                .authorize(&Method::POST, "/add", &headers, &tokens, now)
                .ok()?;
            cors.check_write(&Method::POST, &headers, caller.token.is_some())
                .ok()?;
            Some(caller.scope)
        };
        let listed = Some("http://app.test");
        assert_eq!(write(listed, "ict_a", 1), Some(TokenScope::Pin));
        assert_eq!(write(listed, "ict_a", 2), None);
        assert_eq!(write(listed, "ict_b", 1), None);
        assert_eq!(write(Some("http://other.test"), "ict_a", 1), None);
        assert_eq!(write(None, "ict_a", 2), Some(TokenScope::Admin));
    }

    #[test]
    fn cluster_token_is_valid_until_expiry() {
        let caller = with_token("ict_a", 86_399).unwrap();
        assert_eq!(caller.name.as_deref(), Some("ci"));
        assert_eq!(
            (caller.scope, caller.token.is_some()),
            (TokenScope::Pin, true)
        );
        let expired = with_token("ict_a", 86_400).unwrap_err();
        assert_eq!(expired.message, "unauthorized: invalid token");
        let hint = "create another token: \"ci\" expired on 1970-01-02";
        assert_eq!(expired.hint.as_deref(), Some(hint));
        assert_eq!(with_token("ict_b", 1).unwrap_err().hint, None);
        assert_eq!(with_token(ISSUED, 1).unwrap().scope, TokenScope::Admin);
    }

    #[test]
    fn passwords_are_not_printed() {
        let users = BTreeMap::from([("alice".to_owned(), "secretpw".to_owned())]);
        assert_eq!(format!("{:?}", Users::new(users)), "1 users");
    }

    const ISSUED: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJhbGljZSJ9.\
                          ePMHwbEOI1wulz-eJZP6fnar1j6xnVtEkjsuqLORJmg";

    fn passwords() -> BTreeMap<String, String> {
        BTreeMap::from([("alice".to_owned(), "secretpw".to_owned())])
    }

    fn good(token: &str, now: u64) -> bool {
        verify_token(token.as_bytes(), &passwords(), now).is_some_and(|u| u == "alice")
    }

    fn signed(claims: &serde_json::Value, password: &str, algorithm: Algorithm) -> String {
        let key = EncodingKey::from_secret(password.as_bytes());
        jsonwebtoken::encode(&jsonwebtoken::Header::new(algorithm), claims, &key).unwrap()
    }

    #[test]
    fn issued_token_matches_go_cluster() {
        assert_eq!(issue_token("alice", "secretpw").unwrap(), ISSUED);
        assert!(good(ISSUED, 1));
        assert!(good(&format!(" {ISSUED} "), 1));
    }

    #[test]
    fn token_requires_valid_time_and_password() {
        let claims = serde_json::json!({"iss": "alice", "iat": 100, "nbf": 100.5, "exp": 200});
        for algorithm in ACCEPTED_ALGORITHMS {
            let token = signed(&claims, "secretpw", algorithm);
            assert!(good(&token, 150));
            assert!(!good(&token, 100) && !good(&token, 200) && !good(&token, 99));
        }
        assert!(!good(&signed(&claims, "other", Algorithm::HS256), 150));
        let zed = serde_json::json!({"iss": "zed"});
        for password in ["", "secretpw"] {
            let token = signed(&zed, password, Algorithm::HS256);
            assert_eq!(verify_token(token.as_bytes(), &passwords(), 1), None);
        }
        let no_password = BTreeMap::from([("zed".to_owned(), String::new())]);
        let token = signed(&zed, "", Algorithm::HS256);
        assert_eq!(verify_token(token.as_bytes(), &no_password, 1), None);
        let unsigned = format!(
            "{}.{}.",
            URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#),
            URL_SAFE_NO_PAD.encode(r#"{"iss":"alice"}"#)
        );
        assert!(!good(&unsigned, 1));
    }

    #[test]
    fn changed_tokens_are_rejected() {
        let mut seeds = corrupt::recorded_inputs();
        seeds.extend(vec![ISSUED.as_bytes().to_vec(); 2000]);
        corrupt::fuzz(&seeds, |bytes, _| {
            if verify_token(bytes, &passwords(), 1).is_some() {
                assert_eq!(bytes.trim_ascii(), ISSUED.as_bytes());
            }
        });
    }

    proptest! {
        #[test]
        fn garbage_and_truncated_tokens_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200), cut in 0usize..120) {
            prop_assert_eq!(verify_token(&bytes, &passwords(), 1), None);
            let mut changed = ISSUED.as_bytes().to_vec();
            changed.truncate(cut.min(changed.len() - 1));
            changed.extend_from_slice(&bytes[..bytes.len().min(8)]);
            prop_assume!(changed != ISSUED.as_bytes());
            prop_assert_eq!(verify_token(&changed, &passwords(), 1), None);
        }
    }
}
