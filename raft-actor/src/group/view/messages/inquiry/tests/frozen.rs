//! `fixtures/visit.hex` contains an example of each request and answer. The bytes of a released version never change.

use super::*;

const RELEASED_ENCODINGS: &str = include_str!("../../../../../../fixtures/visit.hex");

const FOLDER_ID: Incarnation = Incarnation(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);

fn starting_node() -> JoinRequest {
    JoinRequest::new(FOLDER_ID, "a:1".to_owned(), String::new(), false, None)
}

fn sample_requests() -> Vec<(&'static str, InquiryRequest)> {
    let address = "10.0.0.2:7001".to_owned();
    let name = "two.example".to_owned();
    let voter = JoinRequest::new(FOLDER_ID, address.clone(), String::new(), false, None);
    let learner = JoinRequest::new(FOLDER_ID, address.clone(), name, true, Some(NodeId(300)));
    vec![
        ("join", InquiryRequest::Join(voter)),
        ("join_as_learner", InquiryRequest::Join(learner)),
        ("reach", InquiryRequest::reach(FOLDER_ID)),
        (
            "invite",
            InquiryRequest::Invite {
                cluster: encode_id(u128::MAX),
                addresses: vec![address, "10.0.0.3:7001".to_owned()],
                learner: true,
                replacing: u64::MAX,
            },
        ),
        ("who", InquiryRequest::find_nodes(ClusterId(9))),
        ("survey", InquiryRequest::Survey(starting_node())),
    ]
}

fn sample_answers() -> Vec<(&'static str, InquiryAnswer)> {
    let address = "10.0.0.2:7001".to_owned();
    let mut configuration = Configuration::of([1, 2].map(NodeId));
    let member = Member {
        incarnation: Some(FOLDER_ID),
        address: address.clone(),
        tls_name: "two.example".to_owned(),
    };
    configuration.about.insert(NodeId(2), member);
    let welcome = Welcome::new(NodeId(2), ClusterId(5), &configuration);

    vec![
        ("welcome", InquiryAnswer::Welcome(welcome)),
        (
            "redirect",
            InquiryAnswer::Redirect {
                addresses: vec![address.clone()],
            },
        ),
        ("wait", InquiryAnswer::retry_after(500, "later")),
        ("here", InquiryAnswer::confirm(FOLDER_ID)),
        ("not_here", InquiryAnswer::NotHere),
        ("other", InquiryAnswer::Other),
        (
            "nodes",
            InquiryAnswer::Nodes(vec![(1, address), (300, String::new())]),
        ),
        ("in_cluster", InquiryAnswer::InCluster { knows_asker: true }),
        (
            "starting",
            InquiryAnswer::Starting(StartReport {
                node: starting_node(),
                list: ["a:1".to_owned()].into(),
                founders: Some(vec![1, 2].into()),
            }),
        ),
    ]
}

#[test]
fn the_encoding_of_join_requests_does_not_change() {
    let mut now = String::new();
    for (name, question) in sample_requests() {
        let bytes = question.encode();
        assert_eq!(InquiryRequest::decode(&bytes), Some(question), "{name}");
        now += &format!("{name} {bytes:x}\n");
    }
    for (name, answer) in sample_answers() {
        let bytes = answer.encode();
        assert_eq!(InquiryAnswer::decode(&bytes), Some(answer), "{name}");
        now += &format!("{name} {bytes:x}\n");
    }
    assert!(
        now == RELEASED_ENCODINGS,
        "the format has changed to:\n{now}"
    );
}

#[test]
fn the_reserved_name_is_not_used_again() {
    let request = [&b"\x92\x01\x81\xadReachUpgraded\xc4\x10"[..], &[1; 16]].concat();
    assert_eq!(InquiryRequest::decode(&request), None);
}
