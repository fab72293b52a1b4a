//! Runs a test in a process of its own, because it changes or measures the whole process.

pub(crate) use test_support::process::{assert_passes, child_command, is_child};

/// Runs the body of the calling test in an actix system in a new process.
pub(crate) fn in_own_process(body: impl Future<Output = ()>) {
    if is_child() {
        actix::System::new().block_on(body);
    } else {
        assert_passes(&mut child_command());
    }
}
