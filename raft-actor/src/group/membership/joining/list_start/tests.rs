use raft_storage::MemoryDisk;

use super::*;

const LIST: [&str; 3] = ["a:1", "b:1", "c:1"];

/// A node with a new folder.
fn empty_node(address: &str) -> ListStart {
    let store = MemoryDisk::new().open(None).unwrap();
    ListStart::new(&Config::at(address), &LIST.map(String::from), &store).unwrap()
}

fn ask<const N: usize>(asker: &ListStart, others: [&mut ListStart; N]) -> SurveyAnswers {
    let answer = |node: &mut ListStart| (node.own.address.clone(), Ok(node.answer(&asker.own)));
    others.into_iter().map(answer).collect()
}

fn round<const N: usize>(node: &mut ListStart, others: [&mut ListStart; N]) -> StartDecision {
    let answers = ask(node, others);
    node.decide(&answers)
}

#[track_caller]
fn assert_waits(decision: StartDecision, address: &str, reason: &str) {
    let StartDecision::Wait(awaited) = decision else {
        panic!("{decision:?}")
    };
    assert!(awaited[address].contains(reason), "{awaited:?}");
}

#[track_caller]
fn assert_records(decision: StartDecision, id: u64) {
    let StartDecision::Found(record) = decision else {
        panic!("{decision:?}")
    };
    assert_eq!(record.node, Some(NodeId(id)));
    let founders = record.known.unwrap().about.into_values();
    assert!(founders.map(|founder| founder.address).eq(LIST));
}

#[test]
fn raft_starts_only_when_all_founders_have_the_record() {
    let [a, b, c] = &mut LIST.map(empty_node);
    assert_waits(round(a, [b]), "c:1", "not answered");
    assert_waits(round(b, [a, c]), "a:1", "the first in the sorted list");
    assert_records(round(a, [b, c]), 1);
    assert_records(round(b, [a]), 2);
    assert_waits(round(a, [b, c]), "c:1", "has not recorded");
    assert_records(round(c, [b]), 3);
    assert_waits(round(a, [b]), "c:1", "not answered");
    assert_eq!(round(a, [b, c]), StartDecision::Continue(NodeId(1)));
}

#[test]
fn the_founders_start_without_a_node_that_was_emptied_and_it_joins() {
    let [a, b, c] = &mut LIST.map(empty_node);
    assert_records(round(a, [b, c]), 1);
    assert_records(round(b, [a, c]), 2);
    let a = &mut empty_node("a:1");
    assert_waits(round(a, [b, c]), "b:1", "joins afterwards");
    assert_records(round(c, [a, b]), 3);
    assert_eq!(round(b, [a, c]), StartDecision::Continue(NodeId(2)));
    let running = |knows_asker| {
        let answer = InquiryAnswer::InCluster { knows_asker };
        SurveyAnswers::from([("b:1".to_owned(), Ok(answer))])
    };
    let join = StartDecision::Join(vec!["b:1".to_owned()]);
    assert_eq!(a.decide(&running(false)), join);
    assert_waits(c.decide(&running(false)), "b:1", "another cluster");
    assert_eq!(c.decide(&running(true)), StartDecision::Continue(NodeId(3)));
}

#[test]
fn a_late_answer_of_an_emptied_first_node_is_not_copied() {
    let [a, b, c] = &mut LIST.map(empty_node);
    assert_records(round(a, [b, c]), 1);
    assert_waits(round(b, [c]), "a:1", "not answered");
    let late = ask(b, [a, c]);
    let a = &mut empty_node("a:1");
    assert_records(round(a, [b, c]), 1);
    assert_waits(b.decide(&late), "a:1", "has just changed");
    assert_records(round(b, [a, c]), 2);
    assert_eq!(b.founders, a.founders);
}

#[test]
fn different_settings_prevent_the_founding() {
    let [a, b, c] = &mut LIST.map(empty_node);
    c.list.insert("d:1".to_owned());
    assert_waits(round(a, [b, c]), "c:1", "another list, a:1,b:1,c:1,d:1");

    let c = &mut empty_node("10.0.0.3:1");
    let mut answers = ask(a, [b]);
    answers.insert("c:1".to_owned(), Ok(c.answer(&a.own)));
    assert_waits(a.decide(&answers), "c:1", "its address as 10.0.0.3:1");
    let join = StartDecision::Join(LIST.map(String::from).into());
    assert_eq!(round(c, [a, b]), join);

    let c = &mut empty_node("c:1");
    b.own.tls_name = "same".to_owned();
    c.own.tls_name = "same".to_owned();
    assert_waits(round(a, [b, c]), "c:1", "the TLS name same");
}

#[test]
fn an_obstacle_on_any_listed_node_prevents_the_founding() {
    let [a, b, c] = &mut LIST.map(empty_node);
    c.founding_obstacle = Some("it is expected".to_owned());
    assert_waits(round(a, [b, c]), "c:1", "it is expected");
    a.founding_obstacle = c.founding_obstacle.take();
    assert_waits(round(a, [b, c]), "a:1", "it is expected");
    b.founding_obstacle = a.founding_obstacle.clone();
    assert_waits(round(b, [a, c]), "b:1", "it is expected");

    // A founder that restarts has an obstacle at first, but still reports its record.
    a.founding_obstacle = None;
    b.founding_obstacle = None;
    assert_records(round(a, [b, c]), 1);
    a.founding_obstacle = Some("it has just started".to_owned());
    assert_records(round(b, [a, c]), 2);
}
