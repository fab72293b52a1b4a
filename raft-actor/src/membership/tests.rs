//! Cases that a running cluster meets too rarely for its tests.

use std::net::Ipv4Addr;

use raft_core::membership::{Configuration, MemberChange};
use raft_core::{Effect, Incarnation, NodeId};
use raft_net::Refusal;

use super::changes::{ChangeAction, Changes, Origin, PATIENCE, Plan, Undone, Wanted};
use super::joining::{Admissions, JoinRequest};
use super::leaving::{LeaveAction, Leaving};
use super::requests::Done;
use crate::message::reply::Reply;
use crate::proposals::Proposed;
use crate::view::testing::{VOTERS, cluster, run, view};
use crate::{Config, Leave, MembershipChanged};

#[test]
fn a_change_that_another_leader_has_overwritten_does_not_succeed() {
    let (mut views, mut changes) = (cluster(), Changes::default());
    let wanted = Wanted {
        origin: Origin::Own(1),
        plan: Plan::Members(vec![MemberChange::SetPriority(views[1].id, 7)]),
        forced: false,
        deadline: views[0].now.instant + PATIENCE,
    };
    changes.change(wanted, &views[0]);
    let Some(ChangeAction::Step(input)) = changes.next(&views[0], |_, _| unreachable!()) else {
        panic!("the change has not begun");
    };
    // The entry reaches the leader's disk, but no other node.
    let mut appended = None;
    for effect in views[0].step(input) {
        match effect {
            Effect::Appended { first, term, count } => {
                appended = Some(first);
                changes.answered(Some(Proposed::Appended { first, term, count }), &views[0]);
            }
            Effect::Persist(persist) => {
                let through = persist.write;
                views[0].step(raft_core::Input::Persisted { through });
            }
            _ => {}
        }
    }
    run(&mut views[1..]);
    run(&mut views);
    assert!(views[0].raft().unwrap().commit() >= appended.unwrap());
    changes.settle(&views[0]);
    let Some(ChangeAction::Tell(ended)) = changes.next(&views[0], |_, _| unreachable!()) else {
        panic!("the change has not ended");
    };
    assert_eq!(ended.result, Err(Undone::Deposed));
}

#[test]
fn a_node_stays_if_the_answer_of_the_leader_still_contains_it() {
    let (view, mut leaving) = (view(NodeId(1)), Leaving::default());
    assert!(leaving.begin(&Leave::default(), Reply::to(None, || Ok(())), &view));
    let asks = leaving.next(&view, || false);
    assert!(matches!(asks, Some(LeaveAction::Ask { .. })));
    let changed = MembershipChanged {
        index: None,
        configuration: Configuration::of(VOTERS),
        catching_up: Vec::new(),
    };
    let next = leaving.answered(Ok(Done::Changed(changed)), &view);
    assert!(matches!(next, Some(LeaveAction::Stay(_))));
}

#[test]
fn a_new_node_cannot_replace_the_leader() {
    let [mut leader, ..] = cluster();
    leader.leads_since = Some(leader.now.instant);
    leader.now.instant += PATIENCE;
    let (node, address) = (leader.id, "new:7001".to_owned());
    let request = JoinRequest::new(Incarnation(9), address, String::new(), false, Some(node));
    let admissions = Admissions::new(&Config::new(node), false, leader.now.instant);
    let from = Ipv4Addr::LOCALHOST.into();
    let answer = admissions.may_join(&request, None, from, &leader, |_| Vec::new());
    assert_eq!(answer, Err(Box::new(Err(Refusal::Alive { node }))));
}
