//! The detectors that report to `Integrity`.

pub(crate) mod compare;
pub(crate) mod conversion;
