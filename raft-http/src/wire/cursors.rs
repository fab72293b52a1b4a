//! The named cursors of a node.

wire_types! {
    /// The response of `GET /v1/node/cursors`.
    pub struct CursorList {
        /// The id of the node. Each node has its own cursors.
        pub node: String,
        /// The cursors, in the order of their names.
        pub cursors: Vec<CursorStatus>,
    }

    /// The position of a named subscriber, which a node keeps across restarts.
    pub struct CursorStatus {
        /// The name that the program has given the cursor.
        pub name: String,
        /// The index of the last entry that the subscriber has handled, or 0.
        pub index: u64,
        /// Whether a subscriber uses the cursor. Such a cursor cannot be deleted.
        pub is_in_use: bool,
    }

    /// The body of `POST /v1/node/forget-cursor`.
    #[serde(deny_unknown_fields)]
    pub struct ForgetCursor {
        /// The name of the cursor.
        pub name: String,
    }

    /// The response of `POST /v1/node/forget-cursor`.
    pub struct CursorForgotten {
        /// One sentence for people.
        pub summary: String,
    }
}
