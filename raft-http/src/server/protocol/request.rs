//! Reads the parts of a request, within limits. Each failure is a [`Problem`] that names the cause.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, Request};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::budget::{Budget, Counted};
use super::response::JSON;
use crate::wire::{Code, MAX_BODY_BYTES, PROPOSAL_HEADER, Problem};

/// How long a client may take to send a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for arrays and objects inside each other.
const MAX_NESTING: usize = 100;

pub(crate) fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Invalid, detail)
}

/// Returns the value of a header, if the request has it.
pub(crate) fn header<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(HeaderName::from_static(name)).iter();
    match (values.next().map(|value| value.to_str()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(value)), None) => Ok(Some(value)),
        _ => Err(invalid(format_args!(
            "the header {name} must appear once, and be ASCII"
        ))),
    }
}

/// Returns the content type without its parameters, or an empty text.
pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.split(';').next())
        .unwrap_or_default()
        .trim()
}

/// Returns whether the client asks for server-sent events.
pub(crate) fn wants_events(headers: &HeaderMap) -> bool {
    headers
        .get_all(ACCEPT)
        .iter()
        .flat_map(|value| value.to_str())
        .any(|types| types.to_ascii_lowercase().contains("text/event-stream"))
}

/// Returns the proposal that a request is about, as the client wrote it.
pub(crate) fn proposal_id(request: &Request) -> Option<String> {
    let in_header = request
        .headers()
        .get(PROPOSAL_HEADER)
        .and_then(|id| id.to_str().ok());
    in_header
        .or(request.uri().path().strip_prefix("/v1/proposals/"))
        .map(str::to_owned)
}

/// The parameters of the query string. `T` should deny unknown fields, so that a misspelt `dry_run` changes nothing.
pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let query = axum::extract::Query::try_from_uri(&parts.uri).map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            invalid(format_args!("the query string is invalid: {cause}"))
        })?;
        Ok(Self(query.0))
    }
}

/// The parameters or the body of a route that has none.
#[derive(Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

/// The parameter `id` of a path.
pub(crate) struct Id(pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for Id {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        // A prefix of the application can have parameters too, which come first.
        let parameters = axum::extract::RawPathParams::from_request_parts(parts, state)
            .await
            .map_err(invalid)?;
        let id = parameters.iter().last().map_or("", |(_, id)| id);
        Ok(Self(id.to_owned()))
    }
}

/// A complete body. It counts towards the server's limit until it is dropped.
pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    /// Whether the content type is JSON. Otherwise, it is `application/octet-stream`, or the body is empty.
    pub(crate) is_json: bool,
    /// The headers of the request. The extractor `HeaderMap` would copy them.
    pub(crate) headers: HeaderMap,
    counted: Counted,
}

impl<S: AsRef<Budget> + Send + Sync> FromRequest<Arc<S>> for Body {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &Arc<S>) -> Result<Self, Problem> {
        let media_type = media_type(request.headers());
        let is_json = media_type.eq_ignore_ascii_case(JSON);
        let is_absent =
            !request.headers().contains_key(CONTENT_TYPE) && request.body().is_end_stream();

        // Web pages can send all other types to any address without the browser asking the server first.
        if !(is_json || is_absent || media_type.eq_ignore_ascii_case("application/octet-stream")) {
            let detail = "the Content-Type must be application/json (curl --json), or application/octet-stream";
            return Err(Problem::new(Code::UnsupportedMediaType, detail));
        }
        Self::receive(request, S::as_ref(state), is_json || is_absent).await
    }
}

/// Receives a body within the limits on its size, its time and the server's memory.
pub(crate) async fn receive(
    budget: &Budget,
    mut source: axum::body::Body,
) -> Result<(Bytes, Counted), Problem> {
    let mut bytes = Vec::new();
    let mut counted = Counted::default();
    let receiving = async {
        loop {
            let announced = source.size_hint().lower();
            if announced.saturating_add(bytes.len() as u64) > MAX_BODY_BYTES as u64 {
                let detail = format_args!("the body has more than {MAX_BODY_BYTES} bytes");
                return Err(Problem::new(Code::TooLarge, detail));
            }

            let Some(frame) = source.frame().await else {
                return Ok(());
            };
            let frame =
                frame.map_err(|error| invalid(format_args!("the body is incomplete: {error}")))?;
            let data = frame.into_data().unwrap_or_default();

            counted.grow_to(budget, bytes.len() + data.len())?;
            // The bytes are copied, because a command would otherwise keep the connection's whole buffer in memory.
            bytes.extend_from_slice(&data);
        }
    };

    let too_slow = |_| Problem::new(Code::RequestTimeout, "the body took more than 30 s");
    timeout(BODY_TIMEOUT, receiving).await.map_err(too_slow)??;
    bytes.shrink_to_fit();
    Ok((bytes.into(), counted))
}

impl Body {
    /// Receives a body whose content type the caller has checked.
    pub(crate) async fn receive(
        request: Request,
        budget: &Budget,
        is_json: bool,
    ) -> Result<Self, Problem> {
        let (parts, source) = request.into_parts();
        let encoding = parts.headers.get(CONTENT_ENCODING);
        if encoding.is_some_and(|encoding| encoding != "identity") {
            return Err(Problem::new(
                Code::UnsupportedMediaType,
                "the body must not be compressed",
            ));
        }

        let (bytes, counted) = receive(budget, source).await?;
        Ok(Self {
            bytes,
            is_json,
            headers: parts.headers,
            counted,
        })
    }

    /// Frees the body, and counts the `bytes` that were made of it in its place.
    pub(crate) fn replace_with(self, budget: &Budget, bytes: usize) -> Result<Counted, Problem> {
        let mut counted = self.counted;
        counted.grow_to(budget, bytes)?;
        Ok(counted)
    }

    /// Counts the `bytes` that were made of the body, in addition to the body itself.
    pub(crate) fn count_also(&mut self, budget: &Budget, bytes: usize) -> Result<(), Problem> {
        self.counted.grow_to(budget, self.bytes.len() + bytes)
    }

    /// Parses the body as JSON.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse(check_nesting(self.text()?)?)
    }

    /// Returns the text of a body that claims to be JSON.
    pub(crate) fn text(&self) -> Result<&str, Problem> {
        if !self.is_json {
            return Err(Problem::new(
                Code::UnsupportedMediaType,
                "the Content-Type must be application/json",
            ));
        }

        // Some Windows programs begin UTF-8 with a byte order mark. Only malformed text is copied.
        match encoding_rs::UTF_8.decode_with_bom_removal(&self.bytes) {
            (Cow::Borrowed(text), false) => Ok(text),
            _ => Err(invalid("the body is invalid: it is not UTF-8")),
        }
    }
}

/// Parses the text of a body, without [`check_nesting`].
pub(crate) fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Problem> {
    serde_json::from_str(json)
        .map_err(|error| invalid(format_args!("the body is invalid: {error}")))
}

pub(crate) fn check_nesting(json: &str) -> Result<&str, Problem> {
    if is_too_deep(json) {
        return Err(invalid(format_args!(
            "the JSON is nested more than {MAX_NESTING} levels deep"
        )));
    }
    Ok(json)
}

/// serde_json does not limit the nesting of JSON that it keeps as text.
fn is_too_deep(json: &str) -> bool {
    let mut depth = 0_usize;
    let mut is_in_string = false;

    // Strings are most of a large body, and `split` skips them several bytes at a time.
    for part in json.split('"') {
        if is_in_string {
            let backslashes = part.bytes().rev().take_while(|byte| *byte == b'\\');
            is_in_string = backslashes.count() % 2 == 1;
            continue;
        }

        for byte in part.bytes() {
            match byte {
                b'[' | b'{' if depth == MAX_NESTING => return true,
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        is_in_string = true;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_brackets_outside_of_strings_count_as_nesting() {
        let limit = "[".repeat(MAX_NESTING);
        for string in [
            r#""""#,
            r#""[{""#,
            r#""]}""#,
            r#""\"[""#,
            r#""\\""#,
            r#""\\\"[""#,
        ] {
            assert!(!is_too_deep(&format!("{limit}{string}]")), "{string}");
            assert!(is_too_deep(&format!("{limit}{string},[]")), "{string}");
        }
    }
}
