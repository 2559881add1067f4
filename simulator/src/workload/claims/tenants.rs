//! Sends the requests of tenants, with a new token or through the operator's header.

use serde_json::{Value, json};

use super::send::{ClaimClient, Failed};
use crate::{
    claims::{Action, Outcome, TenantAction},
    machines::peer::REST_PORT,
    workload::http::Body,
};

impl ClaimClient {
    pub(super) async fn act_for_tenant(
        &self,
        tenant: u64,
        action: TenantAction,
    ) -> Result<(), Failed> {
        // The operator uses the sites 0 and 1.
        let (name, site) = (format!("round-{}.{tenant}", self.round), 1 + tenant);
        let as_operator = |file, is_upload| Action::Pin {
            file,
            factors: (0, 0),
            expires_at: None,
            is_upload,
        };
        let action = match action {
            TenantAction::Pin(file) => as_operator(file, false),
            TenantAction::Upload(file) => as_operator(file, true),
            TenantAction::Request(file) => Action::Request {
                file,
                replaces: None,
            },
            TenantAction::Update { from, to } => Action::Update { from, to },
            TenantAction::Unpin(file) => Action::Unpin { file },
            TenantAction::Deploy(file) => Action::Deploy {
                site,
                file,
                upload: Some((0, 0)),
                keep: None,
            },
            TenantAction::RemoveSite => Action::RemoveSite { site, unpin: true },
            TenantAction::Purge => {
                return self
                    .send(
                        REST_PORT,
                        &format!("DELETE /tenants/{name}?purge=true"),
                        Body::empty(),
                    )
                    .await
                    .map(drop);
            }
        };
        let client = self
            .sign_in(&name, site)
            .await
            .map_err(|(_, cause)| (Outcome::Rejected, cause))?;
        client.execute(action).await
    }

    /// Creates the tenant if necessary, and returns its client. The quotas refuse some requests.
    async fn sign_in(&self, name: &str, site: u64) -> Result<Self, Failed> {
        let settings = json!({"max_size": 1 << 30, "max_pins": 4, "max_pending": 2, "add_domains": [self.host(site)]});
        self.send(
            REST_PORT,
            &format!("POST /tenants/{name}"),
            Body::json(&settings),
        )
        .await?;
        let mut client = Self {
            headers: format!("X-Cluster-Tenant: {name}\r\n"),
            ..self.clone()
        };
        if self.number.is_multiple_of(2) {
            let token = json!({"name": format!("c{}", self.number), "scope": "admin"});
            let created = client
                .send(REST_PORT, "POST /tokens", Body::json(&token))
                .await?;
            let created: Value = serde_json::from_str(created.body()).unwrap_or_default();
            let secret = created["token"]
                .as_str()
                .ok_or((Outcome::Rejected, "no token".to_owned()))?;
            client.headers = format!("Authorization: Bearer {secret}\r\n");
        }
        Ok(client)
    }
}
