//! The features and versions that a node supports. Nodes exchange them in the handshake, so that nodes running
//! different versions use only what both support.
//!
//! The abilities follow the nonce in the handshake's `extra` field. All numbers are big-endian. Later versions can
//! append fields. Nodes ignore unknown fields, and use default values for missing ones.

use bytes::{Buf, BufMut};

/// What a node supports, according to its latest handshake.
///
/// The default value has no features, so no node that announces it passes a handshake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Abilities {
    /// A set of bits, one for each feature. It must include [`REQUIRED`](Self::REQUIRED). Unknown bits are kept and have
    /// no effect.
    pub features: u64,
    /// The highest state machine version that the node's application supports.
    pub machine_version: u32,
    /// The longest command, in bytes, that the node accepts from a client or in an entry of the log.
    pub max_command_bytes: u64,
    /// The highest version of the library's rules for replicated data that the node supports. It must be at least
    /// [`MIN_LIBRARY_VERSION`](Self::MIN_LIBRARY_VERSION).
    pub library_version: u32,
    /// The CRC-32C of the cluster name in the node's settings, or 0 if no name is set.
    pub cluster_name_hash: u32,
    /// A Bloom filter of the variants of the program's command, or zeros if the node did not send one.
    pub(crate) variants: [u64; VARIANT_WORDS],
}

const VARIANT_WORDS: usize = 32;

/// Returns the bits of a name in the Bloom filter, as words and masks. With eight bits, a program with 50 variants seems
/// to have one in a million other names.
fn variant_bits(name: &str) -> impl Iterator<Item = (usize, u64)> {
    let mut hash = u64::from(crc32c::crc32c(name.as_bytes()));
    std::iter::repeat_with(move || {
        hash = hash.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((hash >> 59) as usize, 1 << ((hash >> 53) & 63))
    })
    .take(8)
}

impl Abilities {
    /// In [`features`](Self::features): the node understands entries of the log that switch the version of the state
    /// machine.
    pub const VERSION_SWITCH: u64 = 1 << 0;
    /// In [`features`](Self::features): the node reports how far it has applied the log, and understands the reports of
    /// its peers.
    pub const PROGRESS_REPORTS: u64 = 1 << 1;
    /// In [`features`](Self::features): as the leader, the node appends [forwarded](crate::Frame::Forward) proposals
    /// only in their sender's order.
    pub const ORDERED_FORWARDING: u64 = 1 << 2;
    /// In [`features`](Self::features): the node answers a peer that makes a report of the cluster.
    pub const REPORTS: u64 = 1 << 3;
    /// In [`features`](Self::features): the node compares its state with those of its peers.
    pub const COMPARISONS: u64 = 1 << 4;
    /// In [`features`](Self::features): the node replaces a disputed state only after an operator's decision, and
    /// understands digests that are no votes.
    pub const KEEPS_DISPUTED_STATE: u64 = 1 << 5;
    /// In [`features`](Self::features): if the node has missed the formation of its cluster, it accepts the cluster's
    /// id and first members from a peer.
    #[doc(hidden)]
    pub const LEARNS_FORMATION: u64 = 1 << 6;

    /// The features that every node has. A handshake that lacks one of them is refused with
    /// [`Refusal::PROGRAM_TOO_OLD`](crate::Refusal::PROGRAM_TOO_OLD). Nodes must still announce them, because their peers
    /// make the same check.
    pub const REQUIRED: u64 = Self::VERSION_SWITCH
        | Self::PROGRESS_REPORTS
        | Self::ORDERED_FORWARDING
        | Self::REPORTS
        | Self::COMPARISONS
        | Self::KEEPS_DISPUTED_STATE
        | Self::LEARNS_FORMATION;

    /// The lowest [`library_version`](Self::library_version) that passes a handshake. It excludes the releases that
    /// have the required features, but cannot run beside this one. The version that the cluster uses can be lower.
    pub const MIN_LIBRARY_VERSION: u32 = 4;

    /// Returns the least abilities that pass a handshake.
    pub(crate) fn required() -> Self {
        Self {
            features: Self::REQUIRED,
            library_version: Self::MIN_LIBRARY_VERSION,
            ..Self::default()
        }
    }

    /// Whether the node has all of `features`.
    #[must_use]
    pub fn has(&self, features: u64) -> bool {
        self.features & features == features
    }

    /// Sets [`cluster_name_hash`](Self::cluster_name_hash). An empty name means that the cluster has no name.
    #[doc(hidden)]
    pub fn set_cluster_name(&mut self, name: &str) {
        self.cluster_name_hash = crc32c::crc32c(name.as_bytes());
    }

    /// Records the variants of the program's command.
    #[doc(hidden)]
    pub fn set_variants(&mut self, names: &[&str]) {
        // A program without any variant must differ from one that sends no filter.
        for name in names.iter().chain(&[""]) {
            for (word, mask) in variant_bits(name) {
                self.variants[word] |= mask;
            }
        }
    }

    /// Whether the program's command certainly does not have this variant.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_variant(&self, name: &str) -> bool {
        variant_bits(name).any(|(word, mask)| self.variants[word] & mask == 0)
            && self.has_variants()
    }

    /// Whether both programs have the same variants, and support the same versions.
    #[doc(hidden)]
    #[must_use]
    pub fn has_same_program(&self, other: &Self) -> bool {
        self.variants == other.variants
            && self.machine_version == other.machine_version
            && self.library_version == other.library_version
    }

    /// Whether the node has sent the variants of its program's command.
    #[doc(hidden)]
    #[must_use]
    pub fn has_variants(&self) -> bool {
        self.variants != [0; VARIANT_WORDS]
    }

    /// Appends the encoded abilities to `extra`, the extensible last field of a handshake.
    pub(crate) fn encode(&self, extra: &mut Vec<u8>) {
        extra.put_u64(self.features);
        extra.put_u32(self.machine_version);
        extra.put_u64(self.max_command_bytes);

        if self.library_version > 0 || self.cluster_name_hash > 0 || self.has_variants() {
            extra.put_u32(self.library_version);
        }
        if self.cluster_name_hash > 0 || self.has_variants() {
            extra.put_u32(self.cluster_name_hash);
        }
        if self.has_variants() {
            for word in &self.variants {
                extra.put_u64(*word);
            }
        }
    }

    /// Decodes the abilities from a handshake's `extra` field. Missing fields get their default values.
    pub(crate) fn decode(mut extra: &[u8]) -> Self {
        let mut abilities = Self::default();
        let mut read = || {
            abilities.features = extra.try_get_u64()?;
            abilities.machine_version = extra.try_get_u32()?;
            abilities.max_command_bytes = extra.try_get_u64()?;
            abilities.library_version = extra.try_get_u32()?;
            abilities.cluster_name_hash = extra.try_get_u32()?;
            if extra.len() >= 8 * VARIANT_WORDS {
                abilities.variants = std::array::from_fn(|_| extra.get_u64());
            }
            Ok::<_, bytes::TryGetError>(())
        };

        // Reading stops early if the sender has omitted the last fields.
        let _ = read();
        abilities
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_can_be_added_at_the_end_only() {
        let all = Abilities {
            features: 0x0102_0304_0506_0708,
            machine_version: 0x090a_0b0c,
            max_command_bytes: 0x0d0e_0f10_1112_1314,
            library_version: 0x1516_1718,
            cluster_name_hash: 0x191a_1b1c,
            ..Abilities::default()
        };
        let mut extra = Vec::new();
        all.encode(&mut extra);
        assert_eq!(extra, (1..=0x1c).collect::<Vec<u8>>());
        assert_eq!(Abilities::decode(&extra), all);

        extra.extend(*b"of a later version");
        assert_eq!(Abilities::decode(&extra), all);

        let first = Abilities {
            features: all.features,
            ..Abilities::default()
        };
        assert_eq!(Abilities::decode(&extra[..8]), first);
        assert_eq!(Abilities::decode(&extra[..11]), first);
        assert_eq!(Abilities::decode(&[]), Abilities::default());
    }

    #[test]
    fn a_peer_learns_which_variants_are_missing() {
        let mut own = Abilities::default();
        assert!(!own.lacks_variant("Put"));

        let names: Vec<_> = (0..50).map(|n| format!("Variant{n}")).collect();
        own.set_variants(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let mut extra = Vec::new();
        own.encode(&mut extra);
        let received = Abilities::decode(&extra);
        assert!((0..5000).all(|n| received.lacks_variant(&format!("Variant{n}")) == (n >= 50)));

        // Every release must compute the same bits.
        let words: Vec<_> = variant_bits("Put").map(|(word, _)| word).collect();
        assert_eq!(words, [27, 11, 10, 24, 1, 0, 26, 19]);
    }

    #[test]
    fn has_requires_all_features() {
        let node = Abilities {
            features: 0b101,
            ..Abilities::default()
        };
        assert!(node.has(0b100) && node.has(0b101) && node.has(0));
        assert!(!node.has(0b110));
    }
}
