//! Finds the pins whose allocations break their rules.
//!
//! The leader never creates such allocations, but the tags of a peer can change, and a pin can get the rules
//! of its next owner. Each new leader and each change of the tags start a walk through the pins with rules.
//! Another walk follows it if the state has changed meanwhile.

use super::SeqSet;
use crate::{
    id::{PeerId, Rev},
    limits::PAGE_MAX,
    placement::{Candidates, RULES_KEY, Tags},
    state::{
        StateRead, StoreError, Table, index,
        query::{self, StoredPin},
        rows,
    },
};

/// Walk through the pins with rules.
#[derive(Debug, Clone, Default)]
pub(super) struct RuleCheck {
    /// Tags of the members at the start of the walk.
    tags: Vec<(PeerId, Tags)>,
    /// Last command before the start of the walk.
    rev: Rev,
    /// Next key in the index of the metadata, or `None` after the walk.
    next: Option<Vec<u8>>,
}

impl RuleCheck {
    /// Starts a walk if the tags have changed, or if a command has followed the start of the ended one.
    pub(super) fn observe(&mut self, candidates: &Candidates, rev: Rev) {
        let current = || candidates.iter().map(|c| (&c.peer, &c.tags));
        let has_other_tags = !current().eq(self.tags.iter().map(|(peer, tags)| (peer, tags)));
        if has_other_tags || (self.next.is_none() && rev != self.rev) {
            self.tags = current().map(|(p, t)| (p.clone(), t.clone())).collect();
            (self.rev, self.next) = (rev, Some(index::name_prefix(RULES_KEY)));
        }
    }

    /// Checks the next page, and adds the pins that break their rules to `misplaced`.
    pub(super) fn advance(
        &mut self,
        state: &dyn StateRead,
        candidates: &Candidates,
        misplaced: &mut SeqSet,
    ) -> Result<(), StoreError> {
        let Some(from) = &self.next else {
            return Ok(());
        };
        // No value in UTF-8 starts with this byte.
        let below = [index::name_prefix(RULES_KEY), vec![u8::MAX]].concat();
        let page = state.range(Table::Meta, from, Some(&below), PAGE_MAX)?;
        let seqs = page.iter().map(|row| rows::seq_of_key(Table::Meta, &row.0));
        let pins = query::pins_or_tombstones(state, &seqs.collect::<Result<Vec<_>, _>>()?)?;
        for pin in pins.into_iter().filter_map(StoredPin::live) {
            if !candidates.satisfy(&pin.spec.placement().rules, &pin.allocations) {
                misplaced.insert(pin.seq);
            }
        }
        let last = page.last().filter(|_| page.len() == PAGE_MAX);
        self.next = last.map(|(key, _)| [key, &[0][..]].concat());
        Ok(())
    }
}
