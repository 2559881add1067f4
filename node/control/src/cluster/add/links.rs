//! Signs and checks upload links.
//!
//! A link contains its options, so its creation writes nothing. Its key derives from the hash of a token, the
//! cluster secret and the ID of the cluster. So the link ends with the token, and the hashes in a backup do not suffice to sign one.
//! A cluster that is restored from a backup lacks the records of used links, and accepts no earlier link.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ipfs_cluster_protocol::{
    api::{
        add::{AddParams, CidProfile},
        copies::{CopiesGoal, CopiesState},
        hint::Reason,
        query::Query,
        upload_link::{LINK_PATH, UploadLink, UploadLinkRequest},
    },
    command::LEVEL_LINKS,
    id::Cid,
    limited_token::LimitedToken,
    list::ListId,
    state::{StateHeader, query},
    tenant::{LinkUse, Refusal},
    time::Timestamp,
};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::{Cluster, ClusterError, Limits, RequestError, RequestPlace};

/// Default and maximum lifetime of a link in seconds.
const LIFETIME: (u64, u64) = (600, 24 * 3600);
/// Time after the end of a link within which a running upload must end, in milliseconds.
const UPLOAD_MS: u64 = 12 * 3600 * 1000;
/// Maximum length of the options in a URL. Proxies accept about 8 kB.
const GRANT_BYTES_MAX: usize = 4096;
/// Maximum numbers of the concurrent uploads to a peer, with one link and with all links of a tenant.
const UPLOADS_MAX: (usize, usize) = (2, 64);

/// Signed part of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Start of the hash of the token.
    token: u64,
    id: u64,
    end: Timestamp,
    pub options: UploadLinkRequest,
}

/// Upload with a valid link.
#[derive(Debug)]
pub struct LinkUpload {
    /// Operations within the limits of the tenant.
    pub cluster: Cluster,
    pub params: AddParams,
    pub grant: Grant,
    /// Content that the link has pinned, and that has its copies. A repetition then stores nothing.
    pub stored: Option<Cid>,
    /// Tenant and token, for the log.
    pub user: String,
    _places: [RequestPlace; 2],
}

fn denied(cause: &str) -> Refusal {
    Refusal::Denied(format!("the upload link {cause}"))
}

fn token_id(digest: &[u8; 32]) -> u64 {
    u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}

#[doc(hidden)]
impl Cluster {
    /// Signs a link with the token that has this hash. `origin` is the scheme and the host of the URL.
    pub async fn create_upload_link(
        &self,
        token: Option<[u8; 32]>,
        mut options: UploadLinkRequest,
        origin: &str,
    ) -> Result<UploadLink, RequestError> {
        let signer = token.and_then(|digest| {
            self.records::<LimitedToken>()
                .borrow()
                .get(&digest)
                .cloned()
        });
        let Some(LimitedToken {
            token,
            tenant: Some(_),
            site: None,
            ..
        }) = signer
        else {
            return Err(RequestError::Invalid(Reason::new(
                "an upload link needs the token of a tenant",
                "create a tenant, and then its token: `ipfs-cluster-ctl token create NAME --tenant TENANT --scope pin`",
            )));
        };
        if !self.has_level(LEVEL_LINKS).await? {
            let hint = "upgrade the other peers, and start those that are down";
            return Err(RequestError::Conflict(Reason::new(
                "upload links need version 0.5.0 on all peers",
                hint,
            )));
        }
        let seconds = options.expires_in.take().unwrap_or(LIFETIME.0);
        if !(1..=LIFETIME.1).contains(&seconds) {
            return Err(RequestError::invalid(format!(
                "invalid expires_in: use 1 to {} seconds",
                LIFETIME.1
            )));
        }
        if ListId::of(&options.metadata).is_some() {
            return Err(RequestError::invalid(
                "invalid metadata: an upload link cannot name a synced list",
            ));
        }
        let params = self.link_params(&options);
        let spec = self.pin_spec(self.0.settings.placeholder_cid, &params.options)?;
        spec.check_limits().map_err(RequestError::invalid)?;
        let end = self.now().plus_ms(seconds * 1000);
        let end = token.expires_at.map_or(end, |last| end.min(last));
        let grant = Grant {
            token: token_id(&token.digest),
            id: rand::random(),
            end,
            options,
        };
        let text = BASE64.encode(serde_json::to_vec(&grant).map_err(RequestError::invalid)?);
        if text.len() > GRANT_BYTES_MAX {
            return Err(RequestError::invalid(
                "name and metadata are too long for a link: the limit is about 2,900 bytes",
            ));
        }
        let key = self.link_key(&token.digest).await?;
        let signature = BASE64.encode(hmac::sign(&key, text.as_bytes()));
        let path = format!("{LINK_PATH}?grant={text}&signature={signature}");
        Ok(UploadLink {
            url: format!("{origin}{path}"),
            path,
            expires_at: end.into(),
        })
    }

    /// Checks the query of a link.
    pub async fn open_upload_link(&self, query: &Query) -> Result<LinkUpload, ClusterError> {
        let (text, signature) = (query.get("grant"), query.get("signature"));
        if text.is_empty() || signature.is_empty() {
            return Err(Refusal::Option(
                "an upload link has the parameters grant and signature".to_owned(),
            )
            .into());
        }
        let grant = BASE64
            .decode(text)
            .ok()
            .filter(|_| query.pairs().count() == 2);
        let grant = grant.and_then(|bytes| serde_json::from_slice::<Grant>(&bytes).ok());
        let grant = grant.ok_or_else(|| denied("was changed"))?;
        if self.signer(&grant).is_err() {
            // Another peer may just have created the token.
            self.wait_briefly_for_writes().await;
            self.check_recovered()?;
        }
        let signer = self.signer(&grant)?;
        let signature = BASE64.decode(signature).unwrap_or_default();
        hmac::verify(
            &self.link_key(&signer.token.digest).await?,
            text.as_bytes(),
            &signature,
        )
        .map_err(|_| denied("was changed, or is from another cluster"))?;
        if grant.end <= self.now() {
            return Err(denied("has expired").into());
        }
        // Holders of links must not use up the requests of the backend.
        let place = |key: String, max| {
            let busy = || Refusal::Busy("other uploads with links are still running".to_owned());
            self.start_request_of(&key, max).ok_or_else(busy)
        };
        let name = signer.tenant.clone().unwrap_or_default();
        let (link, owner) = (self.link_use(&grant)?, name.clone());
        let used = self
            .read_state(move |state| query::pin_of_link(state, &owner, link))
            .await??;
        let mut stored = None;
        if let Some(cid) = used {
            let copies = self
                .wait_for_copies(cid, CopiesGoal::Minimum, Instant::now())
                .await?;
            stored = (copies.state == CopiesState::Enough).then_some(cid);
        }
        Ok(LinkUpload {
            stored,
            _places: [
                place(format!("{name}/{}", grant.id), UPLOADS_MAX.0)?,
                place(format!("{name}/"), UPLOADS_MAX.1)?,
            ],
            cluster: self.limited(&Limits::from(&signer)),
            params: self.link_params(&grant.options),
            user: format!("{name}/{}", signer.token.name),
            grant,
        })
    }

    /// Returns the record for the pin, unless the link or its tenant has ended during the upload.
    pub(super) fn link_use(&self, grant: &Grant) -> Result<LinkUse, Refusal> {
        let tenant = self.signer(grant)?.tenant;
        let tenant = tenant.and_then(|name| self.find_tenant(&name));
        tenant
            .ok_or_else(|| denied("has no tenant"))?
            .check_active()?;
        if grant.end.plus_ms(UPLOAD_MS) <= self.now() {
            return Err(denied("has expired"));
        }
        Ok(LinkUse {
            id: grant.id,
            // The clock of another peer can be slow.
            kept_until: grant.end.plus_ms(2 * UPLOAD_MS),
            now: self.0.monitor.earliest_time().unwrap_or_default(),
        })
    }

    fn signer(&self, grant: &Grant) -> Result<LimitedToken, Refusal> {
        let mut first = [0; 32];
        first[..8].copy_from_slice(&grant.token.to_be_bytes());
        let tokens = self.records::<LimitedToken>().borrow().clone();
        let found = tokens
            .range(first..)
            .next()
            .filter(|(digest, _)| token_id(digest) == grant.token);
        let found = found.map(|(_, token)| token.clone());
        found
            .filter(|found| found.token.expires_at.is_none_or(|end| self.now() < end))
            .ok_or_else(|| denied("has ended with its token"))
    }

    async fn link_key(&self, digest: &[u8; 32]) -> Result<hmac::Key, ClusterError> {
        let cluster = self.read_state(StateHeader::load).await?.cluster;
        let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
        let secret = self.0.net.derived_key("upload links");
        let key = [digest, &secret[..], cluster.as_bytes()].concat();
        Ok(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }

    fn link_params(&self, options: &UploadLinkRequest) -> AddParams {
        let mut params = self
            .cid_profile()
            .map(CidProfile::params)
            .unwrap_or_default();
        (params.options.name, params.options.metadata) =
            (options.name.clone(), options.metadata.clone());
        params
    }
}
