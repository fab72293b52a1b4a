//! Typed values that are nested deeply, or that contain `Some(None)`.
