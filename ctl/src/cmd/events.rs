//! `events`: shows what happened in the cluster.

use std::collections::BTreeMap;

use console::measure_text_width;
use futures::TryStreamExt;
use ipfs_cluster_protocol::{
    api::{event::Event, query::Query, time::Time},
    event::EventCategory,
    id::PeerId,
    time::{Timestamp, millis},
};
use serde::Serialize;

use super::{
    CommandContext,
    flags::parse_duration,
    peer_names::{members, resolve_peer},
};
use crate::{
    exit::CommandError,
    output::{self, Encoding, Text, format_time, table::printable, units, wrap},
};

/// Types without `--type` and `--cid`.
const DEFAULT_TYPES: &str = "peer,repair,record,problem";
/// Default types for peers before version 0.4.0.
const FORMER_TYPES: &str = "peer,repair,problem";

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Show events since this time: a duration such as 1h or 7d, a time in UTC, or a log index
    #[arg(long, value_name = "TIME", default_value = "1h")]
    since: String,
    /// Wait for new events
    #[arg(long)]
    follow: bool,
    /// Only show these types, separated by commas: pin, peer, repair, record, problem
    /// [default: all except pin]
    #[arg(
        long = "type",
        value_name = "TYPES",
        default_value = "",
        hide_default_value = true
    )]
    types: String,
    /// Only show events of the peer with this name or ID
    #[arg(long)]
    peer: Option<String>,
    /// Only show events of this pin
    #[arg(long)]
    cid: Option<String>,
}

/// First event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    Index(u64),
    Time(Time),
}

impl CommandContext {
    pub(super) async fn events(&self, args: &EventsArgs) -> Result<(), CommandError> {
        let start = parse_start(&args.since, units::now())?;
        let query = self.event_query(args, start, DEFAULT_TYPES).await?;
        let mut stream = match self.client.events(&query).await {
            Err(error) if error.status() == 400 && args.types.is_empty() => {
                let query = self.event_query(args, start, FORMER_TYPES).await?;
                self.client.events(&query).await?
            }
            stream => stream?,
        };
        if let Start::Time(time) = start
            && stream.complete_from > time
        {
            let from = format_time(stream.complete_from);
            eprintln!("the peer has no events before {from} UTC");
        }
        let is_text = self.encoding == Encoding::Text;
        // Without the names, the lines contain the peer IDs.
        let peers = match is_text {
            true => members(&self.client).await.unwrap_or_default(),
            false => Vec::new(),
        };
        let lines = EventLines::new(
            peers.into_iter().map(|peer| (peer.id, peer.name)),
            self.encoding.table_width(),
        );
        if is_text {
            output::write(&lines.heading())?;
        }
        let mut last = None;
        while let Some(event) = stream.events.try_next().await? {
            last = Some(event.index);
            let line = lines.line(&event);
            self.encoding.print(&PrintedEvent { event, line })?;
        }
        match (args.follow, last) {
            (false, _) => Ok(()),
            (true, None) => Err(stopped()),
            (true, Some(index)) => Err(stopped().with_hint(format!(
                "continue at another peer: `ipfs-cluster-ctl --host OTHER events --follow --since {index}`"
            ))),
        }
    }

    async fn event_query(
        &self,
        args: &EventsArgs,
        start: Start,
        default_types: &str,
    ) -> Result<Query, CommandError> {
        let mut query = Query::default();
        match start {
            Start::Index(index) => query.push("since", index),
            Start::Time(time) => query.push("since", time),
        }
        let types = match (args.types.as_str(), &args.cid) {
            ("", None) => default_types,
            ("", Some(_)) => "pin,problem",
            (types, _) => types,
        };
        for name in types.split(',') {
            name.parse::<EventCategory>()
                .map_err(|e| CommandError::local("parsing type flag", e))?;
        }
        query.push("type", types);
        if args.follow {
            query.push("follow", true);
        }
        if let Some(peer) = &args.peer {
            query.push("peer", resolve_peer(&self.client, peer).await?);
        }
        if let Some(text) = &args.cid {
            query.push("cid", self.cid(text).await?);
        }
        Ok(query)
    }
}

fn stopped() -> CommandError {
    CommandError::local("reading events", "the peer stopped")
}

fn parse_start(text: &str, now: Timestamp) -> Result<Start, CommandError> {
    if let Ok(index) = text.parse() {
        return Ok(Start::Index(index));
    }
    // The output has times without the letters.
    let time = text.parse::<Time>();
    let time = time.or_else(|_| format!("{}Z", text.replacen(' ', "T", 1)).parse());
    if let Ok(time) = time {
        return Ok(Start::Time(time));
    }
    let ago = parse_duration("parsing since flag", text)?;
    let ms = millis(ago);
    Ok(Start::Time(Timestamp(now.0.saturating_sub(ms)).into()))
}

/// Event with its line in the text format.
#[derive(Serialize)]
struct PrintedEvent {
    #[serde(flatten)]
    event: Event,
    #[serde(skip)]
    line: String,
}

impl Text for PrintedEvent {
    fn text(&self) -> String {
        self.line.clone()
    }
}

/// Formats events as the lines of a table. The columns have fixed widths, because later events are
/// not known yet.
struct EventLines {
    names: BTreeMap<PeerId, String>,
    name_width: usize,
    /// Width of the terminal. A detail that exceeds it gets a line of its own.
    width: Option<usize>,
}

impl EventLines {
    fn new(peers: impl IntoIterator<Item = (PeerId, String)>, width: Option<usize>) -> Self {
        let named = peers.into_iter().filter(|(_, name)| !name.is_empty());
        let names: BTreeMap<_, _> = named.map(|(id, name)| (id, printable(&name))).collect();
        let longest = names.values().map(|name| name.chars().count()).max();
        Self {
            names,
            name_width: longest.unwrap_or_default().max(4),
            width,
        }
    }

    fn row(&self, time: &str, index: &str, event: &str, peer: &str, detail: &str) -> String {
        let width = self.name_width;
        let start = format!("{time:<19}  {index:<9}  {event:<15}  {peer:<width$}");
        let line = format!("{start}  {detail}");
        match self
            .width
            .filter(|width| measure_text_width(&line) > *width)
        {
            Some(width) => format!(
                "{}\n{}",
                start.trim_end(),
                wrap(&format!("  {detail}"), width)
            ),
            None => line + "\n",
        }
    }

    fn heading(&self) -> String {
        self.row("TIME (UTC)", "INDEX", "EVENT", "PEER", "DETAIL")
    }

    fn line(&self, event: &Event) -> String {
        let peer = event.peer.as_ref();
        let name = peer.map(|id| self.names.get(id).map_or(id.as_str(), String::as_str));
        let cid = event.cid.map(|cid| cid.to_string());
        let detail = Some(printable(&event.detail)).filter(|text| !text.is_empty());
        let details: Vec<String> = cid.into_iter().chain(detail).collect();
        let detail = match details.as_slice() {
            [] => "-".to_owned(),
            details => details.join(" "),
        };
        self.row(
            &format_time(event.time),
            &event.index.to_string(),
            event.event_type.as_str(),
            name.unwrap_or("-"),
            &detail,
        )
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::event::EventType;

    use super::*;

    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    #[test]
    fn start_is_index_time_or_duration() {
        let start = |text: &str| parse_start(text, Timestamp(7_200_000)).ok();
        let at = |ms| Some(Start::Time(Timestamp(ms).into()));
        assert_eq!(start("88230114"), Some(Start::Index(88_230_114)));
        assert_eq!(start("1h"), at(3_600_000));
        assert_eq!(start("7d"), at(0));
        assert_eq!(start("1970-01-01T00:00:02Z"), at(2000));
        assert_eq!(start("1970-01-01 00:00:02"), at(2000));
        assert_eq!(start("yesterday"), None);
    }

    #[test]
    fn lines_are_aligned_and_have_names() {
        let id: PeerId = PEER.parse().unwrap();
        let within = |width| EventLines::new([(id.clone(), "peer4".to_owned())], width);
        let lines = within(None);
        let mut event = Event {
            index: 88_201_733,
            time: Timestamp(1_766_000_000_000).into(),
            event_type: EventType::PeerDraining,
            peer: Some(id.clone()),
            cid: None,
            code: None,
            detail: String::new(),
        };
        let text = lines.heading() + &lines.line(&event);
        assert_eq!(
            text,
            "TIME (UTC)           INDEX      EVENT            PEER   DETAIL\n\
             2025-12-17 19:33:20  88201733   peer.draining    peer4  -\n"
        );
        event.detail = "the peer has left the cluster".to_owned();
        assert_eq!(lines.line(&event).lines().count(), 1);
        assert_eq!(
            within(Some(80)).line(&event),
            "2025-12-17 19:33:20  88201733   peer.draining    peer4\n  the peer has left the cluster\n"
        );
    }
}
