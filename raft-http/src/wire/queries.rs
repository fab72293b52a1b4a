//! Merged queries: a request with one query in each line, and a response with one outcome in each line.

use serde::{Deserialize, Serialize};

use super::{Answer, Problem};

/// The content type of the request and the response.
pub(crate) const JSON_LINES: &str = "application/x-ndjson";
pub(crate) const MAX_MERGED_QUERIES: usize = 256;

/// The outcome of one of the merged queries. It has either `result` or `error`.
#[derive(Serialize, Deserialize)]
pub(crate) struct QueryResult {
    /// The number of the query in its request, from 0.
    pub(crate) query: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) result: Option<Answer>,
    /// The error that the query would have had as a request of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<Problem>,
}

/// Turns JSON into one line. A [`Json`](super::Json) can contain line breaks, which are only white space.
pub(crate) fn into_line(mut json: Vec<u8>) -> Vec<u8> {
    for line_break in *b"\n\r" {
        // Searching is much faster than filtering.
        if json.contains(&line_break) {
            json.retain(|byte| *byte != line_break);
        }
    }
    json.push(b'\n');
    json
}
