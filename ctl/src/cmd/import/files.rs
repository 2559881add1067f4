//! Lists the entries of files, and notices missing pages.

use std::{
    collections::{BTreeMap, HashSet},
    path::Path,
};

use futures::TryFutureExt;
use ipfs_cluster_ctl::client::Client;
use ipfs_cluster_protocol::units::format_count;
use tokio::sync::{mpsc, oneshot};

use super::{account::Account, intake::Intake, lists::Lists, records::compare_backup};
use crate::{
    cmd::list::{Ended, ExportPage, ListError, Unread, read_export},
    exit::CommandError,
    output::units::counted,
};

/// Maximum number of entries that wait for the cluster.
const WAITING_ENTRIES_MAX: usize = 1000;

/// Lists the entries of all files.
pub(super) async fn list_files(
    client: &Client,
    sources: &Lists,
    intake: &mut Intake<'_>,
) -> Result<(), CommandError> {
    let mut lists = PagedLists::default();
    let mut all_unread = Unread::default();
    for path in &sources.paths {
        let (name, before) = (path.display().to_string(), intake.listed);
        let (pages, unread) = list_file(sources, path, intake).await?;
        for note in unread.notes() {
            eprintln!("note: {}{note}", prefix(sources, path));
        }
        all_unread.merge(unread);
        if pages.is_empty() && intake.listed == before {
            intake.account.empty_sources.push(name.clone());
        }
        compare_backup(client, path, intake.listed - before, intake.account).await?;
        for page in pages {
            lists.add(&name, page);
        }
    }
    lists.add_gaps(intake.account);
    for (count, cids) in all_unread.other_cids() {
        intake
            .account
            .add_other_cids(count, &cids, sources.columns.is_some());
    }
    Ok(())
}

/// Returns the start of the messages about a file.
fn prefix(sources: &Lists, path: &Path) -> String {
    match sources.paths.len() {
        1 => String::new(),
        _ => format!("{}: ", path.display()),
    }
}

/// Starts a read. Unlike a task, its thread does not delay the exit of the program while it waits for standard input.
pub(super) fn on_thread<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, CommandError>> {
    let (finish, result) = oneshot::channel();
    // Sending fails if the command has ended.
    std::thread::spawn(move || drop(finish.send(read())));
    result.map_err(|_| ListError::Ended.into_error(""))
}

/// Lists the entries of a file.
pub(super) async fn list_file(
    sources: &Lists,
    path: &Path,
    intake: &mut Intake<'_>,
) -> Result<(Vec<ExportPage>, Unread), CommandError> {
    let (file, columns) = (sources.open(path)?, sources.columns.clone());
    let prefix = &prefix(sources, path);
    let (sender, mut entries) = mpsc::channel(WAITING_ENTRIES_MAX);
    let result = on_thread(move || {
        let mut sink = |number, entry| sender.blocking_send((number, entry)).map_err(|_| Ended);
        read_export(file, columns.as_ref(), &mut sink)
    });
    let mut chunk = Vec::new();
    while entries.recv_many(&mut chunk, WAITING_ENTRIES_MAX).await > 0 {
        for (_, entry) in &mut chunk {
            if let Err(invalid) = entry {
                invalid.message.insert_str(0, prefix);
            }
        }
        intake.take(chunk.drain(..)).await;
    }
    result.await?.map_err(|e| e.into_error(prefix))
}

/// Lists of services by the key of their rows, so that the pages of one service do not complete those
/// of another. The order of the files has no effect, because a shell sorts page 10 before page 2.
#[derive(Debug, Default)]
struct PagedLists(BTreeMap<String, PagedList>);

#[derive(Debug, Default)]
struct PagedList {
    /// Hashes of the different rows.
    rows: HashSet<u64>,
    /// Largest number of all rows that a page states, and the name of its file.
    total: (u64, String),
    /// Last file that refers to a further page.
    continued: Option<String>,
    has_last_page: bool,
}

impl PagedLists {
    fn add(&mut self, file: &str, page: ExportPage) {
        let list = self.0.entry(page.list).or_default();
        list.rows.extend(page.rows);
        if page.total > list.total.0 {
            list.total = (page.total, file.to_owned());
        }
        match page.has_next {
            true => list.continued = Some(file.to_owned()),
            false => list.has_last_page = true,
        }
    }

    fn add_gaps(self, account: &mut Account) {
        let next = "save all pages of the list, and import their files with one command";
        for list in self.0.into_values() {
            let (rows, (total, file)) = (list.rows.len() as u64, list.total);
            let has_pages = list.continued.is_some();
            if let unread @ 1.. = total.saturating_sub(rows) {
                let [total, rows] = [total, rows].map(format_count);
                let problem = format!("{file} counts {total} entries, but the pages have {rows}");
                account.add_gap(unread, problem, next);
            } else if let Some(file) = list.continued.filter(|_| !list.has_last_page) {
                account.add_gap(0, format!("{file} refers to a further page"), next);
            } else if total == 0 && has_pages {
                let rows = counted(rows, "entry");
                eprintln!(
                    "note: the pages state no total, so a missing page goes unnoticed; \
                     check that the service has {rows}"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = r#"{"id":"1","cid":"QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"}"#;
    /// Other row with the same CID.
    const B: &str = r#"{"id":"2","cid":"QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"}"#;

    /// Returns the gaps of files, which have their numbers as names.
    fn gaps(files: &[&str]) -> String {
        let (mut lists, mut account) = (PagedLists::default(), Account::default());
        for (number, text) in files.iter().enumerate() {
            let text = text.replace("$A", A).replace("$B", B);
            for page in read_export(text.as_bytes(), None, &mut |_, _| Ok(()))
                .unwrap()
                .0
            {
                lists.add(&number.to_string(), page);
            }
        }
        lists.add_gaps(&mut account);
        account.gaps.into_iter().map(|gap| gap.problem).collect()
    }

    #[test]
    fn count_above_the_different_rows_is_a_gap() {
        let (first, second) = (r#"{"count":2,"rows":[$A]}"#, r#"{"rows":[$B],"count":2}"#);
        for files in [
            &[first][..],
            &[first, first],
            &[first, "[$B]"],
            &[r#"{"data":{"fileList":[$A],"totalFiles":"2"}}"#],
            &[r#"{"items":[$A],"meta":{"total":2.0}}"#],
            &[r#"[{"count":2,"results":[{"requestid":"x","pin":$A}]}]"#],
        ] {
            assert_eq!(gaps(files), "0 counts 2 entries, but the pages have 1");
        }
        for files in [
            &[first, second][..],
            &[&format!("{first}\n{second}")],
            &[r#"{"count":0,"rows":[$A,$B]}"#],
            &[r#"[{"cid":"bafkqaaa","count":9,"stats":{"total":9}}]"#],
        ] {
            assert_eq!(gaps(files), "", "{files:?}");
        }
    }

    #[test]
    fn token_needs_a_last_page() {
        let first = r#"{"data":{"files":[$A],"next_page_token":"x"}}"#;
        for files in [
            &[first][..],
            &[first, r#"{"rows":[$B]}"#],
            &[r#"{"size":1,"cursor":"x","results":[$A]}"#],
            &[r#"{"items":[$A],"has_more":true}"#],
        ] {
            assert_eq!(gaps(files), "0 refers to a further page", "{files:?}");
        }
        for last in [
            r#"{"data":{"files":[$B],"next_page_token":null}}"#,
            r#"{"data":{"files":[]}}"#,
            r#"{"files":null,"next_page_token":""}"#,
        ] {
            assert_eq!(gaps(&[first, last]) + &gaps(&[last, first]), "", "{last}");
        }
    }
}
