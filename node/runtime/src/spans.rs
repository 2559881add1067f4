//! Spans for OpenTelemetry, and the W3C trace context that connects the spans of several programs.
//!
//! Spans with the target [`TARGET`] cost almost nothing unless the program exports them. The
//! log never contains them. Requests to other programs and peers contain the context as
//! `traceparent` (<https://www.w3.org/TR/trace-context/>).
//!
//! **Architecture invariant:** only this module and `traces` of the peer use the types of OpenTelemetry.

use std::collections::HashMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::{Context, propagation::TextMapPropagator, trace::TraceContextExt};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Target of exported spans.
pub const TARGET: &str = "spans";
/// Name of the HTTP header, and of the key in messages between peers.
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Adds a span to the trace in the headers of a request. Must be called before the span is entered.
pub fn set_parent_from_headers(span: &Span, headers: &HeaderMap) {
    if !span.is_disabled() {
        set_parent_context(span, context_from_headers(headers));
    }
}

/// Adds a span to the trace in the message of another peer.
pub fn set_parent(span: &Span, traceparent: Option<&str>) {
    if let (false, Some(text)) = (span.is_disabled(), traceparent) {
        let carrier = HashMap::from([(TRACEPARENT.as_str().to_owned(), text.to_owned())]);
        set_parent_context(span, TraceContextPropagator::new().extract(&carrier));
    }
}

fn context_from_headers(headers: &HeaderMap) -> Context {
    let headers = HeaderExtractor(headers);
    TraceContextPropagator::new().extract_with_context(&Context::new(), &headers)
}

fn set_parent_context(span: &Span, context: Context) {
    if context.span().span_context().is_valid()
        && let Err(error) = span.set_parent(context)
    {
        tracing::debug!(%error, "failed to set parent of span");
    }
}

/// Returns the context of a span as `traceparent`, or `None` if the span is not exported.
pub fn traceparent(span: &Span) -> Option<String> {
    if span.is_disabled() {
        return None;
    }
    let mut carrier = HashMap::new();
    TraceContextPropagator::new().inject_context(&span.context(), &mut carrier);
    carrier.remove(TRACEPARENT.as_str())
}

/// Adds the context of a span to the headers of a request.
pub fn inject(span: &Span, headers: &mut HeaderMap) {
    let value = traceparent(span).and_then(|text| HeaderValue::try_from(text).ok());
    if let Some(value) = value {
        headers.insert(TRACEPARENT, value);
    }
}

/// Returns the trace ID of a request as 32 hex digits. `span` is the span of the request.
///
/// If the span is not exported, the ID comes from the headers.
pub fn trace_id(span: &Span, headers: &HeaderMap) -> Option<String> {
    if let Some(text) = traceparent(span) {
        return text.split('-').nth(1).map(str::to_owned);
    }
    let context = context_from_headers(headers);
    let context = context.span().span_context().clone();
    context.is_valid().then(|| context.trace_id().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_id_is_read_from_valid_header() {
        let id = "4bf92f3577b34da6a3ce929d0e0e4736";
        let read = |text: &str| {
            let headers = HeaderMap::from_iter([(TRACEPARENT, text.parse().unwrap())]);
            trace_id(&Span::none(), &headers)
        };
        let valid = format!("00-{id}-00f067aa0ba902b7-01");
        assert_eq!(read(&valid).as_deref(), Some(id));
        for invalid in [
            format!("ff-{id}-00f067aa0ba902b7-01"),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{id}-0000000000000000-01"),
            format!("00-{id}"),
        ] {
            assert_eq!(read(&invalid), None, "{invalid}");
        }
    }
}
