//! Applies log entries to the state.

use std::collections::BTreeSet;

use super::{
    events::{ClusterView, changes_view, ends_between},
    hash::{HashingTx, outcome_digest},
    header::StateHeader,
    members::{MemberInfo, MemberTable},
    pin_commands::{CommandContext, Effects},
    query, rows,
    sessions::Sessions,
    tx::{StateTx, StoreError, Table},
};
use crate::{
    command::{
        Command, CommandBatch, LEVEL_CLAIMS, Maintenance, Outcome, Rejection, Session,
        SessionCommand,
    },
    event::StateEvent,
    id::{LogIndex, PinSeq, Rev},
    mutation::{Mutation, is_injected},
    pin::Pin,
    records::ChangedRow,
    time::Timestamp,
};

/// Result of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryResult {
    /// Index of the entry.
    pub index: LogIndex,
    /// Log time after the entry.
    pub log_time: Timestamp,
    /// Revision of the state after the entry.
    pub rev: Rev,
    /// Outcomes of the commands, in the same order.
    pub outcomes: Vec<Outcome>,
    /// Pins that the commands created or changed for a client, in the same order. After an unpin, the
    /// pin that others keep. `None` for all other commands. A repeated command returns the current pin.
    pub pins: Vec<Option<Pin>>,
    /// Changed pins, in the order of the changes.
    pub changes: Vec<PinChange>,
    /// Pins that come from a backup or the trash.
    #[doc(hidden)]
    pub restored: Vec<PinSeq>,
    /// Whether the entry changed the members, the cluster ID or the epoch.
    pub members_changed: bool,
    /// Changed tables of records.
    pub changed_tables: BTreeSet<Table>,
    /// Changed records, in the order of the changes.
    pub changed_records: Vec<ChangedRow>,
    /// Events for operators, in the order of the changes.
    pub events: Vec<StateEvent>,
    /// Rolling hash of all writes and outcomes up to this entry. It is the same on every peer. 0 if
    /// the hash has not started yet.
    pub hash: u64,
}

/// Creation, change or removal of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinChange {
    /// Number of the pin.
    pub seq: PinSeq,
    /// Revision of the state after the change.
    pub rev: Rev,
    /// Whether only the allocations have changed.
    pub is_move: bool,
}

/// Reason why a command has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandError {
    /// The store failed. The peer must stop.
    Store(StoreError),
    /// The pin has changed since the decision. Contains its current revision, or `None` without a
    /// live pin.
    Conflict(Option<Rev>),
    /// The state does not permit the command.
    Rejected(Rejection),
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Rejection> for CommandError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// Applies the entry at `index` in the transaction of the caller.
///
/// # Errors
/// Returns an error if the store fails, or if the entry requires a newer version of this program.
/// The caller must then drop the transaction and stop the peer.
pub fn apply(
    tx: &mut dyn StateTx,
    index: LogIndex,
    entry: &CommandBatch,
) -> Result<EntryResult, StoreError> {
    let mut header = StateHeader::load(tx)?;
    if index <= header.index {
        return Err(StoreError(format!(
            "log entry {index} rejected: the state already contains entry {}",
            header.index
        )));
    }
    header.index = index;
    let earlier = header.log_time;
    header.log_time = if is_injected(Mutation::LogTimeNotMonotonic) {
        entry.time
    } else {
        header.log_time.max(entry.time)
    };
    let mut run = EntryRun {
        members: MemberTable::load(tx)?,
        tx: HashingTx::new(tx, header.hash),
        header,
        sessions: Sessions::default(),
        written: None,
        changes: Vec::new(),
        members_changed: false,
        effects: Effects::default(),
        events: Vec::new(),
    };
    run.record_ended_pauses(earlier);
    let mut outcomes = Vec::with_capacity(entry.commands.len());
    let mut pins = Vec::with_capacity(entry.commands.len());
    for command in &entry.commands {
        outcomes.push(run.apply_command(command)?);
        pins.push(run.written.take());
    }
    run.events.extend(run.effects.records.events());
    let members = &run.members;
    run.sessions
        .save(&mut run.tx, |peer| members.number(peer).is_some())?;
    let (hash, tx) = run.tx.finish();
    let hash = if run.header.is_hash_pending { 0 } else { hash };
    run.header.hash = hash;
    run.header.save(tx)?;
    Ok(EntryResult {
        index,
        log_time: run.header.log_time,
        rev: run.header.rev,
        outcomes,
        pins,
        changes: run.changes,
        restored: run.effects.restored,
        members_changed: run.members_changed,
        changed_tables: run
            .effects
            .records
            .rows
            .iter()
            .map(|row| row.table)
            .collect(),
        changed_records: run.effects.records.rows,
        events: run.events,
        hash,
    })
}

struct EntryRun<'a> {
    tx: HashingTx<'a>,
    header: StateHeader,
    members: MemberTable,
    sessions: Sessions,
    /// Pin of the current command.
    written: Option<Pin>,
    changes: Vec<PinChange>,
    members_changed: bool,
    effects: Effects,
    events: Vec<StateEvent>,
}

impl EntryRun<'_> {
    /// Reports maintenance and pauses of the repair that ended since the previous entry.
    fn record_ended_pauses(&mut self, earlier: Timestamp) {
        let (members, header) = (&self.members, &self.header);
        if ends_between(members, header, earlier, header.log_time) {
            let before = ClusterView::new(members, header, earlier);
            self.events.extend(before.events_until(&self.view()));
        }
    }

    fn view(&self) -> ClusterView {
        ClusterView::new(&self.members, &self.header, self.header.log_time)
    }

    fn apply_command(&mut self, command: &SessionCommand) -> Result<Outcome, StoreError> {
        let outcome = match self.check_and_execute(command) {
            Ok(outcome) => outcome,
            Err(CommandError::Conflict(current)) => Outcome::Conflict { current },
            Err(CommandError::Rejected(rejection)) => Outcome::Rejected(rejection),
            Err(CommandError::Store(error)) => return Err(error),
        };
        if !matches!(outcome, Outcome::Applied { .. } | Outcome::AlreadyAt { .. }) {
            self.written = None;
        }
        self.tx.add_bytes(&outcome_digest(&outcome));
        Ok(outcome)
    }

    /// Executes a command unless the session has already applied it.
    ///
    /// The state hash covers the outcomes. A different order of the checks could return another
    /// rejection, and the state would differ from that of members with an older version.
    fn check_and_execute(&mut self, command: &SessionCommand) -> Result<Outcome, CommandError> {
        let SessionCommand { session, command } = command;
        self.check_feature_level(command)?;
        let (command, remover) = match command {
            Command::Removal(remover, inner) => (&**inner, Some(remover)),
            command => (command, None),
        };
        self.check_origin(session, command)?;
        if let Some(rev) = self.sessions.check(&self.tx, session)? {
            self.report_pin(command)?;
            return Ok(Outcome::AlreadyAt { rev });
        }
        let rev = self.header.rev.next();
        let before = changes_view(command).then(|| self.view());
        self.context(rev).prepare_removal(command, remover);
        let mut changed = self.execute(command, rev)?;
        self.context(rev).follow_pins()?;
        if !self.effects.changed.is_empty()
            || matches!(command, Command::Claim(_) | Command::Tenant(..))
        {
            self.report_pin(command)?;
        }
        changed.append(&mut self.effects.changed);
        if let Some(before) = before {
            self.events.extend(before.events_until(&self.view()));
        }
        self.header.rev = rev;
        self.sessions.record(session, rev);
        self.changes.extend(changed.into_iter().map(|seq| {
            let is_move = match command {
                Command::SetAllocations { seq: moved, .. }
                | Command::AddCopies { seq: moved, .. } => *moved == seq,
                _ => false,
            };
            PinChange { seq, rev, is_move }
        }));
        Ok(Outcome::Applied { rev })
    }

    /// Reads the pin that the client of a command receives.
    fn report_pin(&mut self, command: &Command) -> Result<(), StoreError> {
        let cid = command.reported_cid();
        let current = cid.map(|cid| query::pin_by_cid(&self.tx, cid));
        self.written = current.transpose()?.flatten();
        Ok(())
    }

    fn context(&mut self, rev: Rev) -> CommandContext<'_> {
        CommandContext {
            log_time: self.header.log_time,
            tx: &mut self.tx,
            header: &mut self.header,
            members: &mut self.members,
            rev,
            events: &mut self.events,
            written: &mut self.written,
            effects: &mut self.effects,
        }
    }

    /// Raises the feature level. With that of claims, existing owners get theirs.
    fn raise_level(&mut self, level: u32, rev: Rev) -> Result<(), CommandError> {
        let before = self.header.feature_level;
        self.header.raise_level(level)?;
        if before < LEVEL_CLAIMS && level >= LEVEL_CLAIMS {
            self.header.adoption = (self.header.live_pins > 0).then_some(rev);
            self.context(rev).adopt_records()?;
        }
        Ok(())
    }

    fn check_feature_level(&self, command: &Command) -> Result<(), Rejection> {
        let (current, required) = (self.header.feature_level, command.feature_level());
        if required > current {
            return Err(Rejection::FeatureLevel { current, required });
        }
        Ok(())
    }

    /// Checks that the origin of a command is a member in its current incarnation.
    fn check_origin(&self, session: &Session, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Init { .. } | Command::ConvertedInit(..) => return Ok(()),
            _ if self.header.cluster.is_none() => return Err(Rejection::NotInitialized),
            // The first member adds itself. If it added another peer first, it could never become a
            // member.
            Command::AddMember { peer, .. }
                if self.members.len() == 0 && *peer == session.origin =>
            {
                return Ok(());
            }
            _ => {}
        }
        match self.members.incarnation(&session.origin) {
            Some(current) if current == session.incarnation => Ok(()),
            Some(_) => Err(Rejection::StaleBoot),
            None => Err(Rejection::NotAMember(session.origin.clone())),
        }
    }

    /// Executes a command as revision `rev`. Returns the changed pins that are not in
    /// [`Effects::changed`].
    #[expect(clippy::too_many_lines, reason = "one arm per command")]
    fn execute(&mut self, command: &Command, rev: Rev) -> Result<Vec<PinSeq>, CommandError> {
        let log_time = self.header.log_time;
        let mut context = self.context(rev);
        match command {
            Command::Pin {
                spec,
                allocations,
                if_rev,
            } => return context.pin(spec, allocations, *if_rev),
            Command::Unpin { cid } => return context.unpin(cid),
            Command::SetAllocations {
                seq,
                if_rev,
                allocations,
                confirmed_holders,
            } => return context.set_allocations(*seq, *if_rev, allocations, confirmed_holders),
            Command::AddCopies { seq, if_rev, peers } => {
                return context.add_copies(*seq, *if_rev, peers);
            }
            Command::RemoveExpired { seq, if_rev } => return context.expire(*seq, *if_rev),
            Command::AddRequest {
                id,
                spec,
                allocations,
                if_rev,
                replaces,
            } => return context.add_request(*id, spec, allocations, *if_rev, *replaces),
            Command::RemoveRequest { id } => return context.remove_request(*id),
            Command::ReportRemoved { peer, as_of, seqs } => {
                context.report_removed(peer, *as_of, seqs)?;
                return Ok(Vec::new());
            }
            Command::CleanUpMember { member } => {
                context.clean_up_member(*member)?;
                return Ok(Vec::new());
            }
            Command::RecordSizes { sizes } => {
                context.record_sizes(sizes)?;
                return Ok(Vec::new());
            }
            Command::RecordCopies { as_of, seqs } => {
                context.record_copies(*as_of, seqs)?;
                return Ok(Vec::new());
            }
            Command::RemoveExpiredPins { pins } => return context.expire_all(pins),
            Command::RestorePin {
                spec,
                allocations,
                if_rev,
                submitted_at,
                requests,
            } => {
                context.log_time = log_time.min(*submitted_at);
                let changed = context.replace_pin(spec, allocations, *if_rev, requests)?;
                let seq = rows::seq_of_cid(context.tx, &spec.cid)?;
                context.effects.restored.extend(seq);
                return Ok(changed);
            }
            Command::SetBalance { on } => {
                let since = self.header.balance_since.unwrap_or(log_time);
                self.header.balance_since = on.then_some(since);
                return Ok(Vec::new());
            }
            Command::ChangeRecord(_)
            | Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::SetSite { .. }
            | Command::ChangeName { .. }
            | Command::SetDenied { .. } => {
                if let Some(change) = command.record_change() {
                    context.change_record(&change)?;
                }
                return Ok(Vec::new());
            }
            Command::Claim(command) => {
                context.run_claim_command(command)?;
                return Ok(Vec::new());
            }
            Command::Tenant(tenant, action) => {
                context.act_for_tenant(tenant, action)?;
                return Ok(Vec::new());
            }
            Command::Removal(..) => {
                return Err(Rejection::LimitExceeded("nested removal".into()).into());
            }
            Command::Init { cluster, epoch } => self.header.init(*cluster, *epoch)?,
            Command::ConvertedInit(cluster, epoch) => {
                self.header.init(*cluster, *epoch)?;
                self.header.is_hash_pending = true;
            }
            Command::RaiseEpoch { epoch } => self.header.raise_epoch(*epoch)?,
            Command::RaiseFeatureLevel { level } => self.raise_level(*level, rev)?,
            Command::AddMember {
                peer,
                incarnation,
                name,
                labels,
            } => {
                let info = MemberInfo { name, labels };
                self.members
                    .add(&mut self.tx, &mut self.header, peer, *incarnation, info)?;
            }
            Command::UpdateMember { peer, name, labels } => {
                let info = MemberInfo { name, labels };
                self.members.update_member(&mut self.tx, peer, info)?;
            }
            Command::RemoveMember { peer, force } => {
                self.members.remove(&mut self.tx, peer, *force, log_time)?;
                self.sessions.remove_peer(&mut self.tx, peer)?;
            }
            Command::SetDraining { peer, on } => {
                self.members
                    .edit(&mut self.tx, peer, |row| row.set_draining(*on))?;
            }
            Command::SetMaintenance { peer, maintenance } => {
                let removing = *maintenance == Some(Maintenance::Removing);
                self.members.edit(&mut self.tx, peer, |row| {
                    row.set_draining(removing);
                    row.maintenance = maintenance.filter(|_| !removing);
                })?;
            }
            Command::SetRepairPause {
                until,
                ignore_guard,
            } => {
                self.header.repair_paused_until = *until;
                if *ignore_guard {
                    self.members.ignore_down_members(&mut self.tx)?;
                }
            }
            Command::MarkDown { peer } => self.members.edit(&mut self.tx, peer, |row| {
                row.down_since.get_or_insert(log_time);
            })?,
            Command::MarkUp { peer } => {
                self.members.edit(&mut self.tx, peer, |row| {
                    row.down_since = None;
                    row.ignored_by_guard = false;
                })?;
            }
        }
        self.members_changed = true;
        Ok(Vec::new())
    }
}
