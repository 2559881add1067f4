//! Sends the pins of an import, which raise weaker ones.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_protocol::{
    api::{
        bulk::{BulkLine, BulkResult, FailedLine},
        error::parse_cid,
        pin::PinOptions,
    },
    placement::PlacementOptions,
};

use super::CONCURRENT_LOOKUPS;
use crate::cmd::{CommandContext, claims::weaker_options, sync::adapt_factors};

impl CommandContext {
    /// Pins the lines with at least their options. An older peer leaves existing pins unchanged, so
    /// the lines of weaker pins fail.
    pub(super) async fn raise_pins(
        &self,
        lines: Bytes,
        options: &PinOptions,
        mode: BulkMode,
    ) -> Result<BulkResult, Error> {
        let raised = self.client.raise_pins(lines.clone(), options, mode).await?;
        let mut result = raised.result;
        if raised.is_supported || result.unchanged == 0 {
            return Ok(result);
        }
        let mut failed: Vec<u64> = result.failed.iter().map(|failed| failed.line).collect();
        failed.sort_unstable();
        let lines = (1_u64..).zip(lines.split(|byte| *byte == b'\n'));
        let lines = lines.filter(|(number, _)| failed.binary_search(number).is_err());
        let checks = lines.map(|(number, line)| self.check_existing(number, line, options));
        let checks = stream::iter(checks).buffered(CONCURRENT_LOOKUPS);
        let weaker: Vec<Option<FailedLine>> = checks.try_collect().await?;
        for line in weaker.into_iter().flatten() {
            result.unchanged = result.unchanged.saturating_sub(1);
            result.failed.push(line);
        }
        Ok(result)
    }

    /// Returns a failure if the existing pin is weaker than a line asks for.
    async fn check_existing(
        &self,
        number: u64,
        line: &[u8],
        options: &PinOptions,
    ) -> Result<Option<FailedLine>, Error> {
        let line = serde_json::from_slice::<BulkLine>(line).ok();
        let Some((cid, line)) = line.and_then(|line| Some((parse_cid(&line.cid).ok()?, line)))
        else {
            return Ok(None);
        };
        let Some(pin) = self.operator_pin(cid).await? else {
            return Ok(None);
        };
        let mut wanted = line.into_pin(cid, options).pin;
        let metadata = wanted.metadata.get_or_insert_default();
        PlacementOptions::inherit(metadata, &pin.metadata.clone().unwrap_or_default());
        // Only the peer knows the default factors.
        let asked = (wanted.replication_factor_min, wanted.replication_factor_max);
        if asked.0 == 0 {
            wanted.replication_factor_min = pin.replication_factor_min;
        }
        if asked.1 == 0 {
            wanted.replication_factor_max = pin.replication_factor_max;
        }
        adapt_factors(&mut wanted, asked);
        Ok(weaker_options(&pin, &wanted).map(|weaker| FailedLine {
            line: number,
            cid: cid.to_string(),
            code: 409,
            message: format!("the existing pin has {weaker}, and this peer is too old to raise it"),
            hint: "upgrade the peer, or replace the options with `ipfs-cluster-ctl pin add`"
                .to_owned(),
        }))
    }
}
