//! Unit tests for membership cases that occur too rarely in the tests of whole clusters.

mod group;

use std::io::Write;

use raft_core::membership::{Change, MEMBERS_MAX, Member, MemberChange};
use raft_core::{Effect, Incarnation, Input, NodeId};
use raft_net::{Limits, Listener, PeerCertificate, Refusal, Tls, TlsFiles, inquire};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tempfile::NamedTempFile;
use tokio::sync::{mpsc, oneshot};

use super::changes::{QUEUE_TIMEOUT, RequestFailure};
use super::joining::{Admissions, Invitations, MemberSearch};
use crate::group::Peer;
use crate::group::view::messages::inquiry::{InquiryAnswer, JoinRequest};
use crate::group::view::messages::invitation::Invitation;
use crate::group::view::tests::{View, cluster_views, follower_view, run_protocol};
use crate::message::reply::Reply;
use crate::message::status::UnhealthyReason;
use crate::{Config, MembershipError};

/// Commits a membership change. `views` holds the state of each node, and the first one is the leader's.
fn commit_change(views: &mut [View], steps: Vec<MemberChange>) {
    let effects = views[0].step(Input::ChangeMembership(Change::Auto(steps)));
    finish_change(views, effects);
}

/// Commits the membership change for which the leader has returned `effects`.
fn finish_change(views: &mut [View], effects: Vec<Effect>) {
    for effect in effects {
        assert!(!matches!(effect, Effect::Rejected(_)), "{effect:?}");
        if let Effect::Persist(persist) = effect {
            let through = persist.write;
            views[0].step(Input::Persisted { through });
        }
    }
    run_protocol(views);
    assert!(!views[0].as_leader().unwrap().change_is_under_way());
}

/// Returns a membership change that records a member's details: its data folder id equals its node id, and its address
/// and TLS name use `host`.
fn describe_member_step(id: NodeId, host: &str) -> MemberChange {
    let member = Member {
        incarnation: Some(Incarnation(id.0.into())),
        address: format!("{host}:7001"),
        tls_name: host.to_owned(),
    };
    MemberChange::Describe(id, member)
}

/// Advances the time until the leader has led long enough to know which members are offline.
fn advance_until_health_is_known(leader: &mut View) {
    leader.leader_since = Some(leader.now.instant);
    leader.now.instant += leader.offline_timeout();
}

/// Returns the changes with which `leader` admits the node with the data folder 9.
fn admission(
    address: &str,
    replacing: Option<NodeId>,
    leader: &View,
) -> Result<Vec<MemberChange>, RequestFailure> {
    let request = JoinRequest::new(
        Incarnation(9),
        address.into(),
        String::new(),
        false,
        replacing,
    );
    let admissions = Admissions::new(&Config::new(leader.id), false, leader.now.instant);
    admissions.admission_steps(&request, None, leader, |_| None)
}

#[test]
fn a_node_that_asks_again_is_a_member_only_once_its_admission_is_committed() {
    let mut views = cluster_views();
    let ask = |view: &View| admission("new:7001", None, view);
    assert_eq!(
        ask(&views[1]),
        Err(MembershipError::Busy.into()),
        "a follower"
    );
    let change = Change::Auto(ask(&views[0]).unwrap());
    let effects = views[0].step(Input::ChangeMembership(change));
    for address in ["new:7001", "moved:7001"] {
        let answer = admission(address, None, &views[0]);
        assert_eq!(answer, Err(MembershipError::Busy.into()), "{address}");
    }
    finish_change(&mut views, effects);
    assert_eq!(ask(&views[0]), Ok(Vec::new()));
}

#[test]
fn a_new_node_needs_a_valid_address_and_room_in_the_cluster() {
    let mut views = cluster_with_an_offline_member();
    advance_until_health_is_known(&mut views[0]);
    let node = views[0].id;
    let offline = views[2].id;
    let refused = |refusal| Err(RequestFailure::JoinRefused(Box::new(refusal)));
    for (sent, shown) in [("", ""), ("no port\n", "noport")] {
        let refusal = Refusal::Unreachable {
            address: shown.into(),
        };
        assert_eq!(admission(sent, None, &views[0]), refused(refusal));
    }
    let ask = |replacing, views: &[View]| admission("new:7001", replacing, &views[0]);
    assert_eq!(ask(Some(node), &views), refused(Refusal::Alive { node }));
    let learners = (5..=MEMBERS_MAX as u64 + 1).map(|id| MemberChange::AddLearner(NodeId(id)));
    commit_change(&mut views[..2], learners.collect());
    assert_eq!(ask(None, &views), refused(Refusal::TooManyMembers));
    assert!(ask(Some(offline), &views).is_ok());
    commit_change(&mut views[..2], vec![MemberChange::Remove(offline)]);
    assert_eq!(ask(Some(offline), &views), Ok(ask(None, &views).unwrap()));
}

#[test]
fn a_follower_that_answers_but_stores_nothing_is_not_healthy() {
    let mut views = cluster_views();
    let id = views[2].id;
    let answering = views[0].raft().unwrap().status();
    let reason = |leader: &View, missing: u64| {
        let mut status = answering.clone();
        status.last.index.0 += missing;
        leader.unhealthy_reason(id, &status)
    };
    assert_eq!(reason(&views[0], 1), None);
    let far_behind = Some(UnhealthyReason::Behind(20_000));
    assert_eq!(reason(&views[0], 20_000), far_behind);
    // The follower's acknowledgement becomes overdue.
    run_protocol(&mut views[..2]);
    assert_eq!(reason(&views[0], 0), None);
    assert_eq!(reason(&views[0], 1), Some(UnhealthyReason::Behind(1)));
}

#[test]
fn only_a_healthy_voter_is_chosen_as_successor() {
    let successor =
        |leader: &View, only| leader.best_successor(leader.raft().unwrap(), |id| id == only);
    let mut views = cluster_views();
    let second = views[1].id;
    let third = views[2].id;
    for id in [second, third] {
        assert_eq!(successor(&views[0], id), Some(id));
    }
    run_protocol(&mut views[..2]);
    assert_eq!(successor(&views[0], third), None);

    let mut views = cluster_views();
    let learner = views[2].id;
    commit_change(&mut views, vec![MemberChange::AddLearner(learner)]);
    assert_eq!(successor(&views[0], learner), None);
}

#[test]
fn an_invitation_of_a_node_that_never_joins_times_out() {
    let mut view = follower_view(NodeId(1));
    let mut invitations = Invitations::default();
    let (caller, mut answer) = oneshot::channel();
    let reply = Reply::for_caller(caller, || Err(MembershipError::NodeEnded));
    let invitation = Invitation::new(QUEUE_TIMEOUT, reply, view.now.instant);
    let here = Ok(InquiryAnswer::confirm(Incarnation(9)));
    invitations.on_answer("new:7001".to_owned(), here, invitation);
    view.now.instant += QUEUE_TIMEOUT;
    invitations.answer_finished(&view);
    let error = MembershipError::TimedOut {
        waited: QUEUE_TIMEOUT,
    };
    assert_eq!(answer.try_recv(), Ok(Err(error)));
}

/// Creates a cluster whose followers are on the hosts `online` and `offline`. The follower on `offline` has stopped.
fn cluster_with_an_offline_member() -> [View; 3] {
    let mut views = cluster_views();
    let online = views[1].id;
    let offline = views[2].id;
    let steps = vec![
        describe_member_step(online, "online"),
        describe_member_step(offline, "offline"),
    ];
    commit_change(&mut views, steps);
    run_protocol(&mut views[..2]);
    views
}

/// Returns the member that is removed when a new node with this host and TLS name is admitted.
fn member_replaced_by(
    (host, tls_name): (&str, &str),
    certificate: Option<&PeerCertificate>,
    admissions: &Admissions,
    leader: &View,
) -> Result<Option<NodeId>, RequestFailure> {
    let address = format!("{host}:7001");
    let tls_name = tls_name.to_owned();
    let request = JoinRequest::new(Incarnation(9), address, tls_name, false, None);
    let steps = admissions.admission_steps(&request, certificate, leader, |_| None)?;
    Ok(steps.into_iter().find_map(|step| match step {
        MemberChange::Remove(id) => Some(id),
        _ => None,
    }))
}

#[test]
fn a_new_node_replaces_only_a_member_at_its_address_that_is_known_to_be_offline() {
    let [mut leader, online, offline] = cluster_with_an_offline_member();
    let mut admissions = Admissions::new(&Config::new(leader.id), false, leader.now.instant);
    let waits = Err(MembershipError::Busy.into());
    leader.leader_since = Some(leader.now.instant);
    let replaced = member_replaced_by(("offline", ""), None, &admissions, &leader);
    assert_eq!(replaced, waits, "the leader is new");

    advance_until_health_is_known(&mut leader);
    let replaced = |host| member_replaced_by((host, ""), None, &admissions, &leader);
    assert_eq!(replaced("offline"), Ok(Some(offline.id)));
    assert_eq!(replaced("online"), waits);
    assert_eq!(replaced("new"), Ok(None));

    for admitted in [&offline, &online] {
        admissions.handle_admission_result(admitted.incarnation, Ok(()), &leader);
    }
    let replaced = member_replaced_by(("offline", ""), None, &admissions, &leader);
    assert_eq!(replaced, waits, "the member has had no time to connect");
    advance_until_health_is_known(&mut leader);
    leader.peers.get_mut(&online.id).unwrap().connected = true;
    let replaced = |host| member_replaced_by((host, ""), None, &admissions, &leader);
    assert_eq!(replaced("offline"), Ok(Some(offline.id)));
    assert_eq!(replaced("online"), Ok(None), "the member has moved");
}

#[test]
fn an_admission_records_the_address_of_each_member_that_has_none() {
    let [mut leader, ..] = cluster_views();
    let address_of = |id: NodeId| format!("node-{id}:7001");
    leader.own_address = address_of(leader.id);
    let admissions = Admissions::new(&Config::new(leader.id), false, leader.now.instant);
    let address = address_of(NodeId(4));
    let request = JoinRequest::new(Incarnation(4), address, String::new(), false, None);
    let steps = admissions.admission_steps(&request, None, &leader, |id| Some(address_of(id)));
    let recorded = steps.unwrap().into_iter().filter_map(|step| match step {
        MemberChange::Describe(id, member) => Some((id, member.address)),
        _ => None,
    });
    let expected = [4, 1, 2, 3].map(NodeId).map(|id| (id, address_of(id)));
    assert_eq!(recorded.collect::<Vec<_>>(), expected);
}

/// Returns a peer certificate with these names. The only way to obtain one is a TLS handshake.
async fn peer_certificate(names: &[&str]) -> PeerCertificate {
    let ca_key = KeyPair::generate().unwrap();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key).unwrap();
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let cert = CertificateParams::new(names)
        .unwrap()
        .signed_by(&key, &Issuer::new(params, ca_key))
        .unwrap();

    let files = [ca.pem(), cert.pem(), key.serialize_pem()].map(|pem| {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(pem.as_bytes()).unwrap();
        file
    });
    let [ca, cert, key] = files.each_ref().map(|file| file.path().to_owned());
    let tls = Tls::load(TlsFiles { ca, cert, key }, None).unwrap();

    let bound = Listener::bind("127.0.0.1:0").unwrap();
    let address = bound.local_addr().to_string();
    let limits = Limits::default();
    let (inquiries, mut received) = mpsc::channel(1);
    let (attempts, _) = mpsc::channel(1);
    let listener =
        bound.start_joining(Some(tls.clone()), None, limits.clone(), inquiries, attempts);
    let _listener = listener.unwrap();
    tokio::select! {
        inquiry = received.recv() => inquiry.unwrap().shown.unwrap(),
        ended = inquire(&address, "hello".into(), Some(&tls), &limits) => panic!("{ended:?}"),
    }
}

#[actix::test]
async fn with_tls_a_new_node_needs_a_unique_certificate_name() {
    let certificate = peer_certificate(&["new", "offline", "node-4", "node-7"]).await;
    let mut views = cluster_with_an_offline_member();
    let id = views[0].id;
    let offline = views[2].id;
    advance_until_health_is_known(&mut views[0]);
    let admissions = Admissions::new(&Config::new(id), true, views[0].now.instant);
    let replaced = |name, leader: &View| {
        member_replaced_by(("new", name), Some(&certificate), &admissions, leader)
    };
    let refused = |name: &str| {
        let name = name.to_owned();
        Err(RequestFailure::JoinRefused(Box::new(Refusal::TlsName {
            name,
        })))
    };
    assert_eq!(replaced("", &views[0]), Ok(None));
    assert_eq!(replaced("new", &views[0]), Ok(None));
    assert_eq!(replaced("offline", &views[0]), Ok(Some(offline)));
    // The name `other` is not in the certificate, and the name `node-7` is reserved for a node that joins later.
    for name in ["other", "node-7"] {
        assert_eq!(replaced(name, &views[0]), refused(name));
    }
    commit_change(&mut views[..2], vec![describe_member_step(id, "new")]);
    assert_eq!(replaced("new", &views[0]), refused("new"));

    // Members with default TLS names have no name in the configuration, and neither does a new node with a default
    // name.
    let mut views = cluster_views();
    let unnamed = Member {
        address: "offline:7001".to_owned(),
        ..Member::default()
    };
    let step = MemberChange::Describe(views[2].id, unnamed);
    commit_change(&mut views[..2], vec![step]);
    advance_until_health_is_known(&mut views[0]);
    assert_eq!(replaced("", &views[0]), Ok(None));
}

#[test]
fn a_leader_removes_only_new_members_that_have_not_connected_in_time() {
    let came = NodeId(4);
    let absent = NodeId(5);
    let mut views = Vec::from(cluster_views());
    views.push(follower_view(came));
    let config = Config::new(views[0].id);
    let mut admissions = Admissions::new(&config, false, views[0].now.instant);
    for (id, host) in [(came, "came"), (absent, "absent")] {
        commit_change(
            &mut views,
            vec![MemberChange::Join(id), describe_member_step(id, host)],
        );
        admissions.handle_admission_result(Incarnation(id.0.into()), Ok(()), &views[0]);
    }
    let leader = &mut views[0];
    // The leader's address must not be recorded as the address of the other members.
    leader.own_address = "leader:7001".to_owned();
    assert!(admissions.maintenance_changes(leader).is_empty());
    leader.now.instant += config.pending_member_timeout;
    let (_, steps) = admissions.maintenance_changes(leader).pop().unwrap();
    assert_eq!(steps, [MemberChange::Remove(absent)]);
}

#[test]
fn a_node_that_reaches_no_leader_asks_its_peers_and_dials_new_nodes() {
    // The first node is not connected to its leader. The second is connected to all nodes that it knows, but none of
    // them is the leader.
    let [_, cut_off, _] = cluster_views();
    let mut leaderless = follower_view(NodeId(1));
    for peer in leaderless.peers.values_mut() {
        peer.connected = true;
    }
    for mut view in [cut_off, leaderless] {
        let mut search = MemberSearch::new(&Config::new(view.id));
        let address_of = |id: NodeId| Some(format!("node-{id}:7001"));
        assert!(search.addresses_to_ask(&view, address_of).is_empty());
        view.now.instant += QUEUE_TIMEOUT;
        assert_eq!(search.addresses_to_ask(&view, address_of).len(), 2);
        assert_eq!(
            search.check_reported_address(NodeId(4), "new:7001", &view),
            Some(true)
        );
        for (id, peer) in &view.peers {
            let is_tried = search
                .check_reported_address(*id, "moved:7001", &view)
                .is_some();
            assert_eq!(is_tried, !peer.connected);
        }
    }
}

#[test]
fn a_search_drops_unreached_non_members_only_once_there_is_a_leader() {
    let [mut leader, ..] = cluster_views();
    let mut leaderless = follower_view(NodeId(1));
    let mut search = MemberSearch::new(&Config::new(NodeId(1)));
    for (id, is_provisional, connected) in [(4, true, true), (5, false, false), (6, true, false)] {
        search.check_reported_address(NodeId(id), "new:7001", &leaderless);
        for view in [&mut leader, &mut leaderless] {
            let peer = Peer {
                is_provisional,
                connected,
                ..Peer::new(())
            };
            view.peers.insert(NodeId(id), peer);
        }
    }
    assert!(search.take_unreached(&leaderless).is_empty());
    assert_eq!(search.take_unreached(&leader), [NodeId(6)]);
}
