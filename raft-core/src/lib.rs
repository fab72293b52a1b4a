//! Raft as a state machine without I/O. The protocol gives several nodes the same log, in which acknowledged entries
//! survive crashes and the loss of any minority of the voters.
//!
//! The sources are *In Search of an Understandable Consensus Algorithm* (extended version), cited as "paper", and
//! Ongaro's dissertation, cited as "thesis".
//!
//! # How to use it
//!
//! A [`Raft`] is the protocol state of one node. It has one entry point, [`Raft::step`], which takes an [`Input`] and
//! returns [`Effect`]s. The caller carries out the effects in order. There is no clock (time is [`Input::Tick`]), no
//! disk ([`Effect::Persist`], answered by [`Input::Persisted`]), no network ([`Effect::Send`] and [`Input::Received`])
//! and no source of randomness except [`Config::seed`]. So the same inputs always have the same effects.
//!
//! ```
//! use std::collections::VecDeque;
//!
//! use raft_core::{Config, Effect, EntryKind, Input, NodeId, Raft, Recovered, Role};
//!
//! // A single node elects itself, and commits without others.
//! let mut raft = Raft::new(Config::new(NodeId(1), [NodeId(1)]), Recovered::default())?;
//! let mut happened = VecDeque::new();
//! let mut delivered = Vec::new();
//! while delivered.is_empty() {
//!     for effect in raft.step(happened.pop_front().unwrap_or(Input::Tick)) {
//!         match effect {
//!             Effect::Persist(persist) => {
//!                 // Write and sync it. Then send the messages from `persist.then.release()`, and report:
//!                 happened.push_back(Input::Persisted { through: persist.write });
//!             }
//!             Effect::RoleChanged { role: Role::Leader, .. } => {
//!                 happened.push_back(Input::Propose(vec!["hello".into()]));
//!             }
//!             Effect::Commit(commit) => {
//!                 let commands = commit.entries.iter().filter(|e| e.kind == EntryKind::Command);
//!                 delivered.extend(commands.map(|entry| entry.data.clone()));
//!             }
//!             other => println!("{other:?}"),
//!         }
//!     }
//! }
//! assert_eq!(delivered, ["hello"]);
//! # Ok::<(), raft_core::ConfigError>(())
//! ```
//!
//! # The protocol
//!
//! **Terms.** Time is divided into [`Term`]s, and each term has at most one leader (paper §5.1). Every message carries
//! the term of its sender. A node that sees a higher term than its own adopts it and becomes a follower. If a request
//! has a lower term, the node answers with its own term. `step` applies this rule to every message, before the code of
//! any role runs.
//!
//! **Elections.** A node is a [`Role::Follower`] as long as it hears from a leader. If it hears nothing for an election
//! timeout, it becomes a [`Role::PreCandidate`]. Each node draws a new random timeout every time, so that two nodes
//! rarely campaign at once (§5.2). The pre-candidate asks the other voters with [`PreVote`] whether they would vote for
//! it (thesis §9.6). This does not change their terms, so a node that was only disconnected cannot depose a leader that
//! the others still hear. If a majority would vote for it, the node becomes a [`Role::Candidate`]: it enters the next
//! term, votes for itself, and asks for votes with [`RequestVote`]. A node votes once in each term, for a candidate
//! whose last [`LogId`] is at least as high as its own (§5.4.1), and not while it hears from a leader (thesis §4.2.3).
//! With the votes of a majority, the candidate becomes the [`Role::Leader`].
//!
//! **The log.** Only the leader creates entries (§5.3). The id of an [`Entry`] is a [`LogId`]: its term and its index.
//! The leader writes the commands from an [`Input::Propose`] to its disk as one [`Persist`], and at the same time sends
//! them to the followers with [`AppendEntries`]. The message also contains `prev`, the id of the entry before the new
//! ones. If a follower's log contains `prev`, both logs are identical up to there (Log Matching). The follower then
//! removes entries that conflict with the new ones, and appends those that it lacks. When they are durable, it
//! acknowledges with [`AppendResponse`] up to where the logs match. A follower without `prev` rejects the message. Its
//! response contains a hint, which lets the leader skip all entries of a conflicting term at once.
//!
//! **Replication.** For the leader, each follower is in one of three states. In [`PeerState::Probe`], the leader looks
//! for the last common entry, and sends one message at a time until the follower accepts one. In
//! [`PeerState::Replicate`], it sends messages without waiting for responses, up to the limits in [`Config`]. In
//! [`PeerState::Snapshot`], the follower needs entries that the leader's log no longer contains. There is no timer that
//! sends messages again. Instead, the leader sends a [`Heartbeat`] regularly. If a follower answers two heartbeats and
//! acknowledges no entries in between, the leader asks with an empty `AppendEntries` which entries it has. The leader
//! uses [`Effect::Read`] to load entries that are no longer in memory.
//!
//! **Commitment.** An entry of the leader's own term is committed when a majority has it on disk, and with it all
//! entries before it (§5.4.2). The leader's own disk counts like any other. A new leader first appends an
//! [`EntryKind::Noop`], so that it can commit older entries at once (§8). Followers learn the commit index from the
//! next message of the leader, or from [`CommitAdvanced`] if there is nothing else to send. Each node returns entries
//! with [`Effect::Commit`] when they are committed *and* durable on this node.
//!
//! **Snapshots.** The caller reports a snapshot of the applied state with [`Input::SnapshotTaken`]. The entries that it
//! covers are then removed from the log, except for a margin, and for those that reachable followers still need (§7). A
//! follower that needs removed entries receives the snapshot with an [`InstallSnapshot`]. The caller transfers the file
//! in its own way. When the file is durable on the follower, it replaces the follower's log in one write, unless this
//! log already contains everything that the snapshot covers. [`Effect::Restore`] then replaces the state.
//!
//! **Membership.** A [`Configuration`](membership::Configuration) determines who votes and who receives the log. It is
//! a log entry like others. A node uses the last one in its log, committed or not, and returns to the previous one if
//! that entry is removed (§6). A change of one voter takes one entry. Any other change goes through a joint
//! configuration, in which both the old and the new voters must agree ([`quorum`]). The leader leaves the joint
//! configuration as soon as it is committed. There is only one change at a time, and none before the leader has
//! committed an entry of its own term.
//!
//! Learners receive the log and do not vote. A learner that has joined
//! ([`MemberChange::Join`](membership::MemberChange::Join)) can become a voter when it is up to date: it receives the
//! log in rounds, and the last round must take less than an election timeout (thesis §4.2.1). The leader promotes
//! learners when this lets the cluster tolerate more failures: two at once if the number of voters is odd, one if it is
//! even, or one in place of a failed voter, which becomes a learner.
//!
//! The log of a node can lack the latest configuration. So a node also votes for candidates that are not members
//! according to its own log. A removed node receives the log until it knows of its removal. A leader that is removed
//! continues until the removal is committed, but does not count itself. A configuration also contains what nodes need
//! to know about each other, above all their addresses ([`Member`](membership::Member)), and the highest id so far, so
//! that no id is assigned twice ([`next_id`](membership::Configuration::next_id)).
//!
//! **Reads.** [`Input::ReadIndex`] asks, on any node, up to which index the state must be applied before a linearizable
//! read can be answered. The leader notes its commit index, after it has committed an entry of its own term. A round of
//! heartbeats then confirms that it was still the leader when the read arrived (thesis §6.4). Reads that arrive during
//! a round share the next one. A follower asks its leader with [`ReadIndex`]. If [`Config::lease_drift_ticks`] is set,
//! the leader can answer without a round while it has a lease: a node that has answered a heartbeat does not help to
//! elect another leader for an election timeout (§6.4.1).
//!
//! **Leadership transfer.** After [`Input::TransferLeadership`], the leader waits until the other voter is up to date,
//! and then tells it with [`TimeoutNow`] to campaign at once (thesis §3.10). During a transfer, the leader accepts
//! neither commands nor reads. A transfer ends after an election timeout at the latest. The leader also transfers its
//! leadership by itself, to a voter with a higher [priority](membership::Configuration::priorities). Voters with a
//! lower priority wait longer before they campaign.
//!
//! **Stepping down.** A leader that receives a higher term becomes a follower. It also steps down when it has not heard
//! from a majority for an election timeout (check-quorum, thesis §6.2): it could not commit anything, and clients
//! should look for another leader. The same applies when its own disk has not finished a write for that long.
//! Otherwise, its heartbeats would prevent the election of a node that can write. If the caller knows that the leader's
//! process has ended ([`Input::PeerGone`]), a follower campaigns without waiting for its election timeout.
//!
//! **Restart.** The term, the vote, the log and the snapshot are on disk ([`Recovered`]). A node learns everything else
//! again. It restarts as a follower, and at first knows only that the entries that it had applied are committed. It
//! returns later entries when it learns that they are committed, too.
//!
//! # Durable before sent
//!
//! A vote or an acknowledgement must not be sent before the data that it refers to is on disk. Otherwise, a crash could
//! make it false. The types ensure this. Such messages are [`DurableMessage`]s. They are only available inside
//! [`Persist::then`], and only [`WithheldMessages::release`], which the storage calls after the sync, returns them. An
//! [`OpenMessage`] does not depend on the disk and can be sent at once.
//!
//! Several writes can be in progress, and are completed in order. The storage reports the [`WriteId`] of the last
//! durable write, and not a log index: an entry can be written, removed and written again, and the confirmation of the
//! first write must not count for the second.
//!
//! # Differences from the paper
//!
//! - *Messages instead of RPCs.* Responses can arrive late, twice, out of order or never, and are recognised by their
//!   content. A late response can cause an unnecessary message, but never lowers a match index.
//! - *A heartbeat is a separate message type*, not an empty `AppendEntries`. Its response needs no disk write and
//!   is sent at once. So a slow disk is not mistaken for a failed node.
//! - *A leader replicates while its own disk writes* (thesis §10.2.1), and counts itself only when the write is
//!   durable. In the same way, a candidate's vote for itself counts only when it is durable.
//! - *Committed entries are returned only when they are also durable on this node.* So no node applies an entry that
//!   its own disk could lose.
//! - *An installed snapshot replaces the whole log.* If the log already contains the last entry of the snapshot,
//!   nothing is installed: all entries up to there are committed, and the log continues.
//! - *Configurations are sent as a whole*, not as a difference, so that a node does not need earlier ones. As in the
//!   paper, they are in effect as soon as they are in the log.
//! - *The target of a leadership transfer asks for pre-votes first.* The other nodes grant them even though they still
//!   hear from the leader. So a node that cannot reach a majority does not depose the leader.
//! - *Every node answers requests for votes*, even if it is a learner, or not a member according to its own log. The
//!   candidate counts only the votes of the voters in its own configuration.
//! - *A leader that was removed sends `TimeoutNow`* to the voter with the longest log, so that the others do not have
//!   to wait for an election timeout.
//! - *A lease is valid across terms.* Without leases, a node that enters a new term can vote at once, although it has
//!   just heard from a leader. With leases, it has to wait.
//! - *A [`HeartbeatResponse`] answers every request with a lower term*, except for pre-votes. In this case, it only
//!   reports the current term. A node that hears from a leader does not answer a [`RequestVote`] with a higher term at
//!   all. The leader learns of the higher term from the candidate's response to its next heartbeat.
//! - *A violation of safety stops the node.* A leader can contradict a committed entry only if a disk has lost data.
//!   The node that notices this stops ([`Effect::Halt`]), because it cannot decide which of the two logs is right.
//! - *A second leader in the same term is ignored* ([`InvalidMessage::AnotherLeads`]). This should be impossible too,
//!   but if nodes stopped because of it, a single faulty member could stop all others.
//! - *Terms have a limit* ([`Term::MAX`]), and a message can be at most [`TERM_LEAP_MAX`] terms ahead. A message beyond
//!   these limits is treated as corrupt.
//!
//! # What the caller has to provide
//!
//! | not part of this crate | provided by |
//! |---|---|
//! | sessions, so that a repeated command is applied once | a layer above (paper §8, thesis §6.3) |
//! | the state, and the content of snapshots | the caller; this crate only knows which entries a snapshot covers |
//! | connections, certificates and access control | the caller; this crate stores addresses, but does not use them |
//! | assigning ids | the caller; this crate would accept a removed member again |
//! | forwarding commands to the leader | the caller; reads can be requested on any node |
//! | clocks | the caller turns time into [`Input::Tick`] and [`Input::Paused`] |
//! | witnesses, hierarchical quorums, several groups in one log | not planned |
//!
//! Members that send false data on purpose (Byzantine failures) are not supported, and can stop the cluster. But no
//! message makes a node panic, and a message that is recognisably false is ignored ([`Raft::validate`]).
//!
//! # Where to continue reading
//!
//! Read the modules in this order. [`id`](NodeId), [`entry`](Entry), [`membership`] and [`message`](Message) define the
//! terms. [`effect`](Effect) is the interface; [`config`](Config), [`recovered`](Recovered) and [`status`](Status)
//! belong to it. [`raft`](Raft) is the protocol: `raft/mod.rs` contains what all roles have in common, and `follower`,
//! `candidate` and `leader` are the roles. The other tasks of a leader are in `replication`, `snapshots`,
//! `membership_change`, `promotion`, `transfer` and `read_rounds`. The protocol uses small data structures and
//! functions: `log` and its submodules, `raft/peer_progress.rs` and [`quorum`].
//!
//! The scripts in `tests/scripts` show the protocol step by step, with every message. The crates `sim` and `model` in
//! the same repository test this code with faulty disks and networks, and with every order of events.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod config;
mod effect;
mod entry;
mod id;
mod log;
pub mod membership;
mod message;
pub mod quorum;
mod raft;
mod recovered;
mod rng;
mod status;

pub use config::{Config, ConfigError};
pub use effect::{
    Commit, Effect, HardState, Input, Persist, ReadFailure, ReadReady, Rejection, SnapshotWrite,
    StepDownReason, WithheldMessages,
};
pub use entry::{ENTRY_OVERHEAD_BYTES, Entry, EntryKind};
pub use id::{
    ClusterId, Incarnation, LogId, LogIndex, NodeId, ReadBatch, ReadId, RequestId, Round, Term,
    WriteId,
};
pub use message::{
    AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Envelope,
    Heartbeat, HeartbeatResponse, InstallSnapshot, Message, OpenMessage, PreVote, PreVoteResponse,
    ReadIndex, ReadIndexResponse, RequestVote, SnapshotMeta, TimeoutNow, VoteResponse,
};
pub use raft::{InvalidMessage, Raft, TERM_LEAP_MAX};
pub use recovered::Recovered;
pub use status::{PeerState, PeerStatus, Role, Status, Violation};
