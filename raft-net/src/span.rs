//! Spans that do not appear in the output of the crate `log`.

use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Span, dispatcher};

/// Creates a span only if the program has a subscriber of `tracing`. Without one, `tracing` passes everything to the
/// crate `log`, which would show each new span as a line at the span's level.
pub fn optional_span(create: impl FnOnce() -> Span) -> Span {
    if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
        Span::none()
    } else {
        create()
    }
}
