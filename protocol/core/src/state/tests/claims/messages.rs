//! Messages of the versions of websites.

use super::at_level;
use crate::{
    claim::{ClaimCommand, Deployment},
    command::{Command, LEVEL_FILES, LEVEL_FOLDERS, LEVEL_LINKS, Rejection},
    records::{RecordChange, folder::MESSAGE_BYTES_MAX, version::Version},
    state::query,
};

pub(super) fn deploy(n: u8, message: &str) -> Command {
    Command::Claim(ClaimCommand::Deploy(Deployment {
        message: message.to_owned(),
        ..Deployment::new("m.org".into(), format!("/ipns/x{n}.org"))
    }))
}

#[test]
fn message_needs_its_level_and_describes_new_version() {
    let mut state = at_level(3, LEVEL_FILES);
    let early = state.rejected(deploy(1, "first"));
    assert!(matches!(early, Rejection::FeatureLevel { .. }), "{early}");
    state.apply_ok(Command::RaiseFeatureLevel { level: LEVEL_LINKS });
    state.apply_ok(deploy(1, "first"));
    state.apply_ok(deploy(1, "unchanged"));
    let long = state.rejected(deploy(2, &"x".repeat(MESSAGE_BYTES_MAX + 1)));
    assert!(matches!(long, Rejection::LimitExceeded(_)), "{long}");
    let version = query::version(&state.model, "m.org", 1).unwrap().unwrap();
    assert_eq!(version.message, "first");
    let restore = RecordChange::new::<Version>(&version);
    assert_eq!(restore.feature_level(), LEVEL_FOLDERS);
}
