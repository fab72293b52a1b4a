//! Compiles the Rust blocks of the first released manual: `docs/guide.md`, split by heading, and the migration pages.
//! The files include the lines that the manual hides, such as the enclosing functions.

macro_rules! pages {
    ($($page:ident)*) => {
        $(#[allow(clippy::all, clippy::unwrap_used, dead_code, unused_imports, unused_variables)]
        mod $page {
            include!(concat!("../6500476/pages/", stringify!($page), ".rs"));
        })*
    };
}

pages!(actors state_machines outcomes_and_sessions subscriptions membership from_openraft from_raft_lite from_riteraft);
