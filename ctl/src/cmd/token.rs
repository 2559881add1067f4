//! `token`: creates, lists and revokes tokens.

use clap::{Subcommand, builder::PossibleValuesParser};
use ipfs_cluster_protocol::{
    api::{
        site::parse_host,
        time::Time,
        token::{CreateTokenRequest, CreatedToken, TokenInfo},
    },
    time::millis,
    token::TokenScope,
};
use serde::Serialize;

use super::{CommandContext, flags::parse_duration};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Text, format_time,
        table::{Align, Table, printable},
        units,
    },
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenArgs {
    /// Create a token and print it
    ///
    /// The cluster stores only a hash, so the token cannot be shown again.
    Create {
        /// Give the token this name
        name: String,
        /// Allow these requests: read, also pin, or everything
        #[arg(long, value_parser = PossibleValuesParser::new(["read", "pin", "admin"]))]
        scope: String,
        /// Accept the token for this time, such as 12h or 90d, or `never` let it expire
        #[arg(
            long = "expire-in",
            visible_alias = "expires",
            value_name = "DURATION",
            default_value = "90d"
        )]
        expires: String,
        /// Allow only deployments to this site, with the scope pin
        #[arg(long, value_name = "HOST", value_parser = parse_host)]
        site: Option<String>,
    },
    /// List the tokens
    Ls,
    /// Delete a token
    Revoke {
        /// Delete the token with this name
        name: String,
    },
}

impl CommandContext {
    pub(super) async fn token(
        &self,
        command: Option<TokenArgs>,
    ) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["token"])),
            Some(TokenArgs::Create {
                name,
                scope,
                expires,
                site,
            }) => {
                crate::output::require_open()?;
                let request = CreateTokenRequest {
                    name,
                    scope: match scope.as_str() {
                        "read" => TokenScope::Read,
                        "pin" => TokenScope::Pin,
                        _ => TokenScope::Admin,
                    },
                    expires_at: expiry(&expires)?,
                };
                let created = match site {
                    Some(host) => self.client.create_site_token(&host, &request).await,
                    None => self.client.create_token(&request).await,
                }?;
                if let Err(error) = self.encoding.print(&created) {
                    self.revoke_lost_token(&request.name).await;
                    return Err(error);
                }
                if let Some(end) = created
                    .info
                    .expires_at
                    .filter(|end| Some(*end) != request.expires_at)
                {
                    eprintln!(
                        "note: the token expires at {end}, with the token that has created it"
                    );
                }
            }
            Some(TokenArgs::Ls) => {
                self.print(self.client.tokens().await.map(TokenTable))?;
            }
            Some(TokenArgs::Revoke { name }) => {
                // The token may be the login of this command.
                let tokens = self.client.tokens().await.unwrap_or_default();
                self.client.revoke_token(&name).await?;
                if tokens
                    .iter()
                    .any(|token| token.name == name && token.scope == TokenScope::Admin)
                {
                    eprintln!(
                        "note: tokens that this token has created stay valid; after a leak, check `ipfs-cluster-ctl token ls`, also with --tenant"
                    );
                }
                self.encoding.print_removed(&name)?;
            }
        }
        Ok(ExitReason::Success)
    }

    /// Frees the name of a token whose secret is lost.
    async fn revoke_lost_token(&self, name: &str) {
        let state = match self.client.revoke_token(name).await {
            Ok(_) => "is revoked",
            Err(_) => "exists; remove it with `ipfs-cluster-ctl token revoke`",
        };
        eprintln!(
            "note: the token {} was not printed, and {state}",
            printable(name)
        );
    }
}

/// Returns the end of a token, or `None` for `never`.
fn expiry(text: &str) -> Result<Option<Time>, CommandError> {
    if text == "never" {
        return Ok(None);
    }
    let lifetime = parse_duration("parsing expires flag", text)?;
    // Rounds up, so that the token lasts at least this long.
    let ms = millis(lifetime).saturating_add(if lifetime.is_zero() { 0 } else { 999 });
    Ok(Some(Time::from(units::now().plus_ms(ms)).whole_seconds()))
}

impl Text for CreatedToken {
    fn text(&self) -> String {
        format!("{}\n", self.token)
    }
}

/// Tokens of the cluster.
#[derive(Serialize)]
#[serde(transparent)]
struct TokenTable(Vec<TokenInfo>);

impl Text for TokenTable {
    fn text(&self) -> String {
        let columns = ["NAME", "SCOPE", "CREATED", "EXPIRES"].map(|name| (name, Align::Left));
        let mut table = Table::new(&columns);
        for token in &self.0 {
            table.row([
                printable(&token.name),
                match &token.site {
                    Some(host) => format!("deploy to {}", printable(host)),
                    None => token.scope.as_str().to_owned(),
                },
                format_time(token.created_at.whole_seconds()),
                token
                    .expires_at
                    .map_or_else(|| "never".to_owned(), format_time),
            ]);
        }
        table.render()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::time::Timestamp;

    use super::*;

    #[test]
    fn token_lasts_at_least_its_lifetime() {
        let earliest = units::now().plus_ms(1000);
        let end = expiry("1s").unwrap().and_then(|end| end.timestamp());
        assert!(end >= Some(earliest), "{end:?}");
    }

    #[test]
    fn tokens_are_listed_as_table() {
        let time = |ms| Time::from(Timestamp(ms));
        let token = |name: &str, expires_at| TokenInfo {
            site: None,
            name: name.to_owned(),
            scope: TokenScope::Pin,
            created_at: time(1000),
            expires_at,
        };
        let table = TokenTable(vec![
            token("ci", Some(time(86_400_000))),
            token("old", None),
        ]);
        assert_eq!(
            table.text(),
            "NAME  SCOPE  CREATED              EXPIRES\n\
             ci    pin    1970-01-01 00:00:01  1970-01-02 00:00:00\n\
             old   pin    1970-01-01 00:00:01  never\n"
        );
        assert_eq!(expiry("never").unwrap(), None);
        assert!(expiry("90d").unwrap().is_some());
        assert!(expiry("soon").is_err());
    }
}
