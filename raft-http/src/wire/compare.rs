//! Comparisons of the replicas.

use std::collections::BTreeMap;

wire_types! {
    /// The body of `POST /v1/compare`.
    #[serde(deny_unknown_fields)]
    pub struct CompareReplicas {
        /// The id of the voter whose state is correct. All running members that differ from it rebuild their states.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub trust: Option<String>,
    }

    /// The result of comparing the replicas at one log entry.
    pub struct Comparison {
        /// The index of the entry after which the states were compared.
        pub index: u64,
        /// `equal`, `incomplete` (no difference, but not all voters were compared), `minority_differs` or `tie`.
        pub verdict: String,
        /// `false` if the state machine has no fingerprint, so that its state was not compared.
        pub covers_state: bool,
        /// All members, in the order of their ids.
        pub members: Vec<ComparedMember>,
        /// The result as text for people. It can contain names of parts, which come from the state.
        pub summary: String,
    }

    /// One member in a comparison.
    pub struct ComparedMember {
        /// The id of the member.
        pub id: String,
        /// Why the member was not compared, or `null` if it was.
        pub missing: Option<String>,
        /// Whether the member's state came from another node's snapshot, or from a log that its program could not fully
        /// read, and was not confirmed since. Such a member does not count in a comparison.
        pub is_copy: bool,
        /// Whether the member differs from a majority of the voters.
        pub is_in_minority: bool,
        /// The member's fingerprint of each part in which any members differ. The part `(responses)` covers all
        /// responses.
        pub parts: BTreeMap<String, PartHash>,
        /// The hash of the member's responses, if the verdict ignores them because a member has turned
        /// `compare_responses` off.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub ignored_responses: Option<PartHash>,
    }

    /// The fingerprint of one part of a state, such as a table or a field.
    #[derive(PartialEq, Eq)]
    pub struct PartHash {
        /// The number of rows.
        pub rows: u64,
        /// The hash of the rows, as 32 hexadecimal digits.
        pub hash: String,
    }
}
