//! The checks of the messages of comparisons in the fuzz target `manage`.

use std::fmt::Debug;

use raft_core::LogIndex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::group::ReplicaStatus;
use crate::group::view::messages::replica_status::{decode, encode};
use crate::group::view::messages::{COMPARISON_TAG, DIGEST_WITHOUT_VOTE_TAG};

/// Returns whether `data` is a replica's status or digest. Panics if it does not survive a round trip.
pub(crate) fn check_comparison_message(data: &[u8]) -> bool {
    check::<ReplicaStatus>(COMPARISON_TAG, data)
        || check::<(LogIndex, u128, bool)>(DIGEST_WITHOUT_VOTE_TAG, data)
}

fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(tag: [u8; 2], data: &[u8]) -> bool {
    let Some(message) = decode::<T>(tag, data) else {
        return false;
    };
    let encoded = encode(tag, &message);
    assert_eq!(decode(tag, &encoded), Some(message));
    true
}
