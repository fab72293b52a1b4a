//! Hides the differences between the versions of rusqlite.

/// Some methods return a `Result` only in later versions.
pub(crate) trait IntoResult {
    type Value;
    fn into_result(self) -> rusqlite::Result<Self::Value>;
}

impl<T> IntoResult for rusqlite::Result<T> {
    type Value = T;
    fn into_result(self) -> Self {
        self
    }
}

impl IntoResult for () {
    type Value = ();
    fn into_result(self) -> rusqlite::Result<()> {
        Ok(())
    }
}

impl IntoResult for i32 {
    type Value = Self;
    fn into_result(self) -> rusqlite::Result<Self> {
        Ok(self)
    }
}
