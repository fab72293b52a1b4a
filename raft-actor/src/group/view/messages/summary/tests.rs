use super::*;

fn example() -> Summary {
    let member = MemberView {
        role: MemberRole::Voter,
        unhealthy: Some(UnhealthyReason::NotConnected("no".to_owned())),
        unreachable_for: Some(Duration::new(11, 12)),
        lag: Some(13),
        round_trip: None,
    };
    let event = SharedEvent {
        sequence: 14,
        age: Duration::new(15, 16),
        kind: 1,
        term: Term(17),
        cause: "why".to_owned(),
        duration: None,
    };

    Summary {
        url: Some("http://a".to_owned()),
        starts: 1,
        term: Term(2),
        commit: LogIndex(3),
        applied: LogIndex(4),
        serves: true,
        disk_sync: Some(Duration::new(0, 5)),
        snapshot_progress: Some((6, 7)),
        latency_counts: vec![8, 9],
        members: [(NodeId(10), member)].into(),
        events: vec![event],
        missing_disk_bytes: None,
        secret_fingerprints: Vec::new(),
        warnings: Vec::new(),
        obstacle: None,
    }
}

fn received(change: impl FnOnce(&mut Summary)) -> Option<Summary> {
    let mut summary = example();
    change(&mut summary);
    Summary::decode(&summary.encode())
}

#[test]
fn the_encoding_is_stable_and_allows_appended_bytes() {
    let bytes: &[u8] =
        b"\x01\x10\x9b\xa8http://a\x01\x02\x03\x04\xc3\x92\x00\x05\x92\x06\x07\x92\x08\x09\
        \x81\x0a\x95\xa5voter\x81\xadnot_connected\xa2no\x92\x0b\x0c\x0d\xc0\
        \x91\x96\x0e\x92\x0f\x10\x01\x11\xa3why\xc0\x91\x12\x90\x90\xc0";
    let with_space = Summary {
        missing_disk_bytes: Some(18),
        ..example()
    };
    assert_eq!(with_space.encode(), bytes);
    assert_eq!(Summary::decode(bytes), Some(with_space.clone()));
    assert_eq!(
        Summary::decode(&[bytes, b"more"].concat()),
        Some(with_space)
    );

    // The last byte is the obstacle, which is ignored if it cannot be read.
    for len in 0..bytes.len() - 1 {
        assert_eq!(Summary::decode(&bytes[..len]), None);
    }
}

#[test]
fn fingerprints_follow_in_a_third_array_and_are_cleaned() {
    let with_secret = Summary {
        secret_fingerprints: vec!["ab".to_owned()],
        ..example()
    };
    assert!(
        with_secret
            .encode()
            .ends_with(b"\x91\xc0\x91\xa2ab\x90\xc0")
    );

    let summary = received(|it| it.secret_fingerprints = vec!["a\x1b".to_owned(); 3]);
    assert_eq!(summary.unwrap().secret_fingerprints, ["a ", "a "]);
}

#[test]
fn warnings_and_the_obstacle_come_last_and_survive_what_a_later_release_adds() {
    let warning = MemberWarning {
        kind: "K".to_owned(),
        urgency: WarningUrgency::Wait,
        text: "t".to_owned(),
    };
    let summary = Summary {
        warnings: vec![warning],
        obstacle: Some(Obstacle::Blocked {
            index: Some(LogIndex(7)),
            duration: Duration::from_secs(8),
        }),
        ..example()
    };
    let bytes = summary.encode();
    let start = bytes
        .strip_suffix(b"\x91\x93\xa1K\xa4wait\xa1t\x81\xa7blocked\x92\x07\x92\x08\x00")
        .unwrap();
    assert_eq!(Summary::decode(&bytes), Some(summary));

    let later =
        Summary::decode(&[start, b"\x91\x93\xa1K\xa4soon\xa2t\x1b\xa3new"].concat()).unwrap();
    let warning = &later.warnings[0];
    assert_eq!(warning.urgency, WarningUrgency::Now);
    assert_eq!(warning.text, "t ");
    assert_eq!(later.obstacle, None);
}

#[test]
fn warnings_are_cut_and_cleaned_but_keep_their_urgency() {
    for urgency in [
        WarningUrgency::Now,
        WarningUrgency::Today,
        WarningUrgency::Wait,
    ] {
        let sent = MemberWarning {
            kind: "K\x1b".to_owned(),
            urgency,
            // The limit is in the middle of the last character.
            text: "t".repeat(MAX_WARNING_BYTES - 1) + "é",
        };
        let summary = received(|it| it.warnings = vec![sent; MAX_WARNINGS + 1]);
        let warnings = summary.unwrap().warnings;

        assert_eq!(warnings.len(), MAX_WARNINGS);
        assert_eq!(warnings[0].kind, "K ");
        assert_eq!(warnings[0].urgency, urgency);
        assert_eq!(warnings[0].text, "t".repeat(MAX_WARNING_BYTES - 1));
    }
}

#[test]
fn long_lists_are_refused() {
    let member = &example().members[&NodeId(10)];
    let event = &example().events[0];
    let members = (0..513).map(|id| (NodeId(id), member.clone()));
    assert_eq!(received(|it| it.members = members.collect()), None);
    assert_eq!(received(|it| it.events = vec![event.clone(); 33]), None);
    assert_eq!(received(|it| it.latency_counts = vec![0; 21]), None);
}

#[test]
fn texts_are_cleaned_and_invalid_urls_are_omitted() {
    let text = format!("\x1b[2J\n{}", "a".repeat(1000));
    let summary = received(|it| {
        it.events[0].cause.clone_from(&text);
        it.members.get_mut(&NodeId(10)).unwrap().unhealthy = Some(UnhealthyReason::Refuses(text));
    });
    let summary = summary.unwrap();
    let clean = format!(" [2J {}", "a".repeat(195));
    assert_eq!(summary.events[0].cause, clean);
    let reason = &summary.members[&NodeId(10)].unhealthy;
    assert_eq!(*reason, Some(UnhealthyReason::Refuses(clean)));
    let long = format!("http://{}", "a".repeat(294));
    for url in [
        "javascript:alert(1)",
        "http://a\x1b[2J",
        "http://a b",
        &long,
    ] {
        let summary = received(|it| it.url = Some(url.to_owned()));
        assert_eq!(summary.unwrap().url, None, "{url}");
    }
}
