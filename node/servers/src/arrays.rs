//! Returns lists as JSON arrays, for clients that cannot read one value per line.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_protocol::api::query::Query;

use crate::{
    frames,
    openapi::Operation,
    request::ApiRequest,
    response::{BoxError, JSON, Response},
};

/// Parameter that requests an array. Generated clients send no header `Accept`.
pub(crate) const PARAMETER: &str = "array";

/// Returns whether the client wants a list as an array. The handler does not see the parameter.
pub(crate) fn prepare(operation: &Operation, request: &mut ApiRequest) -> bool {
    // Some libraries name this type among others in each request.
    let is_wanted = request.query.get(PARAMETER) == "true"
        || request.headers.get(header::ACCEPT) == Some(&JSON);
    if !operation.is_list() {
        return false;
    }
    if request.query.get_all(PARAMETER).next().is_some() {
        let mut others = Query::default();
        for (key, value) in request.query.pairs().filter(|(key, _)| *key != PARAMETER) {
            others.push(key, value);
        }
        request.query = others;
        frames::mark_form(&mut request.headers);
    }
    if is_wanted && operation.is_upload() && request.query.get("stream-channels").is_empty() {
        request.query.set("stream-channels", "false");
    }
    is_wanted
}

/// Converts a response of lines. After an error, the array has no end.
pub(crate) fn of_lines(mut response: Response) -> Response {
    if !response.status().is_success() || !response.headers().contains_key(header::TRAILER) {
        return response;
    }
    *response.status_mut() = StatusCode::OK;
    response.map(|lines| {
        let items = stream::unfold(Some((lines, Commas::default())), async |state| {
            let (mut lines, mut commas) = state?;
            let end = Ok(Frame::data(Bytes::from_static(b"]\n")));
            Some(
                match lines.frame().await.map(|frame| frame.map(Frame::into_data)) {
                    Some(Ok(Ok(data))) => (
                        vec![Ok(Frame::data(commas.insert(&data)))],
                        Some((lines, commas)),
                    ),
                    Some(Ok(Err(last))) if frames::stream_error(last.trailers_ref()).is_some() => {
                        (vec![Ok(last)], None)
                    }
                    Some(Ok(Err(last))) => (vec![end, Ok(last)], None),
                    Some(Err(error)) => (vec![Err::<_, BoxError>(error)], None),
                    None => (vec![end], None),
                },
            )
        });
        let start = stream::iter([Ok(Frame::data(Bytes::from_static(b"[")))]);
        StreamBody::new(start.chain(items.flat_map(stream::iter))).boxed_unsync()
    })
}

/// Separates values that end with a newline.
#[derive(Default)]
struct Commas {
    has_value: bool,
    is_due: bool,
}

impl Commas {
    fn insert(&mut self, lines: &[u8]) -> Bytes {
        let mut items = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            if line != b"\n" {
                items.extend(std::mem::take(&mut self.is_due).then_some(b','));
                self.has_value = true;
            }
            items.extend_from_slice(line);
            self.is_due |= self.has_value && line.ends_with(b"\n");
        }
        items.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::streamed_lines;

    #[tokio::test]
    async fn only_complete_list_is_valid_json() {
        let large = "1".repeat(20_000);
        for (texts, expected) in [
            (vec![], "[]"),
            (
                vec![Ok("\n1\n\n2\n"), Ok(&*large), Ok("\n")],
                &*format!("[1,2,{large}]"),
            ),
            (vec![Ok("1\n"), Err("failed")], "[1"),
        ] {
            let texts = texts.into_iter().map(|text| {
                text.map(|text| text.to_owned().into())
                    .map_err(str::to_owned)
            });
            let response = of_lines(streamed_lines(stream::iter(Vec::from_iter(texts)).boxed()));
            let body = response.collect().await.unwrap().to_bytes();
            assert_eq!(String::from_utf8_lossy(&body).replace('\n', ""), expected);
        }
    }
}
