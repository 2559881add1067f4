//! Table of the websites.

use super::{
    apply::CommandError,
    rows::{self, ROW_FORMAT},
    tx::{StateRead, StateTx, StoreError, Table},
};
use crate::{
    command::Rejection,
    limits::{HOST_BYTES_MAX, SITE_TARGET_BYTES_MAX, SITES_MAX},
    site::Site,
    time::Timestamp,
};

/// Sets the target of a host, or removes the host. Returns whether the table changed.
pub(super) fn set(
    tx: &mut dyn StateTx,
    host: &str,
    target: Option<&str>,
    log_time: Timestamp,
) -> Result<bool, CommandError> {
    let exceeded = |text| Err(Rejection::LimitExceeded(text).into());
    let key = host.as_bytes();
    if key.is_empty() || key.len() > HOST_BYTES_MAX {
        return exceeded(format!("invalid host: use 1 to {HOST_BYTES_MAX} bytes"));
    }
    let current: Option<Site> = rows::load(tx, Table::Site, key)?;
    let previous = current.map(|site| site.target);
    if previous.as_deref() == target {
        return Ok(false);
    }
    let Some(target) = target else {
        tx.delete(Table::Site, key)?;
        return Ok(true);
    };
    if target.len() > SITE_TARGET_BYTES_MAX {
        return exceeded(format!(
            "target too long: the limit is {SITE_TARGET_BYTES_MAX} bytes"
        ));
    }
    if previous.is_none() && tx.range(Table::Site, &[], None, SITES_MAX)?.len() >= SITES_MAX {
        return exceeded(format!("too many sites: the limit is {SITES_MAX}"));
    }
    let site = Site {
        host: host.to_owned(),
        target: target.to_owned(),
        previous,
        updated_at: log_time,
    };
    tx.put(Table::Site, key, &ROW_FORMAT.encode(&site))?;
    Ok(true)
}

/// Returns all websites in the order of their hosts.
pub fn sites(read: &dyn StateRead) -> Result<Vec<Site>, StoreError> {
    rows::load_all(read, Table::Site, SITES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, LEVEL_SITES},
        state::{MemoryState, tests::TestState},
    };

    fn command(target: Option<&str>) -> Command {
        Command::SetSite {
            host: "a.test".to_owned(),
            target: target.map(str::to_owned),
        }
    }

    #[test]
    fn site_remembers_its_previous_target() {
        let mut state = TestState::new(1);
        let early = state.rejected(command(Some("1")));
        assert!(matches!(early, Rejection::FeatureLevel { .. }));
        state.apply_ok(Command::RaiseFeatureLevel { level: LEVEL_SITES });
        state.apply_ok(command(Some("1")));
        state.apply_ok(command(Some("2")));
        let expected = Site {
            host: "a.test".to_owned(),
            target: "2".to_owned(),
            previous: Some("1".to_owned()),
            updated_at: Timestamp(state.clock),
        };
        state.apply_ok(command(Some("2")));
        assert_eq!(sites(&state.model).unwrap(), [expected]);
        state.apply_ok(command(None));
        assert_eq!(sites(&state.model).unwrap(), []);
    }

    #[test]
    fn full_table_accepts_only_known_hosts() {
        let (mut state, now) = (MemoryState::default(), Timestamp(1));
        assert_eq!(set(&mut state, "known", Some("1"), now), Ok(true));
        for n in 1..SITES_MAX {
            state.put(Table::Site, &n.to_be_bytes(), &[]).unwrap();
        }
        assert!(set(&mut state, "new", Some("1"), now).is_err());
        assert_eq!(set(&mut state, "known", Some("2"), now), Ok(true));
        let long = "x".repeat(SITE_TARGET_BYTES_MAX + 1);
        assert!(set(&mut state, "known", Some(&long), now).is_err());
    }
}
