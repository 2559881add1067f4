//! Use of upload links.

use super::{
    at_level,
    tenants::{release, request, set, sized},
};
use crate::{
    command::{Command, LEVEL_LINKS, Outcome},
    state::{StateRead, Table},
    tenant::{LinkUse, TenantAction},
    time::Timestamp,
};

/// Pins the CID `n` for the tenant `a`, with a link that is kept until 100 times its ID.
pub(super) fn upload(id: u64, n: u8, now: u64) -> Command {
    let mut command = request("a", sized(n, 30), None, None);
    if let Command::Tenant(_, TenantAction::Pin { pin, .. }) = &mut command {
        let (kept_until, now) = (Timestamp(100 * id), Timestamp(now));
        pin.link = Some(LinkUse {
            id,
            kept_until,
            now,
        });
    }
    command
}

#[test]
fn link_pins_one_cid_and_ends_with_unpin() {
    let mut state = at_level(3, LEVEL_LINKS);
    state.apply_ok(set("a", |settings| settings.max_pins = Some(2)));
    for (command, is_accepted) in [
        (upload(1, 1, 0), true),
        (upload(1, 1, 0), true),
        (upload(1, 2, 0), false),
        (upload(2, 2, 0), true),
        // A refusal by the quota leaves the link unused.
        (upload(3, 3, 0), false),
        (release("a", 1), true),
        (upload(1, 1, 0), false),
        (upload(3, 4, 150), true),
    ] {
        let outcome = state.run(command.clone());
        assert_eq!(
            matches!(outcome, Outcome::Applied { .. }),
            is_accepted,
            "{command:?}"
        );
    }
    let (first, end) = ([LinkUse::PREFIX], [LinkUse::PREFIX + 1]);
    let rows = state
        .model
        .range(Table::Usage, &first, Some(&end), 9)
        .unwrap();
    assert_eq!(rows.len(), 2);
}
