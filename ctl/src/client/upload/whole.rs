//! Uploads all files in one request, from which the peer builds the DAG.

use std::{
    io,
    mem::{replace, take},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use futures::TryStreamExt;
use ipfs_cluster_protocol::{api::query::Query, id::Cid};
use tokio::io::{AsyncRead, ReadBuf};

use super::{
    Events, FileProblem, Source, UploadEvent, UploadGoal, UploadJob, UploadReport, lock,
    source::unreadable,
};
use crate::client::{Client, EntryContent, Error, ExactEntry};

/// Troubles of the files. The request itself only reports that its body has ended.
type Findings = Arc<Mutex<Vec<Result<(Source, FileProblem), Error>>>>;

/// Content that notes its errors and its changes.
struct Watched {
    content: Pin<Box<dyn AsyncRead + Send>>,
    name: String,
    /// File whose end has not been read yet.
    source: Option<Source>,
    /// Whether the file has changed between the listing and the first read.
    was_changed: Option<bool>,
    /// Whether the read fails if the upload may lack the listed file, or a part of it.
    must_stay: bool,
    findings: Findings,
}

fn watch(mut exact: ExactEntry, must_stay: bool, findings: &Findings) -> ExactEntry {
    exact.entry.content = match replace(&mut exact.entry.content, EntryContent::Directory) {
        EntryContent::File(content) => EntryContent::File(Box::pin(Watched {
            content,
            name: exact.entry.name.clone(),
            source: exact.source.take(),
            was_changed: None,
            must_stay,
            findings: findings.clone(),
        })),
        other => other,
    };
    exact
}

impl Watched {
    fn note(&self, finding: Result<(Source, FileProblem), Error>) {
        lock(&self.findings).push(finding);
    }

    fn check_at_end(&mut self) -> io::Result<()> {
        let Some(mut source) = self.source.take() else {
            return Ok(());
        };
        let change = match source.refresh()? {
            true => Some(FileProblem::Changing),
            false => (self.was_changed == Some(true)).then_some(FileProblem::Changed),
        };
        let Some(problem) = source.problem(change) else {
            return Ok(());
        };
        if self.must_stay && problem.makes_incomplete() {
            let text =
                "the file changed during the upload; save again, or leave it out with --ignore";
            return Err(io::Error::other(text));
        }
        self.note(Ok((source, problem)));
        Ok(())
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, space) = (self.get_mut(), out.remaining());
        if let (None, Some(source)) = (this.was_changed, &mut this.source) {
            // The read reports an error itself.
            this.was_changed = Some(source.refresh().unwrap_or(true));
        }
        let result = match ready!(this.content.as_mut().poll_read(context, out)) {
            Ok(()) if space > 0 && out.remaining() == space => this.check_at_end(),
            result => result,
        };
        Poll::Ready(result.inspect_err(|error| this.note(Err(unreadable(&this.name, error)))))
    }
}

impl Client {
    pub(super) async fn upload_whole(
        &self,
        mut job: UploadJob,
        events: &Events<'_>,
    ) -> Result<UploadReport, Error> {
        // An older peer would ignore the folder, and pin the content.
        if let UploadGoal::Folder(name, options) = &mut job.goal {
            self.folder(name).await?;
            for source in job.entries.iter().filter_map(|exact| exact.source.as_ref()) {
                if let Some(former) = lock(&events.disputes).former_cid(source) {
                    options.is_incomplete = true;
                    events.problem(source, FileProblem::Differs(former))?;
                }
            }
        }
        events.send(UploadEvent::Pinning {
            root: None,
            is_incomplete: job.goal.is_incomplete(),
        })?;
        // One request cannot mark its version as incomplete afterwards.
        let (must_stay, findings) = (job.is_folder(), Findings::default());
        let (bytes, query) = (job.bytes(), job.query());
        let entries = job.entries.into_iter();
        let entries = entries.map(|exact| watch(exact, must_stay, &findings));
        let root = self.send_whole(entries.collect(), query, events).await;
        for finding in take(&mut *lock(&findings)) {
            let (source, problem) = finding?;
            events.problem(&source, problem)?;
        }
        Ok(UploadReport {
            root: root?,
            read_bytes: bytes,
            sent_bytes: bytes,
            // The next upload reads all files if it follows another root, and still compares them.
            cache: job.cache,
        })
    }

    async fn send_whole(
        &self,
        entries: Vec<ExactEntry>,
        query: Query,
        events: &Events<'_>,
    ) -> Result<Cid, Error> {
        let (mut results, mut root) = (0, None);
        let mut lines = self.add_with_query(entries, query).await?;
        while let Some(line) = lines.try_next().await? {
            (root, results) = (line.cid.or(root), results + usize::from(line.cid.is_some()));
            match line.cid {
                Some(_) => events.result(results, line)?,
                None => events.send(UploadEvent::Progress(line.bytes))?,
            }
        }
        // An older peer behind a proxy reports no error.
        root.ok_or_else(|| Error::Decode("upload has no root".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn version_fails_unless_it_has_the_whole_listed_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        for (change, must_stay, expected) in [
            ("before", true, Some(FileProblem::Changed)),
            ("during", true, None),
            ("during", false, Some(FileProblem::Changing)),
            ("removed", false, None),
            ("rotated", true, None),
            ("rotated", false, Some(FileProblem::Replaced)),
        ] {
            fs::write(&path, "old").unwrap();
            let exact = ExactEntry::file("log", path.clone(), &fs::metadata(&path).unwrap());
            let findings = Findings::default();
            let EntryContent::File(mut file) = watch(exact, must_stay, &findings).entry.content
            else {
                panic!("no file");
            };
            match change {
                "during" | "removed" => drop(file.read_u8().await.unwrap()),
                "rotated" => fs::rename(&path, dir.path().join("log.1")).unwrap(),
                _ => {}
            }
            fs::write(&path, "longer").unwrap();
            if change == "removed" {
                fs::remove_file(&path).unwrap();
            }
            let read = file.read_to_end(&mut Vec::new()).await;
            assert_eq!(read.is_ok(), expected.is_some(), "{change}");
            let found = findings.lock().unwrap().pop().unwrap();
            assert_eq!(found.ok().map(|(_, problem)| problem), expected, "{change}");
        }
    }
}
