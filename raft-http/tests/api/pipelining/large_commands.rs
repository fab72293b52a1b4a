//! Commands that a proxy refuses for their size, among enough calls for two batches.

use super::*;

/// Makes 1,024 calls through a proxy that accepts bodies of up to `limit` bytes. The calls at the positions `large` exceed
/// that limit, and must be the only ones that fail.
async fn check_refusals(limit: usize, large: &[usize]) {
    let cluster = serve_counters(1).await;
    let node = cluster.http(1);
    let url = proxy(async move |request| {
        if request.body.len() > limit {
            return StatusCode::PAYLOAD_TOO_LARGE.into_response();
        }
        request.forward(&node).await
    });
    let client = connect([url.await]);
    client.propose(add(1)).await.unwrap();

    let call = |position| {
        let command = if large.contains(&position) {
            json!({"key": "k".repeat(limit), "by": 1})
        } else {
            add(1)
        };
        start(client.propose(command))
    };
    let outcomes = join_all((0..1024).map(call)).await;

    let mut expected = 1;
    for (position, outcome) in outcomes.into_iter().enumerate() {
        if large.contains(&position) {
            assert_eq!(failure(outcome), (None, Effect::None), "call {position}");
        } else {
            expected += 1;
            assert_eq!(total(outcome), expected, "call {position}");
        }
    }
}

#[tokio::test]
async fn a_command_that_is_refused_alone_has_no_effect() {
    for large in [&[0][..], &[300], &[0, 1]] {
        check_refusals(MIB, large).await;
    }
}

#[tokio::test]
async fn a_command_that_is_refused_with_its_batch_has_no_effect() {
    for position in [0, 700] {
        check_refusals(MIB / 4, &[position]).await;
    }
}
