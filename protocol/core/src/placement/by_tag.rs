//! Applies the rules of a pin to the members.

use super::{Candidates, Fill, PlacementRequest, Rules, TAG_PREFIX, Tags, UnmetRule};
use crate::id::PeerId;

impl Candidates {
    /// Returns the tags of a peer. Only members have tags.
    #[must_use]
    pub fn tags(&self, peer: &PeerId) -> &Tags {
        static NONE: Tags = Tags::new();
        self.members.get(peer).map_or(&NONE, |member| &member.tags)
    }

    /// Returns whether the rules permit a copy on a peer.
    #[doc(hidden)]
    #[must_use]
    pub fn permit(&self, rules: &Rules, peer: &PeerId) -> bool {
        rules.is_empty() || rules.permit(self.tags(peer))
    }

    /// Returns the number of reserved copies that the holders do not provide.
    pub(crate) fn vacancies<'a>(
        &self,
        rules: &Rules,
        holders: impl IntoIterator<Item = &'a PeerId>,
    ) -> usize {
        let tags = holders.into_iter().map(|peer| self.tags(peer));
        rules.vacancies(tags).len()
    }

    /// Returns whether copies on these peers meet all rules.
    #[must_use]
    pub fn satisfy(&self, rules: &Rules, holders: &[PeerId]) -> bool {
        holders.iter().all(|peer| self.permit(rules, peer)) && self.vacancies(rules, holders) == 0
    }

    /// Returns the rule that the remaining holders and all available peers together cannot meet.
    #[must_use]
    pub fn unmet_rule(&self, request: &PlacementRequest<'_>) -> Option<UnmetRule> {
        if request.rules.is_empty() {
            return None;
        }
        let min = usize::try_from(request.replication.min()).ok()?;
        let stays = |peer| self.keeps_copies(peer) && !request.excluded.contains(peer);
        let is_usable =
            |peer| (request.holders.contains(peer) && stays(peer)) || self.can_store(peer, request);
        let usable = self.iter().filter(|member| is_usable(&member.peer));
        let tags: Vec<&Tags> = usable.map(|member| &member.tags).collect();
        request.rules.unmet(&tags, min)
    }

    /// Returns the first `count` peers, without those that would displace a reserved copy.
    pub(crate) fn first_holders(
        &self,
        rules: &Rules,
        peers: Vec<PeerId>,
        count: usize,
    ) -> Vec<PeerId> {
        let mut chosen = Vec::with_capacity(peers.len());
        for peer in peers {
            chosen.push(peer);
            if chosen.len() + self.vacancies(rules, &chosen) > count {
                chosen.pop();
            }
        }
        chosen
    }

    /// Returns whether a copy can move without harm to the rules, to the peers that the user
    /// selected, and to the spread over the tags in `allocate_by`.
    pub(crate) fn can_replace(
        &self,
        request: &PlacementRequest<'_>,
        from: &PeerId,
        to: &PeerId,
    ) -> bool {
        let others = || request.holders.iter().filter(|peer| *peer != from);
        // Numbers of the other copies in the nested partitions of a peer.
        let neighbors = |peer: &PeerId| -> Vec<usize> {
            let mut near: Vec<&Tags> = others().map(|other| self.tags(other)).collect();
            let names = self
                .allocate_by
                .iter()
                .filter(|n| n.starts_with(TAG_PREFIX));
            let counts = names.map(|name| {
                near.retain(|tags| tags.get(name) == self.tags(peer).get(name));
                near.len()
            });
            counts.collect()
        };
        !request.user_allocations.contains(from)
            && !request.holders.contains(to)
            && self.can_store(to, request)
            && self.fill(to) == Fill::Normal
            && self.vacancies(request.rules, others().chain([to])) == 0
            && neighbors(to) <= neighbors(from)
    }
}
